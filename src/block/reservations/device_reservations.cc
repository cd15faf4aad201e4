#include "block/reservations/device_reservations.h"

#include <fcntl.h>
#include <sys/ioctl.h>

#include <cerrno>
#include <mutex>
#include <set>
#include <system_error>
#include <thread>

#include "block/uring_fallback.h"
#include "rt/post_fd.h"
#include "rt/rt.h"

namespace etcfs::block {
namespace {
constexpr Nanos kPatience = 10s;
}

// Shared with the threads, which can outlive this object and the runtime.
struct DeviceReservations::Mailbox {
  std::mutex mutex;  // layout: the real side of a seam
  rt::Runtime* runtime = &rt::Runtime::current();
  std::set<std::string> hung;  // paths with an overdue command; used on the runtime's thread only
};

DeviceReservations::DeviceReservations(const std::string& device, int lock_fd)
    : device_(device),
      directory_(sysfs_directory(device)),
      lock_fd_(lock_fd),
      mailbox_(std::make_shared<Mailbox>()) {}

DeviceReservations::~DeviceReservations() {
  const std::lock_guard lock(mailbox_->mutex);
  mailbox_->runtime = nullptr;
}

std::vector<std::string> DeviceReservations::paths() {
  std::vector<std::string> names;
  for (const DiskPath& path : topology().paths)
    if (path.up && !mailbox_->hung.contains(path.name)) names.push_back(path.name);
  return names;
}

Result<ReservationState> DeviceReservations::run(const std::string& name, Wait wait, Job job) {
  const std::vector<DiskPath> all = topology().paths;
  const auto path = std::ranges::find(all, name, &DiskPath::name);
  if (path == all.end()) return Reason::kIo;
  // A container can have the device under another name. A command must never reach another disk.
  const std::string node = sysfs_directory(device_) == path->directory ? device_ : "/dev/" + name;
  if (sysfs_directory(node) != path->directory) return Reason::kAccess;

  const auto reply = std::make_shared<rt::Future<Result<ReservationState>>>();
  const auto work = [=, mailbox = mailbox_, protocol = path->protocol,
                     post_fd = rt::post_fd(rt::Runtime::current()),
                     lock_fd = wait == Wait::kUntilDoneWithLock ? lock_fd_ : -1] {
    keep_only_descriptors(post_fd, lock_fd);
    // Read-only, because udev rescans a disk whenever a writer closes it.
    const int fd = ::open(node.c_str(), O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    const int open_error = errno;
    const auto result = job(protocol, [&](unsigned long request, void* argument) {
      if (fd < 0) return -open_error;
      const int status = ::ioctl(fd, request, argument);
      return status < 0 ? -errno : status;
    });
    close_in_thread(fd);
    const std::lock_guard lock(mailbox->mutex);
    if (!mailbox->runtime) return;
    mailbox->runtime->post([mailbox, name, reply, result] {
      mailbox->hung.erase(name);
      reply->set(result);
    });
  };
  try {
    std::thread(work).detach();  // layout: the real side of a seam
  } catch (const std::system_error&) {
    return Reason::kNoMemory;
  }
  if (wait != Wait::kBriefly || reply->wait_until(rt::now() + kPatience)) return reply->get();
  mailbox_->hung.insert(name);
  return Reason::kTimeout;
}

Result<ReservationState> DeviceReservations::read(const std::string& path) {
  return run(path, Wait::kBriefly, read_reservations);
}

Result<void> DeviceReservations::send(const std::string& path, const ReservationCommand& command) {
  const bool registers = command.action == ReservationAction::kRegister ||
                         command.action == ReservationAction::kReplace;
  const auto job = [command](Protocol protocol, const Ioctl& ioctl) -> Result<ReservationState> {
    ETCFS_CHECK(send_reservation_command(protocol, ioctl, command));
    return ReservationState{};
  };
  // A late registration could undo a fence, and only a preempt's reply confirms its abort.
  const Wait wait =
      command.action == ReservationAction::kPreempt ? Wait::kUntilDone : Wait::kBriefly;
  ETCFS_CHECK(run(path, registers ? Wait::kUntilDoneWithLock : wait, job));
  return {};
}

}  // namespace etcfs::block
