// ProcThreads runs jobs that read /proc, which can block for long, away from the event loop.
#pragma once

#include <memory>
#include <mutex>
#include <string>
#include <utility>

#include "fuse/thread_pool.h"
#include "rt/post_fd.h"
#include "rt/rt.h"

namespace etcfs::fuse {

class ProcThreads {
 public:
  // A job's way back to the event loop. It drops what arrives after the end of ProcThreads.
  class Mailbox {
   public:
    explicit Mailbox(rt::Runtime& runtime) : runtime_(&runtime) {}
    void post(std::function<void()> callback) {
      const std::lock_guard lock(mutex_);
      if (runtime_) runtime_->post(std::move(callback));
    }
    void close() {
      const std::lock_guard lock(mutex_);
      runtime_ = nullptr;
    }

   private:
    std::mutex mutex_;
    rt::Runtime* runtime_;  // guarded by mutex_
  };

  ProcThreads(rt::Runtime& runtime, std::string name, unsigned limit)
      : mailbox_(std::make_shared<Mailbox>(runtime)), pool_(std::move(name), limit) {
    pool_.keep(rt::post_fd(runtime));
  }
  ~ProcThreads() { mailbox_->close(); }
  ProcThreads(const ProcThreads&) = delete;

  void keep(int fd) { pool_.keep(fd); }  // see ThreadPool
  // A job must own all that it uses.
  void submit(std::function<void(Mailbox&)> job) {
    pool_.submit([mailbox = mailbox_, job = std::move(job)] { job(*mailbox); });
  }
  // Blocks. Returns the job's result, or an empty one after the timeout.
  template <class Job>
  auto call(Nanos timeout, Job job) {
    using Value = decltype(job());
    const auto result = std::make_shared<rt::Future<Value>>();
    submit([result, job = std::move(job)](Mailbox& mailbox) {
      mailbox.post([result, value = job()] { result->set(value); });
    });
    return result->wait_until(rt::now() + timeout) ? result->get() : Value();
  }

 private:
  const std::shared_ptr<Mailbox> mailbox_;
  ThreadPool pool_;
};

}  // namespace etcfs::fuse
