// For sockets that connect, or have more to send than the kernel takes.
#pragma once

#include "rt/rt.h"

namespace etcfs::rt {

// Whether the callback of Runtime::add_poll() also runs while the descriptor is writable.
void poll_writable(Runtime& runtime, int fd, bool wanted);

}  // namespace etcfs::rt
