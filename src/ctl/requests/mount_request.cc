#include "ctl/requests/mount_request.h"

#include <array>
#include <cerrno>
#include <cstring>

#include "ctl/progress/waiting.h"
#include "volume/client.h"
#include "volume/control_ioctl.h"

namespace etcfs::ctl {
namespace {

// The attribute's name with the proof of the caller's privilege, if there is one.
std::string with_proof(const char* name, std::string_view proof) {
  return proof.empty() ? name : name + (volume::kProofSeparator + std::string(proof));
}

}  // namespace

int get_request(const std::string& path, const char* name, std::string& reply) {
  const Waiting waiting(reply_from_mount(path));
  return volume::with_authority(path, [&](std::string_view proof) {
    std::array<char, 128> text{};
    const std::string full = with_proof(name, proof);
    if (::getxattr(path.c_str(), full.c_str(), text.data(), text.size() - 1) < 0) return errno;
    reply = text.data();
    return 0;
  });
}

int set_request(const std::string& path, const char* name, std::string_view value,
                decltype(::setxattr) set) {
  const Waiting waiting(reply_from_mount(path));
  return volume::with_authority(path, [&](std::string_view proof) {
    const std::string full = with_proof(name, proof);
    return set(path.c_str(), full.c_str(), value.data(), value.size(), 0) == 0 ? 0 : errno;
  });
}

const char* request_error(int error) {
  return error == EPERM ? volume::kNoAuthority : std::strerror(error);
}

}  // namespace etcfs::ctl
