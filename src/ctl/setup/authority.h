// Authority: the certificate authority of a cluster. Its file holds its certificate and its key.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "ctl/setup/messages.h"

namespace etcfs::ctl::setup {

inline constexpr std::string_view kMemberCommonName = "etcd";

// The methods need a runtime for its clock.
class Authority {
 public:
  static Result<Authority> generate();
  static Result<Authority> load(const std::string& path);
  // The one in the file, or a new one that save() will write there.
  static Result<Authority> load_or_generate(const std::string& path);
  Result<void> save(const std::string& path) const;  // keeps a file that has this authority

  const std::string& certificate() const { return certificate_; }
  Result<Credentials> issue(const Host& host, std::uint64_t days) const;  // with new keys

 private:
  std::string certificate_, key_;
};

// A CRL in PEM that names every member certificate of these hosts. etcd reads it for each new
// connection, and does not check who has signed it.
Result<std::string> revocation_list(const std::vector<std::string>& host_ids);

Result<std::int64_t> expiry_of(const std::string& certificate);  // Unix time

}  // namespace etcfs::ctl::setup
