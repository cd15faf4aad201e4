#include "ctl/doctor/server_checks.h"

#include <fmt/format.h>
#include <fmt/ranges.h>
#include <sys/wait.h>

#include <algorithm>
#include <array>
#include <cstdio>
#include <filesystem>
#include <fstream>
#include <sstream>

#include "base/text.h"
#include "input/values.h"

namespace etcfs::ctl::doctor {
namespace {

using Section = std::map<std::string, std::string>;  // with keys in lower case

std::string contents_of(const std::string& path) {
  std::ostringstream text;
  text << std::ifstream(path).rdbuf();
  return text.str();
}

std::optional<std::string> samba_settings() {
  constexpr int kNotInstalled = 127;
  std::string text;
  FILE* const output = ::popen("timeout 10 testparm -s 2>/dev/null", "re");  // NOLINT(cert-env33-c)
  if (!output) return std::nullopt;
  std::array<char, 4096> piece{};
  while (const std::size_t bytes = std::fread(piece.data(), 1, piece.size(), output))
    text.append(piece.data(), bytes);
  const int status = ::pclose(output);
  if (status != 0 && WEXITSTATUS(status) != kNotInstalled) return std::nullopt;
  return text;
}

std::vector<std::string> pieces_of(const std::string& text, std::string_view separators) {
  std::vector<std::string> pieces;
  for (std::size_t at = 0; at < text.size();) {
    const std::size_t end = std::min(text.find_first_of(separators, at), text.size());
    if (const auto piece = trimmed(std::string_view(text).substr(at, end - at)); !piece.empty())
      pieces.emplace_back(piece);
    at = end + 1;
  }
  return pieces;
}

// Splits "Key = value", and removes the quotes of the value.
std::pair<std::string, std::string> assignment(std::string_view line) {
  const std::size_t equals = line.find('=');
  if (equals == line.npos) return {};
  std::string value(trimmed(line.substr(equals + 1)));
  std::erase(value, '"');
  return {lower_case(trimmed(line.substr(0, equals))), value};
}

std::string with_included_files(const std::filesystem::path& file, int depth = 0) {
  constexpr std::string_view kInclude = "%include";
  constexpr int kMaxDepth = 8;
  std::string text = contents_of(file);
  for (std::string line : pieces_of(text, "\n")) {
    std::erase(line, '"');
    if (line.starts_with(kInclude) && depth < kMaxDepth)
      text += '\n' + with_included_files(file.parent_path() / trimmed(line.substr(kInclude.size())),
                                         depth + 1);
  }
  return text;
}

// Follows links only until the path has reached the mount, which may not answer.
bool is_on(const ServedMount& mount, const std::string& path) {
  std::filesystem::path resolved;
  for (const std::filesystem::path& part : std::filesystem::path(path)) {
    resolved = (resolved / part).lexically_normal();
    std::error_code error;
    if (resolved != mount.mountpoint)
      if (auto target = std::filesystem::canonical(resolved, error); !error) resolved = target;
    if ((resolved.string() + '/').starts_with(mount.mountpoint + '/')) return true;
  }
  return false;
}

// An SMB share also shows the mounts below its directory.
bool contains_mount(const ServedMount& mount, const std::string& path) {
  return !path.empty() && mount.mountpoint.starts_with(path.ends_with('/') ? path : path + '/');
}

// Both NFS functions return whether the server exports a part of the mount.
bool check_kernel_nfs(const ServerSettings& servers, const ServedMount& mount, Checks& checks) {
  bool exported = false, needs_uuid = false;
  for (std::string line : pieces_of(servers.kernel_exports, "\n")) {
    for (std::size_t at; (at = line.find("\\040")) != line.npos;) line.replace(at, 4, " ");
    if (!is_on(mount, line.substr(0, line.find('\t')))) continue;
    exported = true;
    needs_uuid = needs_uuid || line.find("fsid=") == line.npos;
  }
  if (!exported) return false;
  const bool portable = mount.has_uuid || !needs_uuid;
  checks.push_back(verdict("nfs-handles", portable, Level::kWarning,
                           portable ? "they do not depend on this node"
                                    : "the mount has no UUID, and an export has no fsid",
                           "Add fsid=NUMBER to each export, with the same number on all nodes."));
  checks.push_back(verdict("nfs-delegations", !servers.leases, Level::kError,
                           servers.leases ? "on, and other nodes do not recall them" : "off",
                           "Set the sysctl fs.leases-enable=0, and restart the NFS server."));
  return true;
}

// The top-level blocks by their name in lower case, each with the settings of its nested blocks.
std::multimap<std::string, Section> ganesha_blocks(const std::string& text) {
  std::multimap<std::string, Section> blocks;
  auto block = blocks.end();
  std::string statement;
  int depth = 0;
  for (const std::string& line : pieces_of(text, "\n")) {
    if (line.starts_with('%')) continue;  // such as %include
    for (const char c : line.substr(0, line.find('#')) + ' ') {
      if (c != '{' && c != '}' && c != ';') {
        statement += c;
        continue;
      }
      if (c == '{' && depth++ == 0)
        block = blocks.emplace(lower_case(trimmed(statement)), Section());
      if (c == '}') depth = std::max(0, depth - 1);
      if (c == ';' && depth > 0) block->second.insert(assignment(statement));
      statement.clear();
    }
  }
  return blocks;
}

bool check_ganesha(const ServerSettings& servers, const ServedMount& mount, Checks& checks) {
  auto blocks = ganesha_blocks(servers.ganesha);
  bool exported = false, uncached = true, lists_afresh = false, delegates = false;
  const auto defaults = blocks.find("export_defaults");
  for (auto [name, settings] : blocks) {
    delegates =
        delegates || (name == "nfsv4" && input::parse_switch(settings["delegations"]) == true);
    lists_afresh = lists_afresh || (name == "mdcache" && settings["dir_chunk"] == "0");
    if (name != "export" || !is_on(mount, settings["path"])) continue;
    if (defaults != blocks.end()) settings.insert(defaults->second.begin(), defaults->second.end());
    exported = true;
    uncached = uncached && settings["attr_expiration_time"] == "0";
  }
  if (!exported) return false;
  const bool off = uncached && lists_afresh && !delegates;
  checks.push_back(verdict("ganesha-handles", mount.has_uuid, Level::kWarning,
                           mount.has_uuid
                               ? "they do not depend on this node"
                               : "the mount has no UUID, so they are stale on other nodes",
                           "Unmount, and mount again with this release and without nofuseblk."));
  checks.push_back(verdict("ganesha-caches", off, Level::kError,
                           off ? "off" : "they hide the changes of other nodes",
                           "Set Attr_Expiration_Time = 0 in each export and Dir_Chunk = 0 in "
                           "MDCACHE, and turn Delegations off."));
  return true;
}

// The shares of a clustered server on the mount, each with the global settings that it inherits.
std::map<std::string, Section> clustered_shares(const std::string& text, const ServedMount& mount) {
  std::map<std::string, Section> sections;
  std::string name;
  for (const std::string& line : pieces_of(text, "\n")) {
    if (line.starts_with('[') && line.ends_with(']'))
      name = line;
    else
      sections[name].insert(assignment(line));
  }
  Section global = sections["[global]"];
  if (input::parse_switch(global["clustering"]) != true) return {};
  for (auto& [share, settings] : sections) settings.insert(global.begin(), global.end());
  std::erase_if(sections, [&](const auto& item) {
    const auto path = item.second.find("path");
    return path == item.second.end() ||
           !(is_on(mount, path->second) || contains_mount(mount, path->second));
  });
  return sections;
}

bool check_samba(const ServerSettings& servers, const ServedMount& mount, Checks& checks) {
  if (!servers.samba)
    checks.push_back(
        {"samba", Level::kSkipped, "testparm has failed", "Run it, and correct smb.conf."});
  auto shares = clustered_shares(servers.samba.value_or(""), mount);
  if (shares.empty()) return false;
  std::vector<std::string> unsafe, differing;
  for (auto& [name, settings] : shares) {
    const std::string algorithm = settings.emplace("fileid:algorithm", "fsname").first->second;
    if (std::ranges::count(pieces_of(settings["vfs objects"], " ,\t"), "fileid") == 0 ||
        algorithm != "fsname")
      unsafe.push_back(escape_controls(name));
  }
  checks.push_back(
      verdict("samba-file-ids", unsafe.empty(), Level::kError,
              unsafe.empty() ? "they follow the mount's source"
                             : fmt::format("other nodes ignore the locks and open files of {}",
                                           fmt::join(unsafe, ", ")),
              "Add fileid to 'vfs objects' of each share, and set 'fileid:algorithm = fsname'."));
  for (const auto& [node, source] : mount.sources)
    if (source != mount.source) differing.push_back(node + " has " + in_quotes(source));
  checks.push_back(verdict(
      "samba-source", differing.empty(), Level::kError,
      fmt::format("{}{}{}", in_quotes(mount.source), differing.empty() ? "" : ", but ",
                  fmt::join(differing, ", ")),
      "Mount with the same source, or the same option fsname, on all nodes that run Samba."));
  return true;
}

void check_updatedb(const std::string& settings, const ServedMount& mount, Checks& checks) {
  if (settings.empty()) return;
  bool skipped = false;
  for (const std::string& line : pieces_of(settings, "\n")) {
    const auto [name, words] = assignment(line);
    for (const std::string& word : pieces_of(words, " \t"))
      skipped = skipped || (name == "prunefs" && lower_case(word) == mount.type) ||
                (name == "prunepaths" && (word == mount.mountpoint || contains_mount(mount, word)));
  }
  checks.push_back(verdict("updatedb", skipped, Level::kWarning,
                           skipped ? "it skips the mount" : "it walks the whole filesystem daily",
                           "Add fuse.etcfs and fuseblk.etcfs to PRUNEFS in /etc/updatedb.conf."));
}

}  // namespace

ServerSettings read_server_settings() {
  return {.kernel_exports = contents_of("/var/lib/nfs/etab"),
          .ganesha = with_included_files("/etc/ganesha/ganesha.conf"),
          .samba = samba_settings(),
          .leases = contents_of("/proc/sys/fs/leases-enable").starts_with('1'),
          .updatedb = contents_of("/etc/updatedb.conf")};
}

// The loop device of release 0.2 is empty.
ServedMount describe_mount(const input::Mount& mount, const Common& common) {
  const std::string sectors = contents_of("/sys/dev/block/" + mount.device + "/size");
  return {.mountpoint = mount.mountpoint,
          .source = mount.source,
          .type = mount.type,
          .has_uuid = !sectors.empty() && !sectors.starts_with('0'),
          .rejoins = input::parse_switch(common.setting("rejoin")).value_or(true),
          .syncs_names = mount.sync || input::parse_switch(common.setting("dirsync")) == true};
}

void check_servers(const ServerSettings& servers, const ServedMount& mount, Checks& checks) {
  check_updatedb(servers.updatedb, mount, checks);
  bool served = false;
  for (const auto check : {check_kernel_nfs, check_ganesha, check_samba})
    served = check(servers, mount, checks) || served;
  if (!served) return;
  checks.push_back(
      verdict("server-dirsync", mount.syncs_names, Level::kWarning,
              mount.syncs_names ? "on" : "a failover can lose acknowledged changes of names",
              "Mount with dirsync."));
  checks.push_back(verdict("server-fencing", !mount.rejoins, Level::kWarning,
                           mount.rejoins
                               ? "after a fence, this node would execute its clients' old requests"
                               : "the mount fails after a fence",
                           "Mount with norejoin if clients can move to another node."));
}

}  // namespace etcfs::ctl::doctor
