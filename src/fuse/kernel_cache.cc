#include "fuse/kernel_cache.h"

#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <cstring>
#include <deque>
#include <fstream>
#include <map>
#include <mutex>
#include <set>
#include <string>
#include <utility>

#include "base/assert.h"
#include "base/log.h"
#include "fuse/notifier.h"
#include "fuse/procfs/lease_breaker.h"
#include "fuse/protocol.h"
#include "fuse/thread_pool.h"
#include "os/kernel_stack.h"
#include "rt/cancel.h"
#include "rt/post_fd.h"
#include "rt/wait_account.h"

namespace etcfs::fuse {
namespace {

constexpr unsigned kMostNameThreads = 64, kMostPageThreads = 64, kMostBackgroundThreads = 8;
constexpr unsigned kMostSizeThreads = 16;
constexpr Nanos kMostlyTaught = std::chrono::microseconds(300);  // nothing was in the way
constexpr std::size_t kInodesPerJob = 256;  // of invalidate_all(): a blocked one holds up this many
constexpr std::size_t kPrunePerCall = 256;
constexpr int kStopPatienceMs = 1000;
constexpr unsigned kMinorOfLinux516 = 35;

void log_unless_gone(const char* what, Ino ino, int error) {
  if (error == 0 || means_nothing_cached(error)) return;
  ETCFS_LOG_WARN("kernel cache notification failed", log::field("kind", what),
                 log::field("ino", ino.v), log::field("error", std::strerror(error)));
}

void prune_all(int fd, std::span<const Ino> inodes) {
  for (std::size_t i = 0; i < inodes.size(); i += kPrunePerCall) {
    const auto some = inodes.subspan(i, std::min(kPrunePerCall, inodes.size() - i));
    if (notify_prune(fd, some) != 0) break;  // older kernels: EINVAL, they forget by themselves
  }
}

}  // namespace

struct KernelCache::Impl {
  explicit Impl(rt::Runtime& r) : runtime(r) {
    for (ThreadPool* pool : {&names, &pages, &background, &sizes, &writers})
      pool->keep(rt::post_fd(r));
  }

  struct Expiry {
    Ino directory;
    std::vector<std::string> names;
    std::atomic<bool> cancelled{false};  // nobody waits any more
    bool done = false, ok = true;
    rt::Condition changed;
  };
  using ExpiryRef = std::shared_ptr<Expiry>;
  // One call that waits for `left` jobs.
  struct Batch {
    std::size_t left = 0;
    rt::Condition changed;
  };

  // From a thread: fn on the runtime thread, unless that may be gone.
  void post(std::function<void()> fn) {
    std::lock_guard lock(post_mu);
    if (!closed) runtime.post(std::move(fn));
  }
  void start_next_expiry(const std::shared_ptr<Impl>& self, Ino directory);
  bool expire(int fd, Expiry& expiry);
  void run_and_wait(const std::shared_ptr<Impl>& self, std::vector<std::function<void()>> jobs);
  // Runs in a thread until the kernel knows what it is to learn, or until its argument is true.
  using Lesson = std::function<bool(const std::function<bool()>&)>;
  // `if_stuck` may be empty. It runs beside `lesson` unless that ends at once.
  bool teach(const std::shared_ptr<Impl>& self, Time deadline, Lesson lesson, Lesson if_stuck);

  rt::Runtime& runtime;
  // -1: nothing is cached in the kernel. A job takes the number along: its thread has a descriptor
  // of its own under it, which stays when this one is closed.
  int descriptor = -1;
  bool expire_entries = false, maps_direct = false;
  unsigned protocol_minor = 0;
  std::map<Ino, std::deque<ExpiryRef>> expiring;  // the front one is in a thread
  ThreadPool names{"kc-names", kMostNameThreads};
  ThreadPool pages{"kc-pages", kMostPageThreads};
  ThreadPool background{"kc-back", kMostBackgroundThreads};
  ThreadPool sizes{"kc-size", kMostSizeThreads};
  ThreadPool writers{"kc-write", kMostBackgroundThreads};
  EvictionGuard evictions;
  OwnMount mount;
  LeaseBreaker leases;
  std::set<std::shared_ptr<Batch>> waiting;  // for its end; the order has no effect
  bool nobody_waits = false;
  std::mutex post_mu;
  bool closed = false;  // guarded by post_mu
  std::atomic<bool> pruning{false};
};

KernelCache::KernelCache(rt::Runtime& runtime)
    : runtime_(runtime), impl_(std::make_shared<Impl>(runtime)) {}

KernelCache::~KernelCache() { detach(); }

void KernelCache::attach(int fd) {
  ETCFS_ASSERT(impl_->descriptor < 0);
  impl_->descriptor = ::fcntl(fd, F_DUPFD_CLOEXEC, 3);
  ETCFS_ASSERT(impl_->descriptor >= 0);
  for (ThreadPool* pool : {&impl_->names, &impl_->pages, &impl_->background})
    pool->keep(impl_->descriptor);
  impl_->evictions.attach(impl_->descriptor);
}

EvictionGuard& KernelCache::evictions() { return impl_->evictions; }

void KernelCache::set_expire_entries(bool can) { impl_->expire_entries = can; }

void KernelCache::set_protocol_minor(unsigned minor) { impl_->protocol_minor = minor; }

bool KernelCache::can_expire_names() const { return impl_->expire_entries; }

bool KernelCache::orders_attributes() const { return impl_->protocol_minor >= kMinorOfLinux516; }

void KernelCache::set_mount(OwnMount mount) { impl_->mount = std::move(mount); }

const OwnMount& KernelCache::mount() const { return impl_->mount; }

void KernelCache::set_maps_direct(bool can) { impl_->maps_direct = can; }

namespace {
bool is_rename(long call) {
#ifdef SYS_rename
  if (call == SYS_rename) return true;
#endif
#ifdef SYS_renameat
  if (call == SYS_renameat) return true;
#endif
#ifdef __x86_64__
  if (call == 38 || call == 302 || call == 353) return true;  // of 32-bit processes
#endif
  return call == SYS_renameat2;
}

// On x86-64, none of these numbers is a 32-bit call that would keep a reference.
bool is_inspection(long call) {
#ifdef SYS_stat
  if (call == SYS_stat || call == SYS_lstat) return true;
#endif
  return call == SYS_newfstatat || call == SYS_statx || call == SYS_getxattr ||
         call == SYS_lgetxattr || call == SYS_listxattr || call == SYS_llistxattr;
}
}  // namespace

// `syscall` holds the number of the call first. What io_uring and the kernel's own NFS server do
// for others does not show there. The thread's kernel stack tells the steps apart. Reading it
// needs CAP_SYS_ADMIN and a kernel with CONFIG_STACKTRACE.
std::optional<KernelCache::LookupStep> KernelCache::lookup_step(std::int32_t pid) const {
  if (pid <= 0) return LookupStep::kNone;  // not to be seen from here
  if (rt::cancelled()) return LookupStep::kNone;  // see await_system_call()
  const std::string proc = "/proc/" + std::to_string(pid);
  std::string word;
  std::ifstream(proc + "/syscall") >> word;
  if (word == "running") return std::nullopt;
  const long call = word.empty() ? -1 : std::strtol(word.c_str(), nullptr, 10);
  if (!is_rename(call) && !is_inspection(call)) return LookupStep::kNone;
  const os::KernelStack stack = os::KernelStack::of(pid);
  if (stack.empty()) return is_rename(call) ? LookupStep::kUnknown : LookupStep::kNone;
  const LookupStep step = stack.walks_to_parent() ? LookupStep::kPath
                          : stack.revalidates()   ? LookupStep::kRevalidation
                                                  : LookupStep::kLookup;
  if (is_rename(call)) return step;
  return step == LookupStep::kLookup ? LookupStep::kInspection : LookupStep::kNone;
}

bool KernelCache::only_inspects(std::int32_t pid) const {
  if (rt::cancelled()) return false;
  long call = -1;
  return pid > 0 && std::ifstream("/proc/" + std::to_string(pid) + "/syscall") >> call &&
         is_inspection(call);
}

bool KernelCache::only_checks_permissions(std::int32_t pid) const {
  return pid > 0 && !rt::cancelled() && os::KernelStack::of(pid).checks_permissions();
}

bool KernelCache::checks_target_directory(std::int32_t pid) const {
  return pid > 0 && !rt::cancelled() && os::KernelStack::of(pid).checks_target(/*directory=*/true);
}

bool KernelCache::maps_direct() const { return impl_->maps_direct; }

void KernelCache::detach() {
  const int fd = std::exchange(impl_->descriptor, -1);
  impl_->evictions.detach();
  {
    std::lock_guard lock(impl_->post_mu);
    impl_->closed = true;
  }
  for (ThreadPool* pool :
       {&impl_->names, &impl_->pages, &impl_->background, &impl_->sizes, &impl_->writers})
    pool->stop(kStopPatienceMs);
  if (fd >= 0) ::close(fd);
}

// In a thread. False: not all of them, because nobody waits any more.
bool KernelCache::Impl::expire(int fd, Expiry& expiry) {
  for (const std::string& name : expiry.names) {
    if (expiry.cancelled) return false;
    const int error = notify_expire_entry(fd, expiry.directory, name);
    if (error == 0 || means_nothing_cached(error)) continue;
    log_unless_gone("expire_entry", expiry.directory, error);
    return false;
  }
  return true;
}

void KernelCache::Impl::start_next_expiry(const std::shared_ptr<Impl>& self, Ino directory) {
  auto it = expiring.find(directory);
  while (!it->second.empty() && it->second.front()->cancelled) it->second.pop_front();
  if (it->second.empty() || descriptor < 0) {
    for (const ExpiryRef& expiry : it->second) {
      expiry->done = true;
      expiry->changed.notify_all();
    }
    expiring.erase(it);
    return;
  }
  names.submit([self, fd = descriptor, expiry = it->second.front()] {
    const bool ok = self->expire(fd, *expiry);
    self->post([self, expiry, ok] {
      expiry->done = true;
      expiry->ok = ok;
      expiry->changed.notify_all();
      self->expiring.find(expiry->directory)->second.pop_front();
      self->start_next_expiry(self, expiry->directory);
    });
  });
}

bool KernelCache::expire_names(Ino directory, std::vector<std::string> names, Time deadline) {
  rt::assert_in_fiber();
  if (impl_->descriptor < 0 || names.empty()) return true;
  if (!impl_->expire_entries) return false;
  auto expiry = std::make_shared<Impl::Expiry>();
  expiry->directory = directory;
  expiry->names = std::move(names);
  auto& queue = impl_->expiring[directory];
  queue.push_back(expiry);
  if (queue.size() == 1) impl_->start_next_expiry(impl_, directory);
  if (expiry->changed.wait_until(deadline, [&] { return expiry->done; })) return expiry->ok;
  expiry->cancelled = true;
  return false;
}

void KernelCache::Impl::run_and_wait(const std::shared_ptr<Impl>& self,
                                     std::vector<std::function<void()>> jobs) {
  auto batch = std::make_shared<Batch>();
  batch->left = jobs.size();
  for (auto& job : jobs) {
    pages.submit([self, batch, job = std::move(job)] {
      job();
      self->post([batch] {
        if (--batch->left == 0) batch->changed.notify_all();
      });
    });
  }
  if (nobody_waits) return;
  waiting.insert(batch);
  const rt::WaitScope wait_scope(rt::WaitCause::kKernel);
  batch->changed.wait([&] { return batch->left == 0 || !waiting.contains(batch); });
  waiting.erase(batch);
}

void KernelCache::let_go(bool on) {
  impl_->nobody_waits = on;
  if (!on) return;
  for (const auto& batch : std::exchange(impl_->waiting, {})) batch->changed.notify_all();
}

void KernelCache::invalidate(Ino ino, std::uint64_t offset, std::uint64_t length) {
  rt::assert_in_fiber();
  if (impl_->descriptor < 0) return;
  impl_->run_and_wait(impl_, {[fd = impl_->descriptor, ino, offset, length] {
                        log_unless_gone(
                            "inval_inode", ino,
                            notify_inval_inode(fd, ino, static_cast<std::int64_t>(offset),
                                               static_cast<std::int64_t>(length)));
                      }});
}

void KernelCache::invalidate_all(std::vector<Ino> inodes) {
  rt::assert_in_fiber();
  if (impl_->descriptor < 0 || inodes.empty()) return;
  std::vector<std::function<void()>> jobs;
  for (std::size_t i = 0; i < inodes.size(); i += kInodesPerJob) {
    const auto end = std::min(inodes.size(), i + kInodesPerJob);
    jobs.push_back([fd = impl_->descriptor,
                    some = std::vector<Ino>(inodes.begin() + static_cast<std::ptrdiff_t>(i),
                                            inodes.begin() + static_cast<std::ptrdiff_t>(end))] {
      for (Ino ino : some) log_unless_gone("inval_inode", ino, notify_inval_inode(fd, ino, 0, 0));
    });
  }
  impl_->run_and_wait(impl_, std::move(jobs));
}

// The thread holds no descriptor of /dev/fuse, so it cannot keep a killed node's connection open.
bool KernelCache::write_back(const std::vector<Ino>& files, const std::function<bool()>& give_up) {
  rt::assert_in_fiber();
  if (impl_->descriptor < 0) return true;
  const auto done = std::make_shared<rt::Future<bool>>();
  impl_->writers.submit([impl = impl_, mount = impl_->mount, files, done] {
    const bool written = std::all_of(files.begin(), files.end(),
                                     [&](Ino ino) { return write_pages_back(mount, ino); });
    impl->post([done, written] { done->set(written); });
  });
  while (!done->wait_until(rt::now() + 50ms))
    if (give_up()) return false;
  return done->get();
}

void KernelCache::invalidate_attributes(Ino ino) {
  log_unless_gone("inval_attributes", ino, impl_->evictions.invalidate_attributes(ino));
}

void KernelCache::break_leases(Ino file, bool writes) {
  if (impl_->descriptor < 0 || !impl_->leases.add(file, writes)) return;
  impl_->writers.submit([impl = impl_, mount = impl_->mount] { impl->leases.run(mount); });
}

bool KernelCache::Impl::teach(const std::shared_ptr<Impl>& self, Time deadline, Lesson lesson,
                              Lesson if_stuck) {
  rt::assert_in_fiber();
  if (descriptor < 0) return true;
  struct Teaching {
    std::atomic<bool> over{false};
    bool known = false;
    unsigned left = 0;
    rt::Condition changed;
  };
  const auto t = std::make_shared<Teaching>();
  const auto start = [&](Lesson learns) {
    t->left++;
    sizes.submit([impl = self, t, learns = std::move(learns)] {
      const bool known = learns([t] { return t->over.load(); });
      if (known) t->over = true;
      impl->post([t, known] {
        t->left--;
        t->known = t->known || known;
        t->changed.notify_all();
      });
    });
  };
  const auto ended = [&] { return t->known || t->left == 0; };
  start(std::move(lesson));
  const rt::WaitScope wait_scope(rt::WaitCause::kKernel);
  if (if_stuck && !t->changed.wait_until(std::min(deadline, rt::now() + kMostlyTaught), ended))
    start(std::move(if_stuck));
  t->changed.wait_until(deadline, ended);
  t->over = true;
  return t->known;
}

bool KernelCache::teach_size(Ino ino, std::uint64_t size, Time deadline) {
  return impl_->teach(impl_, deadline, std::bind_front(ask_for_size, mount(), ino),
                      std::bind_front(watch_size, mount(), ino, size));
}

void KernelCache::teach_permissions(Ino ino, Time deadline) {
  impl_->teach(impl_, deadline, std::bind_front(ask_for_permissions, mount(), ino), {});
}

void KernelCache::raise_size(Ino ino, std::uint64_t size) {
  if (impl_->descriptor >= 0)
    log_unless_gone("store", ino, notify_store_nothing(impl_->descriptor, ino, size));
}

bool KernelCache::has_inode(Ino ino) { return impl_->evictions.has_inode(ino); }

// The root is always in use, so pruning it only tests for the notification.
bool KernelCache::can_evict() {
  return impl_->descriptor >= 0 && notify_prune(impl_->descriptor, std::span(&kRootIno, 1)) == 0;
}

std::vector<Ino> KernelCache::evict(std::vector<Ino> inodes) {
  if (impl_->descriptor < 0) return {};
  struct Eviction {
    std::vector<Ino> inodes;
    std::atomic<bool> done{false};
  };
  const auto job = std::make_shared<Eviction>();
  job->inodes = inodes;
  impl_->run_and_wait(impl_, {[fd = impl_->descriptor, job] {
                        prune_all(fd, job->inodes);
                        std::erase_if(job->inodes, [fd](Ino i) { return !probe_inode(fd, i); });
                        job->done = true;
                      }});
  return job->done ? job->inodes : inodes;  // not done: let_go() ended the wait
}

void KernelCache::prune(std::vector<Ino> inodes) {
  if (impl_->descriptor < 0 || inodes.empty() || impl_->pruning.exchange(true)) return;
  impl_->background.submit([impl = impl_, fd = impl_->descriptor, inodes = std::move(inodes)] {
    prune_all(fd, inodes);
    impl->pruning = false;
  });
}

}  // namespace etcfs::fuse
