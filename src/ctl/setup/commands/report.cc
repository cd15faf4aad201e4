// status, which also ends each command that changes the cluster.
#include <fmt/format.h>

#include "base/figures.h"
#include "base/text.h"
#include "ctl/output.h"
#include "ctl/setup/commands/commands.h"
#include "meta/etcd/etcd_kv.h"
#include "rt/rt.h"

namespace etcfs::ctl::setup {
namespace {

struct HostReport {
  const Host& host;
  Member member;
  std::string etcd, node;  // their states; empty without the role
};

std::string state_of(const Member* member, bool has_quorum) {
  if (!member) return "absent";
  if (member->version.empty()) return "down";
  if (member->learner) return "learner";
  if (!member->healthy) return has_quorum ? "unhealthy" : "no-quorum";
  return member->leader ? "leader" : "follower";
}

HostReport report_of(const Coordinator& c, const Host& host) {
  const bool has_quorum = c.survey().no_quorum.empty();
  const Member* const member =
      host.member ? member_at(c.survey().members, c.description().peer_url(host)) : nullptr;
  const Node* const node = c.survey().node(host.name);
  return {host, member ? *member : Member(), host.member ? state_of(member, has_quorum) : "",
          !host.disk   ? ""
          : node       ? node->state
          : has_quorum ? "absent"
                       : "unknown"};
}

const char* name_of(Stage stage) {
  return stage == Stage::kJoining ? "joining" : stage == Stage::kActive ? "active" : "leaving";
}

std::vector<std::string> warnings_of(const Coordinator& c, const std::vector<HostReport>& hosts) {
  std::vector<std::string> warnings;
  const Description& d = c.description();
  if (!c.survey().no_quorum.empty())
    return {c.survey().no_quorum + "; see 'etcfsctl cluster recover'"};
  if (d.unchecked) warnings.emplace_back("the recovery is not complete; repeat it");
  const std::int64_t now = rt::Runtime::current().wall_now().sec;
  for (const auto& [host, member, etcd, node] : hosts) {
    const auto warn = [&warnings, &name = host.name](bool applies, std::string_view text) {
      if (applies) warnings.push_back(fmt::format("{}: {}", name, text));
    };
    warn(host.stage != Stage::kActive,
         fmt::format("it is {}; finish or repeat that command", name_of(host.stage)));
    if (host.stage != Stage::kActive) continue;
    const bool unmounted = host.disk && node != "alive";
    warn(host.member && !member.healthy,
         "its etcd member is " + etcd + ", so etcd bears one failure less");
    warn(unmounted, "it has no working mount (" + node + ')');
    warn(unmounted && host.name == d.backup_host(), "it makes no metadata backups meanwhile");
    warn(unmounted || (host.member && !member.healthy),
         "boot it, or run 'etcfsctl cluster recover' to start its units. If it is gone for good, "
         "run 'etcfsctl cluster replace " +
             host.name + " NEW_HOST'");
    warn(host.certificates_expire < now + meta::kRenewalSeconds,
         "its certificates expire within a month; run 'etcfsctl cluster renew --ca-key FILE'");
    for (const std::string& alarm : member.alarms)
      warn(true, "etcd has the alarm " + alarm + "; see docs/runbooks/etcd.md");
  }
  for (const Node& node : c.survey().nodes)
    if (node.dead_bytes > 0)
      warnings.push_back(fmt::format(
          "{0}: {1} cannot be used, because the host that failed may still write there. {3} off or "
          "detached from the disk, run 'etcfsctl fenced {4}{0} {2}'",
          node.name, human_bytes(node.dead_bytes), d.mountpoint,
          node.runs ? "If that is the host which runs now, the space returns by itself shortly. If "
                      "it is another one, and is"
                    : "Once it is",
          node.runs ? "--earlier " : ""));
  return warnings;
}

std::string as_json(const Coordinator& c, const std::vector<HostReport>& hosts,
                    const std::vector<std::string>& warnings) {
  const Description& d = c.description();
  Json json;
  const auto text_or_null = [&json](std::string_view key, const std::string& text) {
    text.empty() ? json.null_field(key) : json.field(key, text);
  };
  json.begin_object().field("fs", d.fs).field("device", d.device).field("mountpoint", d.mountpoint);
  json.field("fence_agent", d.fence_agent).field("quota_bytes", d.quota_bytes);
  json.field("backup_host", d.backup_host());
  json.field("quorum", c.survey().no_quorum.empty()).begin_array("hosts");
  for (const auto& [host, member, etcd, node] : hosts) {
    json.begin_object().field("name", host.name).field("address", host.address);
    json.field("stage", name_of(host.stage));
    text_or_null("node", node);
    text_or_null("etcd", etcd);
    text_or_null("etcd_version", member.version);
    json.field("etcd_file_bytes", member.file_bytes).field("etcd_used_bytes", member.used_bytes);
    text_or_null("certificates_expire",
                 host.certificates_expire != 0 ? utc({host.certificates_expire}) : "");
    json.end();
  }
  json.end().begin_array("warnings");
  for (const std::string& warning : warnings) json.item(warning);
  return json.end().end().text();
}

std::string as_text(const Description& d, const std::vector<HostReport>& hosts,
                    const std::vector<std::string>& warnings) {
  const auto or_dash = [](const std::string& text) { return text.empty() ? "-" : text; };
  Table table({"HOST", "ADDRESS", "NODE", "ETCD", "VERSION", "DATABASE", "CERTIFICATES"});
  for (const auto& [host, member, etcd, node] : hosts)
    table.row({host.name, host.address, or_dash(node), or_dash(etcd), or_dash(member.version),
               member.file_bytes != 0 ? human_bytes(member.file_bytes) : "-",
               host.certificates_expire != 0
                   ? "until " + utc({host.certificates_expire}).substr(0, 10)
                   : "-"});
  std::string text = fmt::format(
      "'{}' on {} at {}; fence agent {}; etcd's quota {}; backups on {}\n{}", d.fs, d.device,
      d.mountpoint, d.fence_agent, human_bytes(d.quota_bytes), d.backup_host(), table.text());
  if (d.member_count() < 3)
    text += "note: with fewer than three members, etcd stops when one of them fails\n";
  if (d.fence_agent == "none")
    text += "note: without a fence agent, a lost host's space waits for 'etcfsctl fenced'\n";
  for (const std::string& warning : warnings) text += "warning: " + escape_controls(warning) + '\n';
  return text;
}

}  // namespace

bool report_cluster(const Coordinator& c, std::ostream& out) {
  std::vector<HostReport> hosts;
  for (const Host& host : c.description().hosts) hosts.push_back(report_of(c, host));
  const std::vector<std::string> warnings = warnings_of(c, hosts);
  out << (c.options().json ? as_json(c, hosts, warnings)
                           : as_text(c.description(), hosts, warnings));
  return warnings.empty();
}

}  // namespace etcfs::ctl::setup
