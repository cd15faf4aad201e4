// etcfsctl quota and its sub-verbs (docs/quotas.md).
#include <fmt/format.h>

#include <algorithm>

#include "base/text.h"
#include "ctl/volumes/owners.h"
#include "meta/schema/quota_keys.h"

namespace etcfs::ctl {
namespace {

using meta::Owner;

struct QuotaArguments {
  Limits limits;
  std::vector<Owner> owners;
  bool numeric = false;
};

// One run of a sub-verb. Each method returns the exit status.
class QuotaCommand {
 public:
  QuotaCommand(const QuotaArguments& arguments, const Common& common, std::ostream& out,
               std::ostream& err)
      : arguments_(arguments), common_(common), out_(out), err_(err) {}

  int set() {
    const Limits& limits = arguments_.limits;
    if (arguments_.owners.empty() || (!limits.max_blocks && !limits.max_inodes)) {
      fail(err_,
           fmt::format("{} is required (see etcfsctl quota set --help)",
                       arguments_.owners.empty() ? "--user or --group" : "--size or --inodes"));
      return kUsage;
    }
    const auto found = resolve_volume(common_.operands[0]);
    if (!found) return fail(err_, found.message());
    volume::Client client(found->mountpoint);
    std::vector<meta::OwnerInfo> changed;
    for (const Owner owner : arguments_.owners) {
      meta::ControlRequest request{.operation = meta::ControlOperation::kSetOwnerLimit,
                                   .volume = lineage(*found),
                                   .max_blocks = limits.max_blocks,
                                   .max_inodes = limits.max_inodes};
      (owner.kind == Owner::Kind::kUser ? request.uid : request.gid) = owner.id;
      const meta::ControlReply reply = send(client, request, err_);
      if (reply.error != 0) return kFailed;
      changed.push_back(reply.owners.at(0));
      print_change(changed.back());
    }
    warn_about_units(err_, limits);
    if (common_.json) out_ << json_list(changed, /*after_set=*/true);
    return 0;
  }

  int report() { return list(meta::ControlOperation::kListOwners); }
  int recount() { return list(meta::ControlOperation::kRecountOwners); }

 private:
  static VolumeId lineage(const MountedVolume& found) {
    return found.volume.record.lineage_of(found.volume.id);
  }

  int list(meta::ControlOperation operation) {
    const auto found = resolve_volume(common_.operands[0]);
    if (!found) return fail(err_, found.message());
    volume::Client client(found->mountpoint);
    meta::ControlReply reply =
        send(client, {.operation = operation, .volume = lineage(*found)}, err_);
    if (reply.error != 0) return kFailed;
    std::vector<meta::OwnerInfo> shown;
    for (const Owner owner : arguments_.owners) {
      const auto info = std::ranges::find(reply.owners, owner, &meta::OwnerInfo::owner);
      shown.push_back(info == reply.owners.end() ? meta::OwnerInfo{owner} : *info);
    }
    if (arguments_.owners.empty()) shown = std::move(reply.owners);
    for (const meta::OwnerInfo& info : shown) warn_about_metadata(info);
    out_ << (common_.json ? json_list(shown, /*after_set=*/false)
                          : owners_as_table(shown, arguments_.numeric));
    return 0;
  }

  void warn_about_metadata(const meta::OwnerInfo& info) {
    if (info.metadata_limit == 0 || info.metadata < info.metadata_limit / 10 * 9) return;
    err_ << fmt::format(
        "etcfsctl: warning: {} has {} of metadata, with a limit of {}; at that limit, new files, "
        "links and attributes are refused. It grows with --inodes\n",
        meta::owner_text(info.owner), human_bytes(static_cast<std::uint64_t>(info.metadata)),
        human_bytes(static_cast<std::uint64_t>(info.metadata_limit)));
  }

  void print_change(const meta::OwnerInfo& info) {
    const auto& [owner, usage, limit, metadata, metadata_limit] = info;
    warn_about_metadata(info);
    if (!usage.within({.blocks = limit.blocks}))
      err_ << fmt::format(
          "etcfsctl: warning: {} uses {}, which is above the limit of {}; new data is refused "
          "until enough is deleted\n",
          meta::owner_text(owner), size_text(usage.blocks), size_text(limit.blocks));
    if (!usage.within({.inodes = limit.inodes}))
      err_ << fmt::format(
          "etcfsctl: warning: {} has {} inodes, which is above the limit of {}; new files are "
          "refused until enough are deleted\n",
          meta::owner_text(owner), usage.inodes, limit.inodes);
    if (!common_.json)
      out_ << fmt::format("set the quota of {} in {} (size limit: {}, inode limit: {})\n",
                          meta::owner_text(owner), escape_controls(common_.operands[0]),
                          limit.blocks == 0 ? "none" : size_text(limit.blocks),
                          limit.inodes == 0 ? "none" : std::to_string(limit.inodes));
  }

  std::string json_list(const std::vector<meta::OwnerInfo>& owners, bool after_set) const {
    Json json;
    return add_owners(json.begin_object(), owners, arguments_.numeric, after_set).end().text();
  }

  const QuotaArguments& arguments_;
  const Common& common_;
  std::ostream& out_;
  std::ostream& err_;
};

void add_owner_options(std::vector<Option>& options, QuotaArguments& arguments,
                       std::string_view purpose) {
  for (const Owner::Kind kind : {Owner::Kind::kUser, Owner::Kind::kGroup})
    options.push_back(
        {.name = std::string("--") + owner_kind_name(kind),
         .value_name = "NAME|ID",
         .help = fmt::format("{} this {}; may be repeated", purpose, owner_kind_name(kind)),
         .set = [&arguments, kind](const std::string& text) -> Result<void> {
           ETCFS_TRY(const Owner owner, parse_owner_argument(kind, text));
           arguments.owners.push_back(owner);
           return {};
         },
         .repeatable = true});
}

// Completes `verb`, whose options write to `arguments`.
Verb with_quota_method(Verb verb, std::shared_ptr<QuotaArguments> arguments,
                       int (QuotaCommand::*method)()) {
  verb.positionals = {{"VOLUME_PATH", "The volume"}};
  verb.run_without_etcd = [arguments = std::move(arguments), method](
                              const Common& common, std::ostream& out, std::ostream& err) {
    return (QuotaCommand(*arguments, common, out, err).*method)();
  };
  return verb;
}

Verb quota_set_verb() {
  const auto arguments = std::make_shared<QuotaArguments>();
  Verb verb{.name = "set", .help = "Set or lift the limits of users and groups"};
  add_owner_options(verb.options, *arguments, "Limit");
  for (Option& option : limit_options(arguments->limits, "unchanged"))
    if (option.name != "--metadata") verb.options.push_back(std::move(option));
  return with_quota_method(std::move(verb), arguments, &QuotaCommand::set);
}

Verb quota_report_verb() {
  const auto arguments = std::make_shared<QuotaArguments>();
  Verb verb{.name = "report", .help = "List the usage and limits of users and groups"};
  add_owner_options(verb.options, *arguments, "Show only");
  verb.options.push_back(flag_option("-n,--numeric", arguments->numeric, "Do not look up names"));
  return with_quota_method(std::move(verb), arguments, &QuotaCommand::report);
}

}  // namespace

Verb quota_verb() {
  Verb verb{.name = "quota", .help = "Manage the limits of users and groups within a volume"};
  verb.sub_verbs.push_back(quota_set_verb());
  verb.sub_verbs.push_back(quota_report_verb());
  verb.sub_verbs.push_back(with_quota_method(
      {.name = "recount", .help = "Correct the stored usage of users and groups while mounted"},
      std::make_shared<QuotaArguments>(), &QuotaCommand::recount));
  return verb;
}

}  // namespace etcfs::ctl
