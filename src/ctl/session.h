// What every command has: the common options, a connection to etcd inside a runtime of its own, and
// one way to fail: a plain line that says what to do, and an exit status.
#pragma once

#include <functional>
#include <map>
#include <ostream>
#include <string>
#include <vector>

#include "base/result.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"
#include "rt/rt.h"

namespace etcfs::ctl {

struct Common {
  std::vector<std::string> endpoints;
  std::string fs_name;
  std::string ca_file, cert_file, key_file;
  std::string user;           // NAME or NAME:PASSWORD
  std::string password_file;  // instead of a password on the command line
  double timeout_s = 10;      // for one answer of etcd
  bool json = false;
  std::string mountpoint;  // the path that selected the mount, if any
  std::vector<std::string> operands;
  Nanos ttl = 3s;  // raised to that of the mount or the configuration file
  std::map<std::string, std::string> settings;  // of the mount or the configuration file
  // The options as the user gave them beside a mount point, or with --config; each after a space.
  std::string given_options;

  // For advice: "etcfsctl WORDS", followed by the arguments that select this filesystem.
  std::string command(const std::string& words) const;
  // The same arguments and --device, for a command that runs while nothing is mounted.
  std::string offline_options(const std::string& device = {}) const;
  std::string setting(const std::string& name) const {
    const auto found = settings.find(name);
    return found == settings.end() ? std::string() : found->second;
  }
};

// Where a command runs: in a fiber.
struct Context {
  meta::Kv& kv;
  const meta::Keys& keys;
  const Common& common;
  std::ostream& out;
  std::ostream& err;
  const std::string* etcd_cause = nullptr;  // see EtcdOptions::explain
  Time deadline() const {
    return rt::now() +
           std::chrono::duration_cast<Nanos>(std::chrono::duration<double>(common.timeout_s));
  }
  // Prints "etcfsctl: <line>" and returns `status`.
  int fail(std::string_view line, int status = 1) const;
  // The same for an error of etcd's: what failed, and what to do.
  int fail_etcd(Reason reason, int status = 1) const;
  // There is no filesystem of that name: says so, and which there are.
  int fail_absent(int status = 1) const;
  // Returns 0 if the filesystem exists, and fails otherwise.
  int require_filesystem() const;
  // Whether the user replies to the question with `expected`.
  bool confirm(std::string_view question, std::string_view expected) const;
};

// The same outside a session.
bool ask_user(std::string_view question, std::string_view expected, std::ostream& out,
              std::ostream& err);

inline constexpr int kFailed = 1, kUsage = 2;

// Connects and runs the command in a fiber; its exit status. `failed`: the status when there is no
// connection to be had at all.
int run_session(const Common& common, std::ostream& out, std::ostream& err,
                const std::function<int(const Context&)>& command, int failed = kFailed);

// Runs `body` in a fiber, so that it has a clock, and returns its exit status.
int in_runtime(const std::function<int()>& body);

// Names of all filesystems in this etcd. Blocks.
Result<std::vector<std::string>> list_filesystems(meta::Kv& kv, Time deadline);

}  // namespace etcfs::ctl
