#include "fuse/procfs/lock_proxies.h"

#include <fmt/format.h>
#include <sys/file.h>
#include <sys/socket.h>
#include <unistd.h>

#include <atomic>
#include <condition_variable>
#include <deque>
#include <sstream>
#include <vector>

#include "os/descriptor_messages.h"

namespace etcfs::fuse {
namespace {

using fs::FlockMode;

constexpr Nanos kProxyTimeout = 1s;
constexpr std::size_t kMaxProxyLine = 40;  // inode, mode and pid

std::atomic<std::int32_t> proxy_thread_id{0};

}  // namespace

bool is_proxy_thread(std::int32_t thread) { return thread > 0 && thread == proxy_thread_id; }

// Each thread of a pool has its own descriptors, so one job runs for as long as any proxy exists.
class LockProxies::Holder : public std::enable_shared_from_this<Holder> {
 public:
  // Runs on that thread. Its result, which may be empty, runs on the event loop.
  using Order = std::function<std::function<void()>(Holder&)>;

  void submit(ProcThreads& thread, Order order) {
    const std::lock_guard lock(mutex_);
    orders_.push_back(std::move(order));
    ordered_.notify_one();
    if (!std::exchange(running_, true))
      thread.submit([self = shared_from_this()](ProcThreads::Mailbox& box) { self->run(box); });
  }

  void set_store(int store) { store_ = store; }  // before the first order

  // The other members belong to the thread.
  All load() {
    All loaded;
    while (auto message =
               os::receive_descriptors(store_, kMaxProxyLine * os::kMaxDescriptorsPerMessage)) {
      std::istringstream lines(message->text);
      for (block::Fd& file : message->files) {
        Ino directory;
        int mode = 0;
        std::int32_t taker = 0;
        if (!(lines >> directory.v >> mode >> taker)) break;
        loaded[directory] = {static_cast<FlockMode>(mode), taker};
        held_[directory] = {std::move(file), loaded[directory]};
      }
    }
    return loaded;
  }

  // Returns an errno. The kernel keeps a lock whose mode does not change, with its taker.
  int lock(const OwnMount& mount, Ino directory, const Proxy& proxy) {
    Held& held = held_[directory];
    if (held.file.get() < 0) held.file = block::Fd(open_directory(mount, directory));
    held.proxy = proxy;
    const int operation = proxy.mode == FlockMode::kShared ? LOCK_SH : LOCK_EX;
    if (::flock(held.file.get(), LOCK_NB | operation) == 0) return 0;
    const int error = errno;
    unlock(directory);
    return error;
  }

  // The store has a copy of the descriptor, so a close is not enough.
  void unlock(Ino directory) {
    if (const auto held = held_.extract(directory)) ::flock(held.mapped().file.get(), LOCK_UN);
  }
  void unlock_all() {
    while (!held_.empty()) unlock(held_.begin()->first);
  }

 private:
  struct Held {
    block::Fd file = block::Fd();
    Proxy proxy;
  };

  void run(ProcThreads::Mailbox& mailbox) {
    proxy_thread_id = ::gettid();
    std::unique_lock lock(mutex_);
    while (!orders_.empty() || !held_.empty()) {
      ordered_.wait(lock, [this] { return !orders_.empty(); });
      const Order order = std::move(orders_.front());
      orders_.pop_front();
      const bool last = orders_.empty();
      lock.unlock();
      std::function<void()> result = order(*this);
      if (last) save();
      if (result) mailbox.post(std::move(result));
      lock.lock();
    }
    proxy_thread_id = 0;
    running_ = false;
  }

  // The old messages go last. A proxy that does not fit into the store ends with this process.
  void save() {
    const std::size_t outdated = std::exchange(messages_, 0);
    for (auto held = held_.begin(); held != held_.end();) {
      std::string lines;
      std::vector<int> files;
      for (; held != held_.end() && files.size() < os::kMaxDescriptorsPerMessage; ++held) {
        const Proxy& proxy = held->second.proxy;
        lines +=
            fmt::format("{} {} {}\n", held->first.v, static_cast<int>(proxy.mode), proxy.taker);
        files.push_back(held->second.file.get());
      }
      if (os::send_descriptors(store_, lines, files)) messages_++;
    }
    for (std::size_t i = 0; i < outdated; i++) ::recv(store_, nullptr, 0, MSG_DONTWAIT);
  }

  std::mutex mutex_;
  std::condition_variable ordered_;
  std::deque<Order> orders_;  // guarded by mutex_
  bool running_ = false;      // guarded by mutex_
  std::map<Ino, Held> held_;
  int store_ = -1;
  std::size_t messages_ = 0;  // in the store
};

LockProxies::LockProxies(rt::Runtime& runtime)
    : thread_(runtime, "lock-proxy", 1), holder_(std::make_shared<Holder>()) {}

LockProxies::~LockProxies() { drop_all(); }

void LockProxies::keep_in(int store) {
  if (store < 0) return;
  thread_.keep(store);
  holder_->set_store(store);
  if (::recv(store, nullptr, 0, MSG_PEEK | MSG_DONTWAIT) < 0) return;
  const auto loaded = std::make_shared<rt::Future<All>>();
  holder_->submit(thread_, [loaded](Holder& holder) {
    return [loaded, all = holder.load()] { loaded->set(all); };
  });
  all_ = loaded->get();
}

Result<void> LockProxies::set(const OwnMount& mount, Ino directory, FlockMode mode) {
  const auto old = all_.find(directory);
  const Proxy proxy =
      old != all_.end() && old->second.mode == mode ? old->second : Proxy{mode, ::getpid()};
  const auto submit = [&](const Proxy& wanted) {
    auto error = std::make_shared<rt::Future<int>>();
    holder_->submit(thread_, [mount, directory, wanted, error](Holder& holder) {
      if (wanted.mode == FlockMode::kNone) holder.unlock(directory);
      const int number =
          wanted.mode == FlockMode::kNone ? 0 : holder.lock(mount, directory, wanted);
      return [error, number] { error->set(number); };
    });
    return error;
  };
  const auto result = submit(proxy);
  const int error = result->wait_until(rt::now() + kProxyTimeout) ? result->get() : ETIMEDOUT;
  all_.erase(directory);
  if (error == 0) {
    if (mode != FlockMode::kNone) all_[directory] = proxy;
    return {};
  }
  if (error != ETIMEDOUT) return error == EWOULDBLOCK ? Reason::kWouldBlock : Reason::kIo;
  submit({});
  return Reason::kTimeout;
}

void LockProxies::drop_all() {
  if (std::exchange(all_, {}).empty()) return;
  holder_->submit(thread_, [](Holder& holder) {
    holder.unlock_all();
    return nullptr;
  });
}

}  // namespace etcfs::fuse
