#include "rt/periodic.h"

#include <utility>

namespace etcfs::rt {

Periodic::Periodic(Nanos pause, std::function<void()> task)
    : group_(Runtime::current(), "periodic") {
  group_.spawn([this, pause, task = std::move(task)] {
    while (!stopped_) {
      task();
      wake_.wait_until(now() + pause, [this] { return stopped_; });
    }
  });
}

Periodic::~Periodic() { group_.kill(); }

void Periodic::stop() {
  stopped_ = true;
  wake_.notify_all();
  group_.wait();
}

}  // namespace etcfs::rt
