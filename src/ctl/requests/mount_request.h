// Sends a privileged request to the daemon of a mount on this machine, as an extended attribute.
#pragma once

#include <sys/xattr.h>

#include <string>
#include <string_view>

namespace etcfs::ctl {

// The attribute's name with the proof of the caller's privilege, if there is one.
std::string with_proof(const char* name, std::string_view proof);

// Returns 0 or an errno.
int set_request(const std::string& path, const char* name, std::string_view value,
                decltype(::setxattr) set = ::setxattr);

const char* request_error(int error);

}  // namespace etcfs::ctl
