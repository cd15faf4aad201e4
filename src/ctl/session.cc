#include "ctl/session.h"

#include <spdlog/fmt/fmt.h>
#include <unistd.h>

#include <filesystem>
#include <iostream>

#include "base/log.h"
#include "base/text.h"
#include "ctl/backup/restore.h"
#include "ctl/mkfs_etcd.h"
#include "ctl/process/process.h"
#include "input/advice.h"
#include "input/endpoint.h"
#include "ctl/pacing/tool_kv.h"
#include "meta/etcd/etcd_kv.h"

namespace etcfs::ctl {
namespace {

std::string join(const std::vector<std::string>& list, std::string_view separator) {
  std::string out;
  for (const std::string& item : list) {
    if (!out.empty()) out += separator;
    out += item;
  }
  return out;
}

// The line for an error of etcd's: what it is, and what to do about it.
std::string explain(Reason reason, const Common& common) {
  const std::string where = join(common.endpoints, ",");
  switch (reason) {
    case Reason::kTimeout:
    case Reason::kUnavailable:
      return fmt::format(
          "no answer from etcd at {} within {} s: check that it runs, and --etcd and the TLS "
          "options",
          where, common.timeout_s);
    case Reason::kAccess:
      return fmt::format("etcd at {}: {}", where, input::access_denied_text(common));
    case Reason::kMetadataFull:
      return fmt::format(
          "etcd at {} is out of space: raise its quota, or after a NOSPACE alarm run {}", where,
          common.command("rescue"));
    case Reason::kCorrupt:
      return fmt::format("{}: {}; '{}' tells which", common.fs_name, reason_text(reason),
                         common.command("check"));
    default:
      return fmt::format("etcd at {}: {}", where, reason_text(reason));
  }
}

Result<meta::EtcdOptions> etcd_options(const Common& common) {
  meta::EtcdOptions options;
  ETCFS_TRY(options.endpoints, input::parse_endpoints(join(common.endpoints, ",")));
  options.ca_file = common.ca_file;
  options.cert_file = common.cert_file;
  options.key_file = common.key_file;
  for (const std::string* path : {&common.ca_file, &common.cert_file, &common.key_file})
    if (!path->empty() && ::access(path->c_str(), R_OK) != 0)
      return invalid(fmt::format("cannot read {}: check the path and its permissions", *path));
  const std::size_t colon = common.user.find(':');
  options.user = common.user.substr(0, colon);
  if (colon != std::string::npos) options.password = common.user.substr(colon + 1);
  options.password_file = common.password_file;
  return options;
}

}  // namespace

std::string Common::command(const std::string& words) const {
  std::string text = "etcfsctl " + words;
  if (settings.empty()) return text + input::connection_options(*this);
  std::error_code ignored;
  if (!mountpoint.empty())
    text += " " + input::shell_word(std::filesystem::absolute(mountpoint, ignored).string());
  return text + given_options;
}

std::string Common::offline_options(const std::string& device) const {
  const std::string path = device.empty() ? setting("device") : device;
  const bool from_file = !settings.empty() && mountpoint.empty();
  return "--device " + input::shell_word(path.empty() ? "DEVICE" : path) +
         (from_file ? given_options : input::connection_options(*this));
}

int Context::fail(std::string_view line, int status) const {
  err << "etcfsctl: " << escape_controls(line) << '\n';
  return status;
}
int Context::fail_etcd(Reason reason, int status) const {
  if (etcd_cause && !etcd_cause->empty())
    return fail(fmt::format("etcd at {}: {}", join(common.endpoints, ","), *etcd_cause), status);
  return fail(explain(reason, common), status);
}
int Context::fail_absent(int status) const {
  const Result<bool> unfinished = backup::unfinished_restore(kv, keys, deadline());
  if (!unfinished) return fail_etcd(unfinished.error(), status);
  if (*unfinished) return fail(backup::kUnfinishedRestore, status);
  const std::string inodes = keys.all("i");
  const auto left = kv.range({inodes, meta::prefix_end(inodes), 1}, Revision{}, deadline());
  if (!left) return fail_etcd(left.error(), status);
  if (!left->kvs.empty())
    return fail("the key " + keys.super() + " is missing; run etcfsctl fsck --repair " +
                    common.offline_options(),
                status);
  auto names = list_filesystems(kv, deadline());
  if (!names && names.error() != Reason::kAccess) return fail_etcd(names.error(), status);
  std::string others = "this user may not list the others";
  if (names) others = names->empty() ? "nor any other" : "it has: " + join(*names, ", ");
  return fail(fmt::format("etcd at {} has no filesystem '{}' ({}): check --fs, or make it with "
                          "'etcfsctl mkfs' if it is new. If its etcd was lost, do not run mkfs: "
                          "recover it with 'etcfsctl restore'",
                          join(common.endpoints, ","), common.fs_name, others),
              status);
}

int Context::require_filesystem() const {
  const auto reply = kv.range({.key = keys.super()}, {}, deadline());
  if (!reply) return fail_etcd(reply.error());
  return reply->kvs.empty() ? fail_absent() : 0;
}

bool Context::confirm(std::string_view question, std::string_view expected) const {
  return ask_user(question, expected, common.json ? err : out, err);
}

bool ask_user(std::string_view question, std::string_view expected, std::ostream& out,
              std::ostream& err) {
  out << question << std::flush;
  std::string answer;
  if (std::getline(std::cin, answer)) return answer == expected;
  err << "\netcfsctl: standard input has ended; --yes skips the question\n";
  return false;
}

int run_session(const Common& common, std::ostream& out, std::ostream& err,
                const std::function<int(const Context&)>& command, int failed) {
  // What goes wrong is said in one line of our own.
  log::set_sink([](log::Level, const std::string&) {});
  auto options = etcd_options(common);
  if (!options) {
    err << "etcfsctl: " << escape_controls(options.message()) << '\n';
    return failed;
  }
  std::string why;
  options->explain = [&why](const std::string& cause) { why = cause; };
  Common checked = common;
  checked.endpoints = options->endpoints;
  int status = failed;
  require_resources_for_etcd();
  rt::Runtime runtime({.stack_bytes = 1024 * 1024});
  rt::Group group(runtime, "etcfsctl");
  group.spawn([&] {
    auto kv = meta::connect(*options);
    if (!kv) {
      err << "etcfsctl: " << escape_controls(why) << '\n';
    } else {
      const meta::Keys keys(common.fs_name);
      meta::Budget budget;
      ToolKv paced(**kv, budget, keys, etcd_care_options(common));
      status = command(Context{paced, keys, checked, out, err, &why});
    }
    runtime.stop();
  });
  runtime.run();
  return status;
}

int in_runtime(const std::function<int()>& body) {
  int status = kFailed;
  rt::Runtime runtime({.stack_bytes = 1024 * 1024});
  rt::Group group(runtime, "etcfsctl");
  group.spawn([&] {
    status = body();
    runtime.stop();
  });
  runtime.run();
  return status;
}

Result<std::vector<std::string>> list_filesystems(meta::Kv& kv, Time deadline) {
  constexpr std::string_view kRoot = "/etcfs/";
  std::vector<std::string> names;
  meta::RangeOp op;
  op.key = kRoot;
  op.end = meta::prefix_end(op.key);
  op.limit = 1;
  op.keys_only = true;
  for (;;) {  // one hop per filesystem, however many keys it has
    ETCFS_TRY(meta::RangeReply reply, kv.range(op, Revision{}, deadline));
    if (reply.kvs.empty()) return names;
    const std::string& key = reply.kvs[0].key;
    const std::size_t slash = key.find('/', kRoot.size());
    if (slash == std::string::npos) {  // not ours
      op.key = key + '\0';
      continue;
    }
    const std::string name = key.substr(kRoot.size(), slash - kRoot.size());
    if (meta::valid_fs_name(name)) {
      ETCFS_TRY(const bool exists,
                name_taken(kv, meta::Keys(name), deadline));  // epochs outlive it
      if (exists) names.push_back(name);
    }
    op.key = meta::prefix_end(std::string(kRoot) + name + "/");
  }
}

}  // namespace etcfs::ctl
