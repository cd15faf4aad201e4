// The ioctls behind lsattr(1) and chattr(1), and those that manage volumes. Linux has two encodings
// of the same inode flags.
#include <linux/fs.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <cstring>

#include "fuse/authority.h"
#include "fuse/ops.h"
#include "fuse/request.h"

namespace etcfs::fuse {
namespace {

struct FlagPair {
  std::uint32_t flag, xflag;
};
constexpr std::array kFlagPairs{
    FlagPair{FS_IMMUTABLE_FL, FS_XFLAG_IMMUTABLE}, FlagPair{FS_APPEND_FL, FS_XFLAG_APPEND},
    FlagPair{FS_NODUMP_FL, FS_XFLAG_NODUMP}, FlagPair{FS_NOATIME_FL, FS_XFLAG_NOATIME}};

fsxattr to_fsxattr(std::uint32_t flags) {
  fsxattr attributes{};
  for (const FlagPair pair : kFlagPairs)
    if (flags & pair.flag) attributes.fsx_xflags |= pair.xflag;
  return attributes;
}

Result<std::uint32_t> to_flags(const fsxattr& attributes) {
  std::uint32_t flags = 0;
  for (const FlagPair pair : kFlagPairs)
    if (attributes.fsx_xflags & pair.xflag) flags |= pair.flag;
  if (to_fsxattr(flags).fsx_xflags != attributes.fsx_xflags || attributes.fsx_projid != 0 ||
      attributes.fsx_extsize != 0 || attributes.fsx_cowextsize != 0)
    return Reason::kNotSupported;
  return flags;
}

template <class T>
T argument(const void* input, std::size_t size) {
  T value{};
  if (size > 0) std::memcpy(static_cast<void*>(&value), input, std::min(size, sizeof value));
  return value;
}

template <class T>
void reply_with(Request& req, const T& value) {
  const struct {
    fuse_ioctl_out header;
    T value;
  } out{{}, value};
  req.payload(out);
}

void set_flags(Request& req, const Result<std::uint32_t>& flags) {
  if (!flags) return req.error(flags.error());
  const Result<void> done = req.fs().set_flags(req.caller(), req.ino(), *flags);
  if (!done) return req.error(done.error());
  req.payload(fuse_ioctl_out{});
}

// A container that has only a subdirectory mounted cannot reach the root. A poll needs no
// privilege, because it concerns only a request that was admitted on the same descriptor.
void control(Request& req, unsigned command, fs::Handle session, const void* input,
             std::size_t size) {
  if (req.ino() != kRootIno) return req.error(ENOTTY);
  if (command == volume::kPollIoctl) {
    volume::PollArgument out;
    const Result<void> polled = req.fs().poll_control(session, out);
    return polled ? reply_with(req, out) : req.error(polled.error());
  }
  const auto in = argument<volume::SubmitArgument>(input, size);
  if (in.length > in.bytes.size()) return req.error(EINVAL);
  if (!may_control(req.caller(), {in.proof.data(), in.proof.size()})) return req.error(EPERM);
  req.options().before_control();
  const Result<void> done = req.fs().submit_control(session, {in.bytes.data(), in.length});
  if (!done) return req.error(done.error());
  req.payload(fuse_ioctl_out{});
}

void ioctl(Request& req) {
  const auto& in = req.arg<fuse_ioctl_in>();
  const unsigned command = in.cmd;
  const void* const input = req.after(sizeof in);
  const std::size_t size = in.in_size;
  if (command == volume::kSubmitIoctl || command == volume::kPollIoctl)
    return control(req, command, in.fh, input, size);
  if (command == FS_IOC_SETFLAGS) return set_flags(req, argument<std::uint32_t>(input, size));
  if (command == FS_IOC_FSSETXATTR) return set_flags(req, to_flags(argument<fsxattr>(input, size)));
  if (command != FS_IOC_GETFLAGS && command != FS_IOC_FSGETXATTR) return req.error(ENOTTY);
  const Result<std::uint32_t> flags = req.fs().flags(req.ino());
  if (!flags) return req.error(flags.error());
  if (command == FS_IOC_GETFLAGS) return reply_with(req, *flags);
  reply_with(req, to_fsxattr(*flags));
}

}  // namespace

void add_ioctl_ops(Handlers& ops) { ops[FUSE_IOCTL] = ioctl; }

}  // namespace etcfs::fuse
