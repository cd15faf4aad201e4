#include "base/resources.h"

#include <malloc.h>
#include <pthread.h>
#include <sys/resource.h>
#include <unistd.h>

#include <array>
#include <atomic>
#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <tuple>

#include "base/units.h"

namespace etcfs {
namespace {

constinit const char* g_program = "etcfs";
constinit int g_exit_status = 0;  // 0: abort

struct NamedLimit {
  int error;
  decltype(RLIMIT_AS) resource;
  const char* name;
  rlim_t unit;
};
// pthread_create() returns EAGAIN for a stack that it cannot map, too.
constexpr std::array kNamedLimits{
    NamedLimit{ENOMEM, RLIMIT_AS, "address space in KiB (ulimit -v)", kKiB},
    NamedLimit{ENOMEM, RLIMIT_DATA, "data in KiB (ulimit -d)", kKiB},
    NamedLimit{EMFILE, RLIMIT_NOFILE, "open files (ulimit -n)", 1},
    NamedLimit{EAGAIN, RLIMIT_AS, "address space in KiB (ulimit -v)", kKiB},
    NamedLimit{EAGAIN, RLIMIT_DATA, "data in KiB (ulimit -d)", kKiB},
    NamedLimit{EAGAIN, RLIMIT_NPROC, "processes (ulimit -u)", 1}};

rlim_t soft_limit(decltype(RLIMIT_AS) resource) {
  rlimit limit{};
  return ::getrlimit(resource, &limit) == 0 ? limit.rlim_cur : RLIM_INFINITY;
}

}  // namespace

std::uint64_t address_space_limit() { return soft_limit(RLIMIT_AS); }

// By default, glibc reserves 64 MiB of heap and 8 MiB of stack for each thread.
void economize_address_space() {
  if (soft_limit(RLIMIT_AS) == RLIM_INFINITY && soft_limit(RLIMIT_DATA) == RLIM_INFINITY) return;
  ::mallopt(M_ARENA_MAX, 1);
  pthread_attr_t attributes;
  ::pthread_attr_init(&attributes);
  ::pthread_attr_setstacksize(&attributes, kMiB);
  ::pthread_setattr_default_np(&attributes);
  ::pthread_attr_destroy(&attributes);
}

void out_of_resources(const char* action, int error) {
  static constinit std::atomic_flag reported = ATOMIC_FLAG_INIT;
  while (reported.test_and_set()) ::pause();  // another thread is ending the process
  std::array<char, 512> line{};
  std::size_t size = 0;
  const auto append = [&](const char* format, auto... values) {
    (void)std::snprintf(line.data() + size, line.size() - size - 1, format, values...);
    size = std::strlen(line.data());
  };
  append("%s: cannot %s (%s)", g_program, action, ::strerrorname_np(error));
  for (const NamedLimit& limit : kNamedLimits)
    if (const rlim_t value = soft_limit(limit.resource);
        limit.error == error && value != RLIM_INFINITY)
      append("; the limit on %s is %lu", limit.name, value / limit.unit);
  if (error == EAGAIN) append("; %s", "a cgroup may limit the tasks too (TasksMax)");
  line[size++] = '\n';
  if (g_exit_status == 0) ::alarm(1);  // ends the daemon if its log is blocked
  std::ignore = ::write(STDERR_FILENO, line.data(), size);
  if (g_exit_status != 0) ::_exit(g_exit_status);
  std::abort();
}

void exit_when_out_of_resources(const char* program, int status) {
  g_program = program;
  g_exit_status = status;
}

}  // namespace etcfs
