// etcfsctl checksum add: asks a mount on this host to give checksums to the data that has none,
// and to convert those of the older kind.
#include <fmt/format.h>

#include <cerrno>
#include <filesystem>
#include <sstream>

#include "base/text.h"
#include "ctl/requests/file_walk.h"
#include "ctl/requests/mount_request.h"
#include "ctl/sync.h"
#include "ctl/volumes/common.h"
#include "input/mounts.h"
#include "rt/rate_limit.h"

namespace etcfs::ctl {
namespace {

const char* why_no_checksums(int error) {
  switch (error) {
    case EOPNOTSUPP:
      return "the filesystem has no checksums yet; run etcfsctl upgrade";
    case ENODATA:
      return "the mount's daemon is too old for this command";
    case ENOSPC:
      return "the device or etcd has no room for the checksums; free some, and run the command "
             "again";
    case EROFS:
      return "the mount is read-only";
    case EBUSY:
      return "the file is busy; run the command again";
    default:
      return request_error(error);
  }
}

class ChecksumAdder {
 public:
  ChecksumAdder(std::uint64_t rate, std::ostream& err) : rate_(rate), err_(err), progress_(err) {}

  int run(const Common& common, std::ostream& out) {
    std::error_code error;
    const std::string& given = common.operands.at(0);
    const std::string path = std::filesystem::canonical(given, error);
    if (error) return fail(err_, escape_controls(given) + ": " + error.message());
    if (!input::mount_of_path(path))
      return fail(err_, escape_controls(given) + ": not on an EtcFS mount");
    const Result<void> done = for_each_file(path, std::bind_front(&ChecksumAdder::add, this));
    progress_.clear();
    if (!done) return fail(err_, done.message());
    if (added_ + converted_ > 0 && sync_mount(path, err_) != 0) return kFailed;
    out << (common.json ? json() : text());
    return failed_ == 0 ? 0 : kFailed;
  }

 private:
  static constexpr unsigned kAttempts = 20;

  Result<void> add(const std::string& path, const struct stat& status) {
    ++files_;
    if (meta::in_snapshots(Ino{status.st_ino})) return ++in_snapshots_, Result<void>();
    std::uint64_t block = 0;
    do {
      std::string reply;
      const int error = ask(path, status.st_ino, block, reply);
      if (error == ENOENT || error == ESTALE) return {};
      if (error == EROFS || error == EPERM || error == EOPNOTSUPP || error == ENODATA)
        return invalid(why_no_checksums(error));  // no fault of this file
      if (error != 0) {
        const std::string message = escape_controls(path) + ": " + why_no_checksums(error);
        if (error != EIO && error != EBUSY) return invalid(message);
        progress_.clear();
        fail(err_, message);
        return ++failed_, Result<void>();
      }
      std::uint64_t added = 0, in_place = 0, borrowed = 0, converted = 0;
      std::istringstream numbers(reply);
      if (!(numbers >> block >> added >> in_place >> borrowed))
        return invalid("the mount has sent an invalid reply");
      numbers >> converted;  // release 0.3 sends none
      converted_ += converted * kBlockBytes;
      added_ += added * kBlockBytes;
      in_place_ += in_place * kBlockBytes;
      borrowed_ += borrowed * kBlockBytes;
      progress_.show("adding checksums (MiB)", (added_ + converted_) / kMiB, 0);
      limit_.charge_and_wait((added + converted) * kBlockBytes, rate_);
    } while (block != 0);
    return {};
  }

  // A node learns of an upgrade within a second.
  static int ask(const std::string& path, ino_t ino, std::uint64_t block, std::string& reply) {
    const std::string name = fmt::format("system.etcfs.checksum.{} {}", ino, block);
    for (unsigned attempt = 1;; ++attempt) {
      const int error = get_request(path, name.c_str(), reply);
      if ((error != EBUSY && error != EOPNOTSUPP) || attempt == kAttempts) return error;
      rt::sleep_for(100ms);
    }
  }

  std::string json() const {
    return Json()
        .begin_object()
        .field("files", files_)
        .field("added_bytes", added_)
        .field("converted_bytes", converted_)
        .field("in_place_bytes", in_place_)
        .field("borrowed_bytes", borrowed_)
        .field("snapshot_files", in_snapshots_)
        .field("failed_files", failed_)
        .end()
        .text();
  }

  std::string text() const {
    std::string lines =
        fmt::format("files: {}; checksums added to {}\n", files_, human_bytes(added_));
    if (converted_ > 0)
      lines += fmt::format("verified and converted the checksums of {}\n", human_bytes(converted_));
    if (in_place_ > 0)
      lines += fmt::format("skipped {} whose overwrite mode is in-place\n", human_bytes(in_place_));
    if (borrowed_ > 0)
      lines += fmt::format(
          "skipped {} that belongs to a snapshot; etcfsctl volume flatten copies it with "
          "checksums\n",
          human_bytes(borrowed_));
    if (in_snapshots_ > 0)
      lines += fmt::format("skipped files of snapshots and replicas: {}\n", in_snapshots_);
    return lines;
  }

  const std::uint64_t rate_;
  rt::RateLimit limit_;
  std::ostream& err_;
  Progress progress_;
  std::uint64_t files_ = 0, in_snapshots_ = 0, failed_ = 0;
  std::uint64_t added_ = 0, converted_ = 0, in_place_ = 0, borrowed_ = 0;  // bytes
};

}  // namespace

Verb checksum_verb() {
  const auto rate = std::make_shared<std::uint64_t>(64 * kMiB);
  const Verb add{
      .name = "add",
      .help = "Give file data the current kind of checksums, through its mount on this host",
      .options = {size_option("--rate", *rate,
                              "Bytes to read per second; 0: unlimited (default: 64M)")},
      .positionals = {{"PATH", "A file, or a directory with all that is below it"}},
      .run_without_etcd = [rate](const Common& common, std::ostream& out, std::ostream& err) {
        return ChecksumAdder(*rate, err).run(common, out);
      }};
  return {.name = "checksum", .help = "Manage the checksums of file data", .sub_verbs = {add}};
}

}  // namespace etcfs::ctl
