#include "ctl/process/process.h"

#include <fcntl.h>
#include <pthread.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <csignal>
#include <cstring>
#include <exception>
#include <iostream>
#include <system_error>
#include <vector>

#include "base/resources.h"
#include "base/units.h"

namespace etcfs::ctl {
namespace {

constinit int g_failure_status = 1;
constinit std::terminate_handler g_default_terminate = nullptr;

// Otherwise the next file to be opened, which may be the device, would receive the messages. The
// access mode makes each use fail, as it would on the closed descriptor.
void occupy_standard_descriptors() {
  for (const int fd : {STDIN_FILENO, STDOUT_FILENO, STDERR_FILENO})
    if (::fcntl(fd, F_GETFD) < 0) ::open("/dev/null", fd == STDIN_FILENO ? O_WRONLY : O_RDONLY);
}

void require_descriptors(int count) {
  if (count == 0) return;
  const int fd = ::dup(STDERR_FILENO);
  if (fd < 0 && errno == EMFILE) out_of_resources("open enough files", EMFILE);
  require_descriptors(count - 1);
  ::close(fd);
}

void require_memory(std::size_t bytes) {
  void* probe = ::mmap(nullptr, bytes, PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  if (probe == MAP_FAILED) out_of_resources("allocate memory", ENOMEM);
  ::munmap(probe, bytes);
}

// Each thread starts the next, so that all exist at once.
void* require_threads(void* count) {
  if ((*static_cast<long*>(count))-- == 0) return nullptr;
  pthread_t thread{};
  if (const int error = ::pthread_create(&thread, nullptr, require_threads, count))
    out_of_resources("start enough threads", error);
  ::pthread_join(thread, nullptr);
  return nullptr;
}

// C libraries abort, or follow a null pointer, when an allocation fails. Any other crash stays one.
void on_fatal_signal(int number) {
  require_memory(4 * kMiB);
  require_descriptors(2);
  (void)std::raise(number);
}

[[noreturn]] void on_uncaught_exception() {
  try {
    if (const std::exception_ptr exception = std::current_exception())
      std::rethrow_exception(exception);
  } catch (const std::bad_alloc&) {
    out_of_resources("allocate memory", ENOMEM);
  } catch (const std::system_error& error) {
    if (const int code = error.code().value(); code == EAGAIN || code == EMFILE || code == ENOMEM)
      out_of_resources("continue", code);
  } catch (...) {  // the default handler prints it
  }
  g_default_terminate();
  std::abort();
}

void catch_fatal_signals() {
  static std::array<char, 64 * kKiB> stack;  // the main stack may be what could not grow
  const stack_t alternate{.ss_sp = stack.data(), .ss_flags = 0, .ss_size = stack.size()};
  ::sigaltstack(&alternate, nullptr);
  struct sigaction action {};
  action.sa_handler = on_fatal_signal;
  action.sa_flags = static_cast<int>(SA_ONSTACK | SA_RESETHAND);
  for (const int number : {SIGABRT, SIGSEGV}) ::sigaction(number, &action, nullptr);
}

}  // namespace

void prepare_process() {
  set_failure_status(g_failure_status);
  occupy_standard_descriptors();
  for (const int number : {SIGPIPE, SIGXFSZ}) (void)std::signal(number, SIG_IGN);
  if (rlimit files{}; ::getrlimit(RLIMIT_NOFILE, &files) == 0) {
    files.rlim_cur = files.rlim_max;
    ::setrlimit(RLIMIT_NOFILE, &files);
  }
  require_descriptors(3);  // with fewer, a missing descriptor would pass for a missing mount
  economize_address_space();
  g_default_terminate = std::set_terminate(on_uncaught_exception);
#ifndef ETCFS_ASAN
  catch_fatal_signals();
#endif
}

void set_failure_status(int status) {
  g_failure_status = status;
  exit_when_out_of_resources("etcfsctl", status);
}

void require_resources_for_etcd() {
  require_descriptors(12);
  // gRPC has a few fixed threads, and a pool with one for each processor.
  long threads = 6 + std::clamp(::sysconf(_SC_NPROCESSORS_CONF), 2L, 32L);
  require_threads(&threads);
  require_memory(16 * kMiB);
}

int finish_process(int status) {
  errno = 0;
  if (std::cout.flush() || status == g_failure_status) return status;
  std::cerr << "etcfsctl: cannot write to standard output" << (errno != 0 ? ": " : "")
            << (errno != 0 ? std::strerror(errno) : "") << '\n';
  return g_failure_status;
}

}  // namespace etcfs::ctl
