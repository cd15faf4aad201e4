#include "ctl/setup/description.h"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <utility>

#include "base/text.h"
#include "input/endpoint.h"
#include "input/values.h"
#include "meta/schema/keys.h"
#include "rt/rt.h"

namespace etcfs::ctl::setup {
namespace {

constexpr std::size_t kIdLength = 12, kNameInUser = 40;  // a common name has at most 64 bytes
constexpr auto kManagedOptions = std::to_array<std::string_view>(
    {"etcd", "fs", "device", "node", "mountpoint", "ca", "cert", "key", "username", "password-file",
     "members-file", "fence-agent", "foreground", "ro"});

bool is_id(std::string_view text) {
  return text.size() == kIdLength && text.find_first_not_of("0123456789abcdef") == text.npos;
}

bool is_printable(const std::string& text) { return escape_controls(text) == text; }

std::string url_of(const Host& host, int port) {
  return "https://" + input::Endpoint{host.address, static_cast<std::uint16_t>(port)}.authority();
}

}  // namespace

std::string Host::user() const {
  return fmt::format("{}{}-{}", kUserPrefix, name.substr(0, kNameInUser), id);
}

const Host* Description::find(const std::string& host_id) const {
  const auto found = std::ranges::find(hosts, host_id, &Host::id);
  return found == hosts.end() ? nullptr : &*found;
}

Host* Description::find(const std::string& host_id) {
  return const_cast<Host*>(std::as_const(*this).find(host_id));
}

const Host* Description::named(const std::string& name) const {
  const Host* found = nullptr;
  for (const Host& host : hosts)
    if (host.name == name && (!found || found->stage == Stage::kLeaving)) found = &host;
  return found;
}

std::vector<Host> Description::active() const {
  std::vector<Host> found = hosts;
  std::erase_if(found, [](const Host& host) { return host.stage != Stage::kActive; });
  return found;
}

std::vector<Host> Description::staying() const {
  std::vector<Host> found = hosts;
  std::erase_if(found, [](const Host& host) { return host.stage == Stage::kLeaving; });
  return found;
}

std::vector<Host> Description::disk_hosts() const {
  std::vector<Host> found = staying();
  std::erase_if(found, [](const Host& host) { return !host.disk; });
  return found;
}

std::string Description::backup_host() const {
  const std::vector<Host> candidates = disk_hosts();
  return candidates.empty() ? "" : candidates[0].name;
}

std::size_t Description::member_count() const {
  return static_cast<std::size_t>(std::ranges::count(staying(), true, &Host::member));
}

void Description::erase_hosts(const std::function<bool(const Host&)>& is_gone) {
  for (const Host& host : hosts)
    if (is_gone(host)) revoked.push_back(host.id);
  std::erase_if(hosts, is_gone);
}

std::vector<std::string> Description::barred() const {
  std::vector<std::string> ids = revoked;
  for (const Host& host : hosts)
    if (!host.member) ids.push_back(host.id);
  return ids;
}

std::string Description::client_url(const Host& host) const { return url_of(host, port); }
std::string Description::peer_url(const Host& host) const { return url_of(host, port + 1); }

std::vector<std::string> Description::endpoints() const {
  std::vector<std::string> urls;
  for (const Host& host : hosts)
    if (host.member && std::ranges::count(urls, client_url(host)) == 0)
      urls.push_back(client_url(host));
  return urls;
}

bool Description::is_newer_than(const Description& other) const {
  return std::pair(recoveries, revision) > std::pair(other.recoveries, other.revision);
}

Result<void> Description::validate_filesystem() const {
  if (!meta::valid_fs_name(fs))
    return invalid(in_quotes(fs) + " is not a name of 1 to 63 letters, digits, '.', '_' or '-'");
  for (const std::string& path : {device, mountpoint})
    if (!path.starts_with('/') || path.size() < 2 || !is_printable(path))
      return invalid(in_quotes(path) + " is not an absolute path of printable characters below /");
  if (!is_printable(fence_agent) ||
      !(fence_agent == kChosenFenceAgent || fence_agent == "pr" || fence_agent == "none" ||
        fence_agent.starts_with("command:/")))
    return invalid(in_quotes(fence_agent) + " is not auto, pr, none or command:/PATH");
  if (!is_printable(mount_options)) return invalid("the mount options have control characters");
  for (const std::string& option : input::split_list(mount_options))
    if (std::ranges::count(kManagedOptions, option.substr(0, option.find('='))) > 0)
      return invalid("the mount option " + in_quotes(option) + " cannot be set for a cluster");
  return {};
}

Result<void> Description::validate() const {
  ETCFS_CHECK(validate_filesystem());
  if (port < 1024 || port == UINT16_MAX) return invalid("the port must be from 1024 to 65534");
  const auto is_valid = [](const Host& host) {
    return is_id(host.id) && meta::valid_node_name(host.name) &&
           (host.ssh.empty() || is_ssh_destination(host.ssh)) &&
           input::parse_ip_address(host.address) == host.address;
  };
  if (!is_id(id) || !is_id(token) || !is_printable(founders) || endpoints().empty() ||
      !std::ranges::all_of(hosts, is_valid) || !std::ranges::all_of(revoked, is_id))
    return invalid("the description of the cluster is damaged");
  return {};
}

std::string new_id() { return fmt::format("{:012x}", rt::Runtime::current().random() >> 16); }

bool is_ssh_destination(std::string_view text) {
  const std::size_t at = text.find('@');
  const std::string_view host = text.substr(at + 1);
  return !text.starts_with('-') && !host.starts_with('-') &&
         (at == text.npos || meta::valid_node_name(text.substr(0, at))) &&
         (meta::valid_node_name(host) || input::parse_ip_address(host) == host);
}

std::string names_of(const std::vector<Host>& hosts) {
  std::string text;
  for (const Host& host : hosts) text += (text.empty() ? "" : ", ") + host.name;
  return text;
}

}  // namespace etcfs::ctl::setup
