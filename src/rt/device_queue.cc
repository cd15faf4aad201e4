#include "rt/device_queue.h"

#include "rt/runtime_impl.h"

namespace etcfs::rt {

void note_device_queue(Runtime& runtime, unsigned requests) {
  runtime.impl().busy_poll.note_device_queue(requests);
}

}  // namespace etcfs::rt
