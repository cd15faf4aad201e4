// The command line of `etcfsctl cluster`.
#include <fmt/format.h>

#include "base/text.h"
#include "ctl/setup/commands/commands.h"
#include "ctl/setup/host/agent.h"
#include "ctl/verb.h"
#include "input/values.h"

namespace etcfs::ctl {
namespace setup {
namespace {

using SharedOptions = std::shared_ptr<Options>;
using Command = Result<void> (*)(Coordinator&);

Option list_option(std::string name, std::vector<std::string>& values, std::string help) {
  const auto add = [&values](const std::string& text) {
    values.push_back(text);
    return Result<void>();
  };
  return {std::move(name), "HOST", std::move(help), add, /*repeatable=*/true};
}

// Adds a condition to an option whose parser writes to `value`.
Option limited(Option option, const std::uint64_t& value, bool (*valid)(std::uint64_t),
               std::string expected) {
  option.set = [parse = option.set, &value, valid,
                expected = std::move(expected)](const std::string& text) -> Result<void> {
    ETCFS_CHECK(parse(text));
    return valid(value) ? Result<void>() : invalid(in_quotes(text) + " is not " + expected);
  };
  return option;
}

std::vector<Option> all_options(Options& o) {
  return {
      text_option("--device", "PATH", o.device,
                  "The shared disk, by a path that all hosts have (required)"),
      text_option("--ca-key", "FILE", o.ca_key,
                  "The file with the key of the cluster's CA (required)"),
      list_option("--witness", o.witnesses, "A host without the disk, which only runs etcd"),
      text_option("--fs", "NAME", o.fs, "Name of the filesystem (default: data)"),
      text_option("--mountpoint", "PATH", o.mountpoint, "Where to mount it (default: /mnt/NAME)"),
      text_option("-o,--options", "LIST", o.mount_options, "Mount options, such as ttl=10,dirsync"),
      text_option("--fence-agent", "AGENT", o.fence_agent,
                  "pr, none or command:PATH (default: pr if the disk passes its test, else none)"),
      limited(
          size_option("--quota", o.quota_bytes, "Limit on the size of etcd's database"),
          o.quota_bytes, [](std::uint64_t n) { return n >= 16 * kMiB && n <= 64 * kGiB; },
          "a size from 16M to 64G"),
      limited(
          count_option("--members", o.members, "Number of etcd members: 3 (default) or 5"),
          o.members, [](std::uint64_t n) { return n == 3 || n == 5; }, "3 or 5"),
      limited(
          count_option("--port", o.port, "etcd uses this port and the next (default: 24398)"),
          o.port, [](std::uint64_t n) { return n >= 1024 && n < UINT16_MAX; },
          "a port from 1024 to 65534"),
      limited(
          count_option("--days", o.days, "Validity of the new certificates (default: 730)"), o.days,
          [](std::uint64_t n) { return n >= 1 && n <= 3650; }, "from 1 to 3650"),
      text_option("--write", "DIRECTORY", o.write_directory,
                  "Instead of using ssh, write files for 'etcfsctl cluster join'"),
      text_option("--via", "HOST", o.via, "A host of the cluster, if this machine is none"),
      list_option("--stopped", o.stopped, "A host that cannot be reached, but has unmounted"),
      flag_option("--new-ca", o.new_ca, "Make a new CA in --ca-key; all hosts unmount meanwhile"),
      flag_option("--force", o.force, "Unmount a leaving host although programs use its mount"),
      flag_option("--allow-data", o.allow_data,
                  "Accept a disk that has no signature, but contents other than zeros"),
      flag_option("--allow-two-hosts", o.allow_two,
                  "Accept two hosts alone, of which either stops the other when it fails"),
      flag_option("--allow-pause", o.allow_pause,
                  "With fewer than three members: accept that programs wait meanwhile"),
      duration_option("--wait", o.wait, "Time to wait for etcd or another host (default: 300s)", 1s,
                      24 * 3600s),
      flag_option("--dry-run", o.dry_run, "Only check the hosts and print the plan"),
      flag_option("--yes", o.yes, "Do not ask")};
}

int execute(Command command, const Options& options, bool locks, std::ostream& out,
            std::ostream& err) {
  Coordinator coordinator(options, locks && !options.dry_run, out, err);
  Result<void> done = command(coordinator);
  const bool reports = done && coordinator.gateway() && !options.dry_run;
  if (reports) done = coordinator.take_survey();
  if (!done) {
    err << "etcfsctl: " << escape_controls(done.message()) << '\n';
    return kFailed;
  }
  if (!reports && options.json) out << "{}\n";
  return reports && !report_cluster(coordinator, out) && !locks ? kFailed : 0;
}

struct Declaration {
  std::string name, help;
  Command command;
  std::string options;  // their names, in one list
  std::vector<Positional> positionals;
  bool locks = true;
};

Verb verb_of(const Declaration& declared) {
  const SharedOptions options = std::make_shared<Options>();
  Verb verb{.name = declared.name, .help = declared.help, .positionals = declared.positionals};
  const std::vector<std::string> names = input::split_list(declared.options);
  for (Option& option : all_options(*options))
    if (std::ranges::count(names, option.name.substr(option.name.find("--") + 2)) > 0)
      verb.options.push_back(std::move(option));
  verb.misuse = [options, names](const Common&) -> const char* {
    if (std::ranges::count(names, "device") > 0 && options->device.empty())
      return "--device is required";
    if (std::ranges::count(names, "ca-key") > 0 && options->ca_key.empty())
      return "--ca-key is required: it names the only file that holds the key of the cluster's CA";
    return options->new_ca && !options->write_directory.empty() ? "--new-ca needs ssh" : nullptr;
  };
  verb.run_without_etcd = [options, declared](const Common& common, std::ostream& out,
                                              std::ostream& err) {
    options->operands = common.operands;
    options->json = common.json;
    return execute(declared.command, *options, declared.locks, out, err);
  };
  if (declared.name == "status")
    verb.exit_help = "Exit status: 0 no warning, 1 a warning or a failure, 2 wrong usage.";
  return verb;
}

std::vector<Declaration> declarations() {
  const std::string form = "[USER@]NAME[=ADDRESS]";
  return {{"create",
           "Set up etcd, make the filesystem and mount it on new hosts",
           create_cluster,
           "device,ca-key,witness,fs,mountpoint,options,fence-agent,quota,members,port,days,write,"
           "allow-data,allow-two-hosts,wait,dry-run,yes",
           {{.name = "HOST", .help = "The hosts that have the disk, as " + form, .repeats = true}}},
          {"join",
           "Set up this host from a file that --write has made",
           join_cluster,
           "allow-data,wait,dry-run,yes",
           {{"FILE", "This host's file"}}},
          {"status",
           "Show each host's mount, etcd member and certificates",
           [](Coordinator& c) { return c.open(); },
           "via",
           {},
           false},
          {"add",
           "Add hosts, and make etcd members of them if it lacks some",
           add_hosts,
           "ca-key,witness,members,days,write,via,allow-two-hosts,wait,dry-run,yes",
           {{.name = "HOST", .help = form, .optional = true, .repeats = true}}},
          {"remove",
           "Unmount hosts and take them out of the cluster",
           remove_hosts,
           "via,force,allow-two-hosts,wait,dry-run,yes",
           {{.name = "HOST", .help = "Their names", .repeats = true}}},
          {"replace",
           "Put a new host in the place of another",
           replace_host,
           "ca-key,days,write,via,force,wait,dry-run,yes",
           {{"OLD", "Its name"}, {"NEW", form + " (default: the same name)", true}}},
          {"renew", "Give all hosts new certificates, without a restart", renew_certificates,
           "ca-key,days,write,new-ca,via,wait,yes"},
          {"upgrade", "Update the hosts' units, and restart outdated members of etcd in turn",
           upgrade_members, "quota,via,allow-pause,wait"},
          {"defrag", "Shrink the files of etcd's members, one at a time", defragment_members,
           "via,allow-pause,wait"},
          {"recover",
           "Bring etcd's quorum back, if necessary from one surviving member",
           recover_cluster,
           "stopped,via,wait,dry-run,yes",
           {{.name = "LOST",
             .help = "Hosts that are off for good",
             .optional = true,
             .repeats = true}}},
          {"leave", "Undo the set-up of this host, if the cluster does not need it",
           leave_on_this_host, "yes"},
          {"maintain", "Bring this host up to date; a timer runs this hourly", maintain_this_host,
           "wait"},
          {"linger",
           "For etcd's unit: delay a shutdown while other hosts unmount",
           linger_on_this_host,
           "",
           {},
           false}};
}

}  // namespace
}  // namespace setup

Verb cluster_verb() {
  Verb cluster{.name = "cluster",
               .help = "Set up hosts with their own etcd, and change them later"};
  for (const setup::Declaration& declared : setup::declarations())
    cluster.sub_verbs.push_back(setup::verb_of(declared));
  cluster.sub_verbs.push_back({.name = "agent",
                               .help = "For the other commands: run their steps on this host",
                               .run_without_etcd = [](const Common&, std::ostream&, std::ostream&) {
                                 return setup::run_agent();
                               }});
  return cluster;
}

}  // namespace etcfs::ctl
