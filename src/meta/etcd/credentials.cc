#include "meta/etcd/credentials.h"

#include <sys/stat.h>

#include "input/small_file.h"
#include "rt/worker.h"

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

void Credentials::start_tls_reload() {
  if (next_tls_.valid() || !has_tls_files()) return;
  next_tls_ = rt::Worker().submit([files = tls_]() mutable {
    for (PemFile* file : {&files.ca, &files.cert, &files.key}) {
      if (!can_read_again(file->path)) continue;
      const auto text = input::read_small_file(file->path);
      if (text && !text->empty()) file->text = *text;
    }
    return files;
  });
}

bool Credentials::finish_tls_reload() {
  if (!next_tls_.valid() || !rt::is_ready(next_tls_)) return false;
  const TlsFiles old = std::exchange(tls_, std::exchange(next_tls_, {}).get());
  const bool changed = old.ca.text != tls_.ca.text || old.cert.text != tls_.cert.text ||
                       old.key.text != tls_.key.text;
  if (changed) ++tls_version_;
  return changed;
}

bool Credentials::try_next_password() {
  if (++current_ < passwords_.size()) return true;
  current_ = 0;
  if (!next_passwords_.valid())
    next_passwords_ = rt::Worker().submit([path = password_file_, old = passwords_] {
      return can_read_again(path) ? input::read_passwords(path).value_or(old) : old;
    });
  if (!rt::await(next_passwords_, rt::now() + 1s)) return false;
  const auto old = std::exchange(passwords_, std::exchange(next_passwords_, {}).get());
  return old != passwords_;
}

}  // namespace etcfs::meta::etcd
