// Sends a privileged request to the daemon of a mount on this machine, as an extended attribute.
#pragma once

#include <sys/xattr.h>

#include <string>
#include <string_view>

namespace etcfs::ctl {

// Both return 0 or an errno.
int get_request(const std::string& path, const char* name, std::string& reply);
int set_request(const std::string& path, const char* name, std::string_view value,
                decltype(::setxattr) set = ::setxattr);

const char* request_error(int error);

}  // namespace etcfs::ctl
