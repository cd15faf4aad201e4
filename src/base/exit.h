// Ends a process that has used gRPC.
#pragma once

#include <cstdio>
#include <cstdlib>
#include <iostream>

#ifdef ETCFS_ASAN
#include <sanitizer/lsan_interface.h>
#endif

namespace etcfs {

// gRPC's threads outlive the last channel. The exit handlers of libraries such as OpenSSL would
// free memory that those threads still use.
[[noreturn]] inline void exit_without_handlers(int status) {
  std::cout.flush();
  (void)std::fflush(nullptr);
#ifdef ETCFS_ASAN
  __lsan_do_leak_check();
#endif
  std::_Exit(status);
}

}  // namespace etcfs
