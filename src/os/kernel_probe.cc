#include "os/kernel_probe.h"

#include <fcntl.h>
#include <poll.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include <array>
#include <atomic>
#include <chrono>
#include <cstdio>
#include <functional>
#include <set>
#include <thread>

#include "os/kernel_stack.h"
#include "os/loop_device.h"
#include "os/one_file_server.h"
#include "os/own_files.h"

namespace etcfs::os {
namespace {

using namespace std::chrono_literals;

// Debian 12's headers lack these.
constexpr std::uint32_t kStatxOpcode = 52;
constexpr int kPruneNotification = 9;
constexpr std::uint64_t kDirectIoAllowMmap = 1ULL << 36;

constexpr unsigned kCompleteFuseblkMinor = 45;  // Linux 6.18
constexpr auto kReleaseDelay = 250ms;
constexpr int kProbePollMs = 1;
constexpr int kStackReads = 100;  // a caller that has not gone to sleep yet shows no stack
constexpr off_t kScratchDeviceBytes = 4096;

// One private mount. A second thread uses it, and the caller's thread serves it.
class Trial {
 public:
  // `client` gets the mount's root, and the loop device of a fuseblk mount.
  using Client = std::function<void(const Fd& root, const LoopDevice& loop)>;

  explicit Trial(MountParameters parameters = {}) : parameters_(std::move(parameters)) {}

  Result<void> run(bool fuseblk, const Client& client) {
    if (connection_.get() < 0) return system_failure("/dev/fuse");
    Result<void> outcome;
    std::atomic<bool> done = false;
    std::thread thread([&] {
      keep_only_files({connection_.get()});
      outcome = mount_and_use(fuseblk, client);
      done = true;
    });
    while (!done) serve_one();
    thread.join();
    return outcome;
  }

  // For the client: whether close(2) returns before the reply to RELEASEDIR.
  bool closes_without_reply(const Fd& root) {
    const int directory = ::openat(root.get(), ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    closing_ = true;
    return directory >= 0 && ::close(directory) == 0 && closing_.exchange(false);
  }

  // For the client: whether its stack passes the test at the call's first request of that kind.
  using StackTest = bool (*)(const KernelStack&);
  bool stack_passes(std::uint32_t opcode, StackTest test, const std::function<void()>& call) {
    stack_passed_ = false;
    tested_opcode_ = opcode;
    stack_test_ = test;
    call();
    stack_test_ = nullptr;
    return stack_passed_;
  }

  bool saw(std::uint32_t opcode) const { return opcodes_.contains(opcode); }
  const fuse_init_in& init() const { return init_; }
  bool prunes() const { return prunes_; }

 private:
  Result<void> mount_and_use(bool fuseblk, const Client& client) {
    Fd connection(connection_.get());  // this thread's copy
    LoopDevice loop;
    if (fuseblk) {
      const Fd backing(::memfd_create("etcfs-probe", MFD_CLOEXEC));
      if (::ftruncate(backing.get(), kScratchDeviceBytes) != 0) return system_failure("memfd");
      ETCFS_TRY(loop, attach_loop_device(backing));
    }
    ETCFS_TRY(const Fd root, mount_detached_fuse(connection.get(),
                                                 fuseblk ? path_of(loop.file) : "", parameters_));
    connection = Fd();
    client(root, loop);
    return {};
  }

  void serve_one() {
    pollfd events{connection_.get(), POLLIN, 0};
    // Before and after the mount, poll() would return at once.
    ::poll(&events, is_connected(events.fd) ? 1 : 0, kProbePollMs);
    alignas(fuse_in_header) std::array<std::byte, OneFileServer::kRequestBytes> buffer{};
    if (::read(events.fd, buffer.data(), buffer.size()) <= 0) return;
    const auto& request = *reinterpret_cast<const fuse_in_header*>(buffer.data());
    opcodes_.insert(request.opcode);
    if (request.opcode == FUSE_INIT) init_ = *reinterpret_cast<const fuse_init_in*>(&request + 1);
    if (request.opcode == FUSE_RELEASEDIR) delay_release();
    if (request.opcode == tested_opcode_) test_stack(request.pid);
    server_.answer(request);
    if (request.opcode == FUSE_INIT) prunes_ = accepts_prune();
  }

  void test_stack(std::uint32_t tid) {
    const StackTest test = stack_test_.exchange(nullptr);
    for (int read = 0; test && !stack_passed_ && read < kStackReads; ++read) {
      if (read > 0) ::poll(nullptr, 0, kProbePollMs);
      stack_passed_ = test(KernelStack::of(static_cast<std::int32_t>(tid)));
    }
  }

  void delay_release() {
    const auto deadline = std::chrono::steady_clock::now() + kReleaseDelay;
    while (closing_ && std::chrono::steady_clock::now() < deadline)
      ::poll(nullptr, 0, kProbePollMs);
    closing_ = false;
  }

  bool accepts_prune() const {
    const struct {
      fuse_out_header header;
      std::uint64_t count_and_spare[2];
    } nothing{{sizeof nothing, kPruneNotification, 0}, {}};
    return ::write(connection_.get(), &nothing, sizeof nothing) > 0;
  }

  const MountParameters parameters_;
  const Fd connection_{::open("/dev/fuse", O_RDWR | O_CLOEXEC | O_NONBLOCK)};
  const OneFileServer server_{connection_.get(), "", /*cache_seconds=*/0};
  std::atomic<bool> closing_ = false, stack_passed_ = false;
  std::atomic<std::uint32_t> tested_opcode_ = 0;
  std::atomic<StackTest> stack_test_ = nullptr;
  std::set<std::uint32_t> opcodes_;
  fuse_init_in init_{};
  bool prunes_ = false;
};

// The calls fail, which does not matter. The second one leaves an expired entry for the third.
bool recognizes_stacks(Trial& trial, int root) {
  const auto on_path = [](const KernelStack& stack) { return stack.walks_to_parent(); };
  const auto at_new_name = [](const KernelStack& stack) {
    return stack.looks_up_last_name() && !stack.revalidates();
  };
  const auto at_cached_name = [](const KernelStack& stack) {
    return stack.revalidates() && !stack.walks_to_parent();
  };
  const auto at_check = [](const KernelStack& stack) { return stack.checks_target(true); };
  return trial.stack_passes(FUSE_LOOKUP, on_path, [&] { ::renameat(root, "a/b", root, "c"); }) &&
         trial.stack_passes(FUSE_LOOKUP, at_new_name, [&] { ::unlinkat(root, "d", 0); }) &&
         trial.stack_passes(FUSE_LOOKUP, at_cached_name,
                            [&] { ::renameat(root, "d", root, "e"); }) &&
         trial.stack_passes(FUSE_GETATTR, at_check,
                            [&] { (void)::faccessat(root, "", W_OK, AT_EMPTY_PATH); });
}

// The kernel checks permissions itself, as on a mount of EtcFS.
bool probe_stacks() {
  Trial trial(MountParameters{{"default_permissions", ""}});
  bool recognized = false;
  (void)trial.run(/*fuseblk=*/false, [&](const Fd& root, const LoopDevice&) {
    recognized = recognizes_stacks(trial, root.get());
  });
  return recognized;
}

void probe_fuseblk(KernelSupport& support) {
  Trial trial;
  (void)trial.run(/*fuseblk=*/true, [&](const Fd& root, const LoopDevice& loop) {
    support.releases_asynchronously = trial.closes_without_reply(root);
    support.allows_writer = static_cast<bool>(open_block_device(loop.number, O_WRONLY));
    ::syncfs(Fd(::openat(root.get(), ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC)).get());
  });
  support.sends_syncfs = trial.saw(FUSE_SYNCFS);
}

}  // namespace

Result<KernelSupport> probe_kernel() {
  Trial trial;
  ETCFS_CHECK(trial.run(/*fuseblk=*/false, [](const Fd& root, const LoopDevice&) {
    struct statx status {};
    ::statx(root.get(), "", AT_EMPTY_PATH | AT_STATX_FORCE_SYNC, STATX_BTIME | STATX_SIZE, &status);
    const Fd refused(::openat(root.get(), ".", O_TMPFILE | O_WRONLY | O_CLOEXEC, 0600));
  }));
  const fuse_init_in& init = trial.init();
  const std::uint64_t flags = init.flags | std::uint64_t{init.flags2} << 32;
  KernelSupport support{.fuse_minor = init.minor,
                        .expires_names = (flags & FUSE_HAS_EXPIRE_ONLY) != 0,
                        .skips_killpriv = (flags & FUSE_HANDLE_KILLPRIV_V2) != 0,
                        .maps_direct = (flags & kDirectIoAllowMmap) != 0,
                        .sends_tmpfile = trial.saw(FUSE_TMPFILE),
                        .sends_statx = trial.saw(kStatxOpcode),
                        .prunes = trial.prunes(),
                        .shows_stacks = probe_stacks()};
  if (init.minor >= kCompleteFuseblkMinor)
    support.sends_syncfs = support.releases_asynchronously = true;
  else
    probe_fuseblk(support);
  return support;
}

}  // namespace etcfs::os
