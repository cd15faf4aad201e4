// etcfsctl quota and its sub-verbs (docs/quotas.md).
#include <fmt/format.h>
#include <grp.h>
#include <pwd.h>

#include <cerrno>
#include <charconv>

#include "base/text.h"
#include "ctl/volumes/common.h"
#include "meta/schema/quota_keys.h"

namespace etcfs::ctl {
namespace {

using meta::Owner;

struct QuotaArguments {
  Limits limits;
  std::vector<Owner> owners;
  bool numeric = false;
};

// Calls one of getpwnam_r and its relatives, and passes the entry to `take` if there is one.
template <class Entry, class Key, class Take>
void look_up_account(int (*get)(Key, Entry*, char*, std::size_t, Entry**), Key key, Take take) {
  for (std::vector<char> buffer(16 * kKiB); buffer.size() <= 64 * kMiB;
       buffer.resize(2 * buffer.size())) {
    Entry entry{};
    Entry* found = nullptr;
    if (get(key, &entry, buffer.data(), buffer.size(), &found) == ERANGE) continue;
    if (found != nullptr) take(*found);
    return;
  }
}

std::string account_name(Owner owner) {
  std::string name;
  if (owner.kind == Owner::Kind::kUser)
    look_up_account(::getpwuid_r, owner.id, [&](const passwd& user) { name = user.pw_name; });
  else
    look_up_account(::getgrgid_r, owner.id, [&](const group& of) { name = of.gr_name; });
  return name;
}

const char* owner_kind_name(Owner::Kind kind) {
  return kind == Owner::Kind::kUser ? "user" : "group";
}

// A number is always an ID, so that it means the same on every host.
Result<Owner> parse_owner_argument(Owner::Kind kind, const std::string& text) {
  std::optional<std::uint32_t> id;
  if (!text.empty() && text.find_first_not_of("0123456789") == std::string::npos) {
    std::uint32_t number = 0;
    if (std::from_chars(text.data(), text.data() + text.size(), number).ec != std::errc() ||
        number == UINT32_MAX)
      return invalid(in_quotes(text) + " is above the largest ID, 4294967294");
    id = number;
  } else if (kind == Owner::Kind::kUser) {
    look_up_account(::getpwnam_r, text.c_str(), [&](const passwd& user) { id = user.pw_uid; });
  } else {
    look_up_account(::getgrnam_r, text.c_str(), [&](const group& of) { id = of.gr_gid; });
  }
  if (id) return Owner{kind, *id};
  return invalid(fmt::format("this host knows no {} {}; pass its number", owner_kind_name(kind),
                             in_quotes(text)));
}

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
    out_ << (common_.json ? json_list(shown, /*after_set=*/false) : table(shown));
    return 0;
  }

  void print_change(const meta::OwnerInfo& info) {
    const auto& [owner, usage, limit] = info;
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

  std::string name_of(Owner owner) const { return arguments_.numeric ? "" : account_name(owner); }

  // `set` learns the usage only of an owner with a limit.
  std::string json_list(const std::vector<meta::OwnerInfo>& owners, bool after_set) const {
    Json json;
    const auto number = [&json](const char* key, bool known, std::int64_t value) {
      known ? json.field(key, static_cast<std::uint64_t>(std::max<std::int64_t>(value, 0)))
            : json.null_field(key);
    };
    json.begin_object().begin_array("owners");
    for (const auto& [owner, usage, limit] : owners) {
      json.begin_object().field("kind", owner_kind_name(owner.kind));
      json.field("id", std::uint64_t{owner.id});
      const std::string name = name_of(owner);
      name.empty() ? json.null_field("name") : json.field("name", name);
      const bool counted = !after_set || limit != meta::Amount{};
      number("used_bytes", counted, usage.blocks * std::int64_t{kBlockBytes});
      number("limit_bytes", limit.blocks != 0, limit.blocks * std::int64_t{kBlockBytes});
      number("used_inodes", counted, usage.inodes);
      number("limit_inodes", limit.inodes != 0, limit.inodes);
      json.end();
    }
    return json.end().end().text();
  }

  std::string table(const std::vector<meta::OwnerInfo>& owners) const {
    Table table({"KIND", "ID", "USED", "SIZE LIMIT", "INODES", "INODE LIMIT", "NAME"});
    for (const auto& [owner, usage, limit] : owners) {
      const std::string name = name_of(owner);
      table.row({owner_kind_name(owner.kind), std::to_string(owner.id), size_text(usage.blocks),
                 limit.blocks == 0 ? "-" : size_text(limit.blocks), std::to_string(usage.inodes),
                 limit.inodes == 0 ? "-" : std::to_string(limit.inodes),
                 name.empty() ? "-" : name});
    }
    return table.text();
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
