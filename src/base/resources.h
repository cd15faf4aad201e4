// The limits of this process (ulimit), and how it ends when it has reached one.
#pragma once

#include <cstdint>

namespace etcfs {

// RLIMIT_AS in bytes; UINT64_MAX if there is none.
std::uint64_t address_space_limit();

// If the address space is limited, keeps threads from reserving much of it. Call it before the
// first thread starts.
void economize_address_space();

// For a system call that the process cannot do without. Prints "cannot ACTION", the error and the
// limits that apply to it, and aborts. It allocates nothing, so a signal handler may call it.
[[noreturn]] void out_of_resources(const char* action, int error);

// Makes out_of_resources() exit with `status` instead. `program` begins its message.
void exit_when_out_of_resources(const char* program, int status);

}  // namespace etcfs
