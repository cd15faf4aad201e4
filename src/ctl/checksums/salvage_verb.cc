// etcfsctl salvage: copies the readable parts of a file through its mount, and lists the others.
#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <filesystem>

#include "base/node_handle.h"
#include "base/text.h"
#include "block/block_set.h"
#include "block/device.h"
#include "ctl/dump/files.h"
#include "ctl/volumes/common.h"

namespace etcfs::ctl {
namespace {

constexpr int kSalvageIncomplete = 1, kSalvageFailed = 3;

class Salvage {
 public:
  Salvage(const Common& common, bool unverified, std::ostream& err)
      : common_(common),
        wants_unverified_(unverified),
        from_(common.operands.at(0)),
        to_(common.operands.at(1)),
        progress_(err) {}

  int run(std::ostream& out, std::ostream& err) {
    const Result<void> done = copy();
    progress_.clear();
    if (!done) {
      fail(err, done.message());
      return kSalvageFailed;
    }
    report(out);
    return damaged_.empty() ? 0 : kSalvageIncomplete;
  }

 private:
  Result<void> open_files() {
    struct stat status {};
    if (::stat(from_.c_str(), &status) != 0) return read_failure();
    if (!S_ISREG(status.st_mode)) return invalid(in_quotes(from_) + " is not a regular file");
    input_ = block::Fd(::open(from_.c_str(), O_RDONLY | O_CLOEXEC));
    if (input_.get() < 0 || ::fstat(input_.get(), &status) != 0) return read_failure();
    size_ = status.st_size;
    direct_ = block::Fd(::open(from_.c_str(), O_RDONLY | O_DIRECT | O_CLOEXEC));
    if (to_.empty() || to_ == "-") return invalid("OUTPUT must be the name of a new file");
    if (::lstat(to_.c_str(), &status) == 0) return invalid(in_quotes(to_) + " exists already");
    if (wants_unverified_) ETCFS_CHECK(open_mount());
    return output_.open(to_);
  }

  // stat(2) shows another number for a file in a snapshot.
  Result<void> open_mount() {
    std::error_code error;
    const std::filesystem::path file = std::filesystem::canonical(from_, error);
    ETCFS_TRY(const MountedDirectory directory, resolve_directory(file.parent_path()));
    NodeHandle handle;
    int mount_id = 0;
    if (::name_to_handle_at(input_.get(), "", handle.get(), &mount_id, AT_EMPTY_PATH) != 0)
      return read_failure();
    ino_ = Ino{handle.node()};
    client_.emplace(directory.mountpoint);
    return {};
  }

  // The block at this offset as the device has it. Empty if the device cannot read it.
  Result<std::string_view> read_unverified(std::uint64_t at) {
    if (at < raw_at_ || at >= raw_at_ + raw_.size()) {
      meta::ControlReply reply =
          client_->call({.operation = meta::ControlOperation::kReadUnverified,
                         .part = {ino_, at >> kBlockShift}});
      if (reply.error != 0 && reply.error != EIO && reply.error != ENOENT)
        return invalid("cannot read unverified blocks: " + reply.message);
      raw_ = std::move(reply.data);
      raw_at_ = at;
    }
    return std::string_view(raw_).substr(at - raw_at_, kBlockBytes);
  }

  Result<void> copy() {
    ETCFS_CHECK(open_files());
    for (off_t at = 0; at < size_;) {
      const off_t data = ::lseek(input_.get(), at, SEEK_DATA);
      if (data < 0 && errno == ENXIO) break;
      const off_t hole = data < 0 ? data : ::lseek(input_.get(), data, SEEK_HOLE);
      if (hole < 0) return read_failure();
      ETCFS_CHECK(output_.file().skip(data - at));
      for (at = data; at < std::min(hole, size_);) {
        ETCFS_TRY(const off_t copied, copy_some(at, std::min(hole, size_) - at));
        at += copied;
        progress_.show("copying (MiB)", at / kMiB, size_ / kMiB);
      }
    }
    if (::ftruncate(output_.file().fd(), size_) != 0)
      return system_failure("cannot write to " + in_quotes(to_));
    return output_.commit();
  }

  // The page cache comes first, because it may still have what the device has lost. A direct read
  // then finds the good blocks of a page that is larger than a block.
  Result<off_t> copy_some(off_t at, off_t most) {
    ssize_t got = ::pread(input_.get(), buffer_.data(), std::min<off_t>(most, kMiB), at);
    if (got < 0 && errno == EIO && direct_.get() >= 0)
      got = std::min<off_t>(most, ::pread(direct_.get(), buffer_.data(), kBlockBytes, at));
    if (got == 0) return invalid(in_quotes(from_) + " has been truncated meanwhile");
    if (got > 0) {
      ETCFS_CHECK(output_.file().write(
          {reinterpret_cast<const char*>(buffer_.data()), static_cast<std::size_t>(got)}));
      return got;
    }
    // If the whole mount or descriptor has failed, a seek fails too.
    if (errno != EIO || ::lseek(input_.get(), at, SEEK_DATA) < 0) return read_failure();
    const auto lost = std::min<std::uint64_t>(most, kBlockBytes);
    const auto offset = static_cast<std::uint64_t>(at);
    damaged_.add({offset, lost});
    ETCFS_TRY(const std::string_view raw, client_ ? read_unverified(offset) : std::string_view());
    if (!raw.empty()) {
      unverified_.add({offset, lost});
      ETCFS_CHECK(output_.file().write(raw.substr(0, lost)));
      return static_cast<off_t>(lost);
    }
    ETCFS_CHECK(output_.file().skip(lost));
    return static_cast<off_t>(lost);
  }

  Err read_failure() const { return system_failure("cannot read " + in_quotes(from_)); }

  void report(std::ostream& out) const {
    const std::uint64_t lost = damaged_.count(block::BlockSet::kAll);
    const std::uint64_t unverified = unverified_.count(block::BlockSet::kAll);
    Json json;
    json.begin_object()
        .field("size", static_cast<std::uint64_t>(size_))
        .field("damaged_bytes", lost)
        .field("unverified_bytes", unverified)
        .begin_array("damaged");
    Table table({"OFFSET", "LENGTH"});
    for (const auto& [offset, length] : damaged_.inside(block::BlockSet::kAll)) {
      json.begin_object().field("offset", offset).field("length", length).end();
      table.row({std::to_string(offset), std::to_string(length)});
    }
    if (common_.json)
      out << json.end().end().text();
    else if (lost == 0)
      out << fmt::format("copied all {} bytes to {}\n", size_, in_quotes(to_));
    else if (client_)
      out << fmt::format(
          "{} of {} bytes are damaged. In {}, {} of them are unverified data from the device, and "
          "{} are zeros:\n{}",
          lost, size_, in_quotes(to_), unverified, lost - unverified, table.text());
    else
      out << fmt::format("{} of {} bytes cannot be read, and are zeros in {}:\n{}", lost, size_,
                         in_quotes(to_), table.text());
  }

  const Common& common_;
  const bool wants_unverified_;
  const std::string from_, to_;
  Progress progress_;
  block::Fd input_, direct_;
  dump::Output output_;
  off_t size_ = 0;
  block::Buffer buffer_ = block::Buffer::scratch(kMiB);
  block::BlockSet damaged_, unverified_;  // in bytes; the first includes the second
  std::optional<volume::Client> client_;  // only with --unverified
  Ino ino_;
  std::string raw_;  // the last unverified blocks
  std::uint64_t raw_at_ = 0;
};

}  // namespace

Verb salvage_verb() {
  const auto unverified = std::make_shared<bool>(false);
  return {
      .name = "salvage",
      .help = "Copy the readable parts of a damaged file, and list the others",
      .options = {flag_option("--unverified", *unverified,
                              "Copy blocks that fail their checksum as they are (needs root)")},
      .positionals = {{"FILE", "A file on a mount, or in a snapshot"},
                      {"OUTPUT", "The copy, which must not exist yet"}},
      .exit_help = "Exit status: 0 all was copied, 1 parts are missing, 2 usage error, 3 failure.",
      .failed_status = kSalvageFailed,
      .run_without_etcd = [unverified](const Common& common, std::ostream& out, std::ostream& err) {
        return Salvage(common, *unverified, err).run(out, err);
      }};
}

}  // namespace etcfs::ctl
