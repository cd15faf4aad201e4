#include "meta/etcd/credentials.h"

#include <sys/stat.h>

#include "input/small_file.h"

namespace etcfs::meta::etcd {
namespace {

// Reading a pipe or a terminal again would block.
bool can_read_again(const std::string& path) {
  struct stat status {};
  return ::stat(path.c_str(), &status) == 0 && S_ISREG(status.st_mode);
}

}  // namespace

Result<Credentials> Credentials::load(const EtcdOptions& options) {
  Credentials out;
  out.tls_ = {{options.ca_file}, {options.cert_file}, {options.key_file}};
  for (const auto& [option, file] :
       {std::pair{"--ca ", &out.tls_.ca}, {"--cert ", &out.tls_.cert}, {"--key ", &out.tls_.key}}) {
    if (file->path.empty()) continue;
    const auto text = input::read_small_file(file->path);
    if (!text) return invalid(option + text.message());
    if (text->empty()) return invalid(option + file->path + ": the file is empty");
    file->text = *text;
  }
  out.passwords_ = {options.password};
  out.password_file_ = options.password_file;
  if (options.password_file.empty()) return out;
  const auto passwords = input::read_passwords(options.password_file);
  if (!passwords) return invalid("--password-file " + passwords.message());
  out.passwords_ = *passwords;
  return out;
}

bool Credentials::has_tls_files() const {
  return !tls_.ca.path.empty() || !tls_.cert.path.empty() || !tls_.key.path.empty();
}

bool Credentials::reload_tls_files() {
  bool changed = false;
  for (PemFile* file : {&tls_.ca, &tls_.cert, &tls_.key}) {
    if (!can_read_again(file->path)) continue;
    const auto text = input::read_small_file(file->path);
    if (!text || text->empty() || *text == file->text) continue;
    file->text = *text;
    changed = true;
  }
  if (changed) ++tls_version_;
  return changed;
}

bool Credentials::try_next_password() {
  if (++current_ < passwords_.size()) return true;
  current_ = 0;
  if (!can_read_again(password_file_)) return false;
  const auto passwords = input::read_passwords(password_file_);
  if (!passwords || *passwords == passwords_) return false;
  passwords_ = *passwords;
  return true;
}

}  // namespace etcfs::meta::etcd
