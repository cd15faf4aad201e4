#include "sim/scenarios/sharing.h"

#include <fmt/format.h>

#include <array>
#include <deque>
#include <mutex>
#include <optional>

#include "daemon/node.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/fakes/sim_kv.h"

namespace etcfs::sim {
namespace {

constexpr std::uint64_t kSharedPages = 6;
constexpr unsigned kSharingSteps = 120;

// A value that only grows, with one change at a time.
struct Version {
  rt::Mutex changing;
  std::uint64_t begun = 0, done = 0;
};

struct SharedFile {
  Ino ino;
  std::array<Version, kSharedPages> pages;
  Version size;  // in bytes beyond the pages
};

std::string page_with(std::uint64_t version) {
  std::string bytes = std::to_string(version);
  bytes.resize(kBlockBytes, ' ');
  return bytes;
}

struct SharingNode {
  explicit SharingNode(Mount& node) : mount(node) {}
  Mount& mount;
  std::array<rt::Mutex, kSharedPages> page_locks;
};

class SharingProcess {
 public:
  SharingProcess(Cluster& cluster, SharingNode& node, SharedFile& file, std::int32_t pid)
      : cluster_(cluster), node_(node), mount_(node.mount), shared_(file), pid_(pid) {}

  // A process keeps its habits for a while, so that readers and inspectors get to work alone.
  void run() {
    for (unsigned step = 0; step < kSharingSteps; ++step) {
      if (step % 20 == 0) change_habits();
      if (!file_) {
        inspect();
      } else if (const std::uint64_t page = random_below(kSharedPages);
                 random_below(100) < change_percent_) {
        change(page);
      } else if ((flags_ & O_ACCMODE) != O_WRONLY) {
        read(page);
      }
      if (file_ && random_below(10) == 0) reopen();
      rt::sleep_for(Nanos(random_below(random_below(4) == 0 ? 10'000'000 : 300'000)));
    }
    close();
  }

 private:
  void change_habits() {
    close();
    if (random_below(3) == 0) return;
    flags_ = std::array{O_RDONLY, O_WRONLY, O_RDWR, O_RDWR, O_RDWR | O_DIRECT}[random_below(5)];
    change_percent_ = flags_ == O_RDONLY ? 0 : std::array{0U, 5U, 50U}[random_below(3)];
    reopen();
  }

  void reopen() {
    close();
    mount_.kernel().begin_open(pid_);
    const fs::Entry entry = look_up();
    mount_.kernel().end_open(pid_);
    if (entry.ino != shared_.ino) cluster_.fail("the name leads to another file");
    cluster_.require(mount_.call("open",
                                 [&]() -> Result<void> {
                                   ETCFS_TRY(const auto opened,
                                             mount_.fs().open({}, shared_.ino, flags_));
                                   file_ = {shared_.ino, opened.handle, opened.direct_io};
                                   return {};
                                 }),
                     "open");
  }

  void close() {
    if (!file_) return;
    // The kernel writes a mapping's pages back before it releases the descriptor.
    mount_.kernel().clean_pages(shared_.ino, 0, 0);
    mount_.close(*std::exchange(file_, std::nullopt));
  }

  fs::Entry look_up() {
    fs::Entry entry;
    fs::Caller caller;
    caller.pid = pid_;
    cluster_.require(mount_.call("lookup",
                                 [&]() -> Result<void> {
                                   ETCFS_TRY(entry, mount_.fs().lookup(caller, kRootIno, "file"));
                                   return {};
                                 }),
                     "lookup");
    return entry;
  }

  void inspect() {
    const std::uint64_t before = shared_.size.done;
    const fs::Attr attr = random_below(2) ? look_up().attr : mount_.fstat({shared_.ino});
    verify("the size", attr.size - kSharedPages * kBlockBytes, before, shared_.size);
  }

  void read(std::uint64_t page) {
    const std::uint64_t before = shared_.pages[page].done;
    std::string bytes;
    // A mapping uses the page cache even if its descriptor does not.
    if ((file_->direct || (flags_ & O_DIRECT)) && (change_percent_ == 0 || random_below(4) > 0)) {
      mount_.kernel().clean_pages(shared_.ino, page * kBlockBytes, kBlockBytes);
      bytes = mount_.read({shared_.ino, file_->handle, true}, page * kBlockBytes, kBlockBytes);
    } else {
      bytes = fault(page);
    }
    verify("page " + std::to_string(page), std::stoull(bytes), before, shared_.pages[page]);
  }

  // Returns the page, which may be gone again by then.
  std::string fault(std::uint64_t page) {
    const std::lock_guard locked(node_.page_locks[page]);
    if (const std::string* cached = mount_.kernel().find_page(shared_.ino, page)) return *cached;
    std::string bytes;
    const auto read = [&]() -> Result<void> {
      ETCFS_TRY(const auto reply, mount_.fs().read(shared_.ino, file_->handle, page * kBlockBytes,
                                                   kBlockBytes, /*direct=*/false));
      for (const auto piece : reply.pieces)
        bytes.append(reinterpret_cast<const char*>(piece.data()), piece.size());
      mount_.kernel().took_pages(shared_.ino, page * kBlockBytes, bytes, false);
      return {};
    };
    cluster_.require(mount_.call("read", read), "read");
    return bytes;
  }

  void change(std::uint64_t page) {
    const bool resizes = random_below(4) == 0;
    Version& version = resizes ? shared_.size : shared_.pages[page];
    const std::lock_guard alone(version.changing);
    const std::string bytes = page_with(++version.begun);
    if (resizes) {
      mount_.kernel().begin_truncate(shared_.ino);
      cluster_.require(mount_.truncate(*file_, kSharedPages * kBlockBytes + version.begun),
                       "truncate");
      mount_.kernel().end_truncate(shared_.ino);
    } else if ((flags_ & O_ACCMODE) == O_RDWR && random_below(2) == 0) {
      while (!mount_.kernel().store(shared_.ino, page, bytes)) fault(page);
    } else {
      write(page, bytes);
    }
    version.done = version.begun;
  }

  void write(std::uint64_t page, const std::string& bytes) {
    const std::uint64_t offset = page * kBlockBytes;
    mount_.kernel().clean_pages(shared_.ino, offset, kBlockBytes);
    std::unique_lock locked(node_.page_locks[page], std::defer_lock);
    if (!file_->direct) locked.lock();
    const auto send = [&]() -> Result<void> {
      if (!file_->direct) mount_.kernel().wrote_pages(shared_.ino, offset, bytes);
      ETCFS_CHECK(mount_.fs().write({}, shared_.ino, file_->handle, offset,
                                    std::as_bytes(std::span(bytes)), {}));
      return {};
    };
    cluster_.require(mount_.call("write", send), "write");
  }

  void verify(const std::string& what, std::uint64_t seen, std::uint64_t before,
              const Version& version) {
    if (seen < before || seen > version.begun)
      cluster_.fail(fmt::format("process {} sees version {} of {}, expected {} to {}", pid_, seen,
                                what, before, version.begun));
  }

  Cluster& cluster_;
  SharingNode& node_;
  Mount& mount_;
  SharedFile& shared_;
  const std::int32_t pid_;
  std::optional<File> file_;
  int flags_ = O_RDONLY;
  unsigned change_percent_ = 0;
};

void share_one_file(Cluster& cluster) {
  std::deque<SharingNode> nodes;
  for (std::uint64_t n = 2 + random_below(2); n > 0; --n)
    nodes.emplace_back(cluster.mount("node" + std::to_string(n)));
  std::string contents;
  for (std::uint64_t page = 0; page < kSharedPages; ++page) contents += page_with(0);
  nodes[0].mount.put("file", contents);
  SharedFile file;
  file.ino = nodes[0].mount.stat("file").ino;
  rt::sleep_for(2s);

  const bool loses_messages = random_below(4) == 0;
  std::int32_t running = 0;
  for (SharingNode& node : nodes) {
    Mount& mount = node.mount;
    if (loses_messages) mount.kv().set_options({.lose_request = 20, .lose_reply = 20});
    mount.kernel().on_writeback([&](Ino ino, std::uint64_t offset, const std::string& bytes) {
      cluster.require(mount.write({ino}, offset, bytes, {.writeback = true}), "writeback");
    });
    for (std::uint64_t n = 1 + random_below(2); n > 0; --n)
      mount.spawn([&, pid = ++running] {
        SharingProcess(cluster, node, file, pid).run();
        --running;
      });
  }
  while (running > 0) rt::sleep_for(10ms);

  contents.clear();
  for (const Version& page : file.pages) contents += page_with(page.done);
  contents.append(file.size.done, '\0');
  for (const SharingNode& node : nodes)
    if (node.mount.get("file") != contents) cluster.fail("the file has lost a change");
}

}  // namespace

ScenarioReport run_sharing(std::uint64_t seed, bool verbose) {
  const auto configure = [seed](daemon::NodeConfig& config) {
    config.locks.sharing.bytes_per_answer = seed % 2 == 0 ? 1 : 512;
  };
  return Cluster::run({.seed = seed,
                       .in_place = seed % 5 == 0,
                       .operation_limit = 60s,
                       .verbose = verbose,
                       .configure = configure,
                       .random_tuning = true},
                      share_one_file);
}

}  // namespace etcfs::sim
