// The TLS files and the password of a connection to etcd, read from where EtcdOptions says.
#pragma once

#include <future>
#include <string>
#include <vector>

#include "base/result.h"
#include "meta/etcd/etcd_kv.h"
#include "meta/etcd/tls_diagnosis.h"

namespace etcfs::meta::etcd {

class Credentials {
 public:
  static Result<Credentials> load(const EtcdOptions& options);

  const TlsFiles& tls_files() const { return tls_; }
  bool has_tls_files() const;
  // A thread reads the TLS files again, unless one still does. A file that is missing or empty
  // keeps its old contents.
  void start_tls_reload();
  bool finish_tls_reload();  // true if the thread is done and has found a change
  unsigned tls_version() const { return tls_version_; }  // counts the changes

  const std::string& password() const { return passwords_[current_]; }
  // Call after etcd has rejected password(). Moves on to another reading of the password file, or
  // to its new contents if it has changed. Returns false, and starts over, when all were tried.
  // Blocks for up to a second.
  bool try_next_password();

 private:
  TlsFiles tls_;
  unsigned tls_version_ = 0;
  std::string password_file_;
  std::vector<std::string> passwords_{""};
  std::size_t current_ = 0;
  std::shared_future<TlsFiles> next_tls_;
  std::shared_future<std::vector<std::string>> next_passwords_;
};

}  // namespace etcfs::meta::etcd
