// defrag, evacuate and trim: requests to the daemon of a mount on this machine, as extended
// attributes of names that it takes for itself (fs/data/mover.cc). The daemon decides about each
// part of a file; here is what to ask for, and when.
#include <sys/stat.h>
#include <sys/xattr.h>

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <cstring>

#include "base/text.h"
#include "ctl/commands.h"
#include "ctl/output.h"
#include "ctl/progress/waiting.h"
#include "ctl/requests/file_walk.h"
#include "ctl/requests/mount_request.h"
#include "input/mounts.h"
#include "input/values.h"
#include "rt/rate_limit.h"
#include "rt/rt.h"
#include "volume/client.h"
#include "volume/control_ioctl.h"

namespace etcfs::ctl {
namespace {

constexpr const char* kMove = "system.etcfs.move";
constexpr std::uint64_t kPart = 8 * kMiB;
constexpr unsigned kTries = 5;
constexpr Nanos kPause = std::chrono::milliseconds(100);

class Defrag {
 public:
  Defrag(const DefragOptions& options, std::ostream& out, std::ostream& err)
      : options_(options), out_(out), err_(err) {}

  int run() {
    for (const std::string& path : options_.paths) {
      const Result<void> done = for_each_file(path, std::bind_front(&Defrag::file, this));
      if (done) continue;
      err_ << "etcfsctl: " << done.message() << "\n";
      return kFailed;
    }
    if (options_.json) {
      Json json;
      json.begin_object().field("files", files_).field("moved_bytes", moved_);
      json.field("busy_parts", busy_).field("parts_without_space", full_);
      out_ << json.field("shared_parts", shared_).end().text();
      return unreadable_ ? kFailed : 0;
    }
    out_ << files_ << " files, " << human_bytes(moved_) << " moved";
    if (busy_ > 0) out_ << ", " << busy_ << " parts left alone: heavy write load";
    if (full_ > 0) out_ << ", " << full_ << " parts left alone: no space to spare";
    if (shared_ > 0) out_ << ", " << shared_ << " parts left alone: shared with a snapshot or clone";
    out_ << "\n";
    return unreadable_ ? kFailed : 0;
  }

 private:
  Result<void> file(const std::string& path, const struct stat& st) {
    ++files_;
    if (st.st_size <= static_cast<off_t>(kBlockBytes)) return {};  // cannot be fragmented
    const auto size = static_cast<std::uint64_t>(st.st_size);
    for (std::uint64_t at = 0; at < size; at += kPart) {
      const int error = ask(path, st.st_ino, at, std::min(kPart, size - at));
      if (error == ENOENT || error == ESTALE) return {};
      if (error == EBUSY) {
        ++busy_;
      } else if (error == ENOSPC) {
        ++full_;
      } else if (error == EMLINK) {
        ++shared_;
      } else if (error == EIO) {
        unreadable_ = true;
        err_ << "etcfsctl: " << escape_controls(path) << ": " << std::strerror(EIO)
             << "; the node's log has the cause\n";
        return {};
      } else if (error != 0 && error != ENODATA) {
        return invalid(escape_controls(path) + ": " +
                       (error == EOPNOTSUPP ? "not on an EtcFS mount" : request_error(error)));
      }
    }
    return {};
  }

  int ask(const std::string& path, std::uint64_t ino, std::uint64_t at, std::uint64_t bytes) {
    const std::string request =
        std::to_string(ino) + ' ' + std::to_string(at) + ' ' + std::to_string(bytes);
    for (unsigned tries = 1;; ++tries) {
      int error = set_request(path, kMove, request + " 1", ::lsetxattr);
      if (error == EINVAL) error = set_request(path, kMove, request, ::lsetxattr);  // up to 0.3
      if (error == 0) {
        moved_ += bytes;
        limit_.charge_and_wait(bytes, options_.rate_bytes);
      }
      if (error != EBUSY || tries == kTries) return error;
      rt::sleep_for(kPause);
    }
  }

  const DefragOptions& options_;
  rt::RateLimit limit_;
  std::ostream& out_;
  std::ostream& err_;
  std::uint64_t files_ = 0, moved_ = 0, busy_ = 0, full_ = 0, shared_ = 0;
  bool unreadable_ = false;
};

const char* why_no_trim(const std::string& mountpoint) {
  if (!input::mount_of_path(mountpoint)) return "not an EtcFS mount";
  const auto settings = input::read_mount_settings(mountpoint);
  if (!settings || !settings->contains("discard"))
    return "mounted without the option discard, or the device does not support it";
  return input::parse_switch(settings->at("discard")).value_or(false)
             ? "the device does not support discard"
             : "mounted without the option discard";
}

}  // namespace

int defrag(const DefragOptions& options, std::ostream& out, std::ostream& err) {
  return Defrag(options, out, err).run();
}

// The daemon works, and says how far it is.
int evacuate(const EvacuateOptions& options, std::ostream& out, std::ostream& err) {
  constexpr const char* kName = "system.etcfs.evacuate";
  const char* const path = options.mountpoint.c_str();
  const std::string request =
      std::to_string(options.percent) + ' ' + std::to_string(options.rate_bytes);
  const auto fail = [&](int error) {
    err << "etcfsctl: " << escape_controls(path) << ": "
        << (error == EOPNOTSUPP ? "not an EtcFS mount"
            : error == EBUSY    ? "this node is emptying arenas already"
                                : request_error(error))
        << "\n";
    return kFailed;
  };
  if (const int error = set_request(path, kName, request)) return fail(error);
  const Waiting waiting("the node to empty its arenas");
  unsigned running = 1;
  unsigned long long arenas = 0, bytes = 0, left = 0;
  while (running != 0) {
    rt::sleep_for(kPause);
    std::string text;
    if (const int error = get_request(path, kName, text)) return fail(error);
    if (std::sscanf(text.c_str(), "%u %llu %llu %llu", &running, &arenas, &bytes, &left) != 4)
      return fail(EPROTO);
  }
  if (options.json) {
    Json json;
    json.begin_object().field("emptied_arenas", std::uint64_t{arenas});
    json.field("moved_bytes", std::uint64_t{bytes}).field("skipped_files", std::uint64_t{left});
    out << json.end().text();
    return 0;
  }
  out << arenas << " arenas emptied, " << human_bytes(bytes) << " moved";
  if (left > 0)
    out << ", " << left
        << " files left alone: heavy write load, no space to spare, or damaged data";
  out << "\n";
  return 0;
}

int trim(const std::string& mountpoint, std::ostream& err) {
  const int error = set_request(mountpoint, "system.etcfs.trim", "");
  if (error == 0) return 0;
  err << "etcfsctl: " << escape_controls(mountpoint) << ": "
      << (error == EOPNOTSUPP ? why_no_trim(mountpoint) : request_error(error)) << "\n";
  return kFailed;
}

}  // namespace etcfs::ctl
