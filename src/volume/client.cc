#include "volume/client.h"

#include <fcntl.h>
#include <sys/ioctl.h>
#include <sys/xattr.h>

#include <cerrno>
#include <system_error>

#include "base/text.h"
#include "volume/control_ioctl.h"

namespace etcfs::volume {

// The proof changes when the daemon restarts.
int with_authority(const std::string& path,
                   const std::function<int(std::string_view proof)>& send) {
  for (std::string proof;;) {
    const int error = send(proof);
    if (error != EPERM) return error;
    std::string current(kProofBytes, '\0');
    const ssize_t size = ::getxattr(path.c_str(), kProofAttribute, current.data(), current.size());
    if (size != std::ssize(current) || current == proof) return EPERM;
    proof = std::move(current);
  }
}

meta::ControlReply Client::failure(int error) const {
  const std::string where = in_quotes(mountpoint_);
  switch (error) {
    case ENOTTY:
    case ENOSYS:
      return {EOPNOTSUPP, where + " is not the root of a mount of EtcFS 0.2 or later"};
    case EPERM:
      return {error, kNoAuthority};
    case ENODATA:
      return {ECONNRESET, "the daemon of " + where +
                              " restarted or was fenced, and the request may or may not be done"};
    default:
      return {error, where + ": " + std::generic_category().message(error)};
  }
}

meta::ControlReply Client::call(const meta::ControlRequest& request,
                                const OnProgress& on_progress) {
  SubmitArgument submit;
  const std::string encoded = meta::encode(request);
  if (encoded.size() > submit.bytes.size()) return {ENAMETOOLONG, "the name or label is too long"};
  submit.length = static_cast<std::uint32_t>(encoded.copy(submit.bytes.data(), encoded.size()));
  if (root_.get() < 0)
    root_ = block::Fd(::open(mountpoint_.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  if (root_.get() < 0) return failure(errno);
  const int error = with_authority(mountpoint_, [&](std::string_view proof) {
    proof.copy(submit.proof.data(), submit.proof.size());
    return ::ioctl(root_.get(), kSubmitIoctl, &submit) == 0 ? 0 : errno;
  });
  if (error != 0) return failure(error);

  std::string bytes;
  for (PollArgument poll; poll.state != PollArgument::kEndOfReply;) {
    if (::ioctl(root_.get(), kPollIoctl, &poll) != 0) return failure(errno);
    const std::string_view part(poll.bytes.data(),
                                std::min<std::size_t>(poll.length, poll.bytes.size()));
    if (poll.state != PollArgument::kRunning)
      bytes += part;
    else if (on_progress)
      on_progress(part, poll.done, poll.total);
  }
  Result<meta::ControlReply> reply = meta::decode_control_reply(bytes);
  return reply ? std::move(*reply) : failure(EPROTO);
}

}  // namespace etcfs::volume
