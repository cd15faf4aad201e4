// The command line of etcfsctl.
#include <CLI/CLI.hpp>
#include <algorithm>
#include <functional>
#include <memory>

#include "base/text.h"
#include "ctl/commands.h"
#include "ctl/help/overview.h"
#include "ctl/output.h"
#include "ctl/process/process.h"
#include "ctl/progress/waiting.h"
#include "ctl/target.h"
#include "ctl/verb.h"
#include "input/endpoint.h"
#include "input/mounts.h"
#include "input/values.h"

namespace etcfs::ctl {
namespace {

constexpr const char* kVersion = "0.4.0";
constexpr const char* kExitStatus =
    "Exit status: 0 done, 1 failed (one line on standard error says why), 2 wrong usage.";
constexpr const char* kCheckExitStatus =
    "Exit status: 0 clean, 1 findings, 2 the image could not be read (or wrong usage).";

std::string valid_name(const std::string& name) {
  return meta::valid_fs_name(name) ? std::string()
                                   : "a name has 1 to 63 of the characters a-z A-Z 0-9 . _ -";
}

// Rewrites a duration as a number of seconds.
CLI::Validator seconds_up_to(int most) {
  const auto convert = [most](std::string& text) -> std::string {
    const auto duration = input::parse_duration(text);
    if (!duration || *duration < 100ms || *duration > most * 1s)
      return in_quotes(text) + " is not a duration between 0.1s and " + std::to_string(most) + "s";
    text = std::to_string(std::chrono::duration<double>(*duration).count());
    return {};
  };
  return {convert, ""};
}

void add_common(CLI::App& app, Common& common, bool json) {
  app.add_option("--etcd", common.endpoints,
                 "etcd endpoints, separated by commas (default: $ETCFS_ETCD)")
      ->delimiter(',')
      ->type_name("HOST:PORT[,...]");
  app.add_option("--fs", common.fs_name, "Name of the filesystem")
      ->type_name("NAME")
      ->check(valid_name);
  app.add_option("--cacert,--ca", common.ca_file,
                 "PEM file with the CA of etcd's certificate (means TLS)")
      ->type_name("FILE");
  app.add_option("--cert", common.cert_file, "PEM file with this client's certificate")
      ->type_name("FILE");
  app.add_option("--key", common.key_file, "PEM file with this client's key")->type_name("FILE");
  app.add_option("--user", common.user, "etcd user")->type_name("NAME[:PASSWORD]");
  app.add_option("--password-file", common.password_file, "File with the etcd user's password")
      ->type_name("FILE");
  app.add_option("--timeout", common.timeout_s, "Time to wait for a reply from etcd")
      ->type_name("DURATION")
      ->transform(seconds_up_to(3600))
      ->capture_default_str();
  if (json) app.add_flag("--json", common.json, "Print JSON");
}

// A command line once it is parsed.
struct Parsed {
  Common common;
  MkfsOptions mkfs;
  CheckOptions check;
  std::string arena_size, overwrite = "redirect", file, mountpoint, config_file;
  bool file_on_mount = false;
  double ttl_s = 3;
  std::function<int(const Context&)> command;
  int failed = kFailed;
  const Verb* verb = nullptr;  // if the command is one of declared_verbs()
};

void add_mkfs(CLI::App& app, Parsed& p) {
  CLI::App* sub = app.add_subcommand("mkfs", "Create a filesystem on a shared disk and in etcd");
  add_common(*sub, p.common, true);
  sub->add_option("--device", p.mkfs.device,
                  "The shared block device (or an image file, for one node alone)")
      ->type_name("PATH")
      ->required();
  sub->add_option("--arena-size", p.arena_size,
                  "Unit in which nodes own space: a power of two from 16M to 64G "
                  "(default: 1/1024 of the device, within 16M to 1G)")
      ->type_name("SIZE");
  sub->add_option(
         "--overwrite", p.overwrite,
         "Where overwritten data goes: 'redirect' to new blocks, which needs no assumption; or "
         "'in-place', only where hosts are never paused with writes in flight")
      ->check(CLI::IsMember({"in-place", "redirect"}))
      ->capture_default_str();
  sub->add_flag(
      "--force", p.mkfs.force,
      "Destroy what is on the device or under the name (never what is mounted or in use)");
  sub->add_flag("--no-features", p.mkfs.no_features,
                "Leave all features off, so that release 0.1 can mount it");
  sub->add_flag("--no-checksums", p.mkfs.no_checksums, "Store no checksums of file data");
  sub->add_flag("--prefer-pr", p.mkfs.prefer_pr, "Record that nodes should use fence-agent=pr");
  sub->add_flag("--foreign", p.mkfs.foreign,
                "With --force: also a filesystem that this etcd does not know. Nobody must have it "
                "mounted");
  sub->add_flag("--insecure-etcd", p.mkfs.insecure_etcd,
                "Accept an etcd that any host on the network can write");
  sub->add_option("--ttl", p.ttl_s,
                  "With --force: seconds after which a silent node counts as dead")
      ->type_name("DURATION")
      ->transform(seconds_up_to(600))
      ->capture_default_str();
  sub->footer(kExitStatus);
  sub->callback([&p] { p.command = [&p](const Context& c) { return mkfs(c, p.mkfs); }; });
}

void add_check(CLI::App& app, Parsed& p) {
  CLI::App* sub =
      app.add_subcommand("check", "Check all metadata for consistency, without changing anything");
  add_common(*sub, p.common, true);
  sub->add_option("--device", p.check.device,
                  "Also check this device's size, identity and stamp (default: that of the mount "
                  "or --config; '' for none)")
      ->type_name("PATH");
  sub->add_option("--most", p.check.most, "Print at most so many findings")->capture_default_str();
  sub->footer(kCheckExitStatus);
  sub->callback([&p] {
    p.failed = kCheckUnreadable;
    p.command = [&p](const Context& c) { return check(c, p.check); };
  });
}

void add_extents(CLI::App& app, Parsed& p) {
  CLI::App* sub = app.add_subcommand("extents", "Show where a file's data is on the disk");
  add_common(*sub, p.common, true);
  sub->add_option(
         "file", p.file,
         "Path on a mount; or inode number (stat -c %i), or path from the filesystem's root")
      ->type_name("INO|PATH")
      ->required();
  sub->footer(kExitStatus);
  sub->callback(
      [&p] { p.command = [&p](const Context& c) { return extents(c, p.file, p.file_on_mount); }; });
}

void add_plain(CLI::App& app, Parsed& p, const char* name, const char* description,
               int (*command)(const Context&)) {
  CLI::App* sub = app.add_subcommand(name, description);
  add_common(*sub, p.common, true);
  sub->footer(kExitStatus);
  sub->callback([&p, command] { p.command = command; });
}

void add_option(CLI::App& sub, const Option& option) {
  const auto set = [&option](const std::string& text) {
    if (const auto r = option.set(text); !r) throw CLI::ValidationError(option.name, r.message());
  };
  if (option.value_name.empty())
    sub.add_flag_callback(
        option.name == "--yes" ? "-y,--yes" : option.name, [set] { set("yes"); }, option.help);
  else
    sub.add_option_function<std::string>(option.name, set, option.help)
        ->type_name(option.value_name)
        ->trigger_on_parse(option.repeatable);
}

void add_config(CLI::App& sub, Parsed& p) {
  sub.add_option("--config", p.config_file, "Take the connection options from this file of etcfs")
      ->type_name("FILE");
}

void add_positionals(CLI::App& sub, Parsed& p, const Verb& verb) {
  for (const Positional& positional : verb.positionals) {
    const auto take = [&p, &positional](const std::string& text) {
      if (text.empty()) throw CLI::ValidationError(positional.name, "must not be empty");
      p.common.operands.push_back(text);
    };
    const auto take_all = [take](const std::vector<std::string>& words) {
      std::ranges::for_each(words, take);
    };
    (positional.repeats
         ? sub.add_option_function<std::vector<std::string>>(positional.name, take_all,
                                                             positional.help)
         : sub.add_option_function<std::string>(positional.name, take, positional.help))
        ->type_name("")
        ->required(!positional.optional);
  }
  if (verb.run_without_etcd) return;
  sub.get_option("--etcd")->allow_extra_args(false);
  add_config(sub, p);
}

void add_verb(CLI::App& app, Parsed& p, const Verb& verb) {
  CLI::App* sub = app.add_subcommand(verb.name, verb.help);
  sub->footer(verb.exit_help.empty() ? kExitStatus : verb.exit_help);
  sub->preparse_callback([&p, &verb](std::size_t) { p.verb = &verb; });
  if (!verb.sub_verbs.empty()) {
    sub->require_subcommand(1);
    for (const Verb& inner : verb.sub_verbs) add_verb(*sub, p, inner);
    return;
  }
  if (verb.run_without_etcd)
    sub->add_flag("--json", p.common.json, "Print JSON");
  else
    add_common(*sub, p.common, true);
  for (const Option& option : verb.options) add_option(*sub, option);
  if (!verb.positionals.empty())
    add_positionals(*sub, p, verb);
  else if (verb.operands == Operands::kPath)
    sub->add_option("path", p.file, "Path on a mount, or path from the filesystem's root")
        ->type_name("PATH");
  else if (verb.operands != Operands::kNone)
    sub->add_option("node", p.common.operands, "Name of the node")->type_name("NODE")->required();
}

// Every command that connects to etcd can take its options from a file or a mount.
void add_targets(CLI::App& app, Parsed& p) {
  for (CLI::App* sub : app.get_subcommands({})) {
    add_targets(*sub, p);
    if (!sub->get_option_no_throw("--etcd") || sub->get_option_no_throw("--config")) continue;
    add_config(*sub, p);
    if (sub->get_name() == "mkfs") continue;
    sub->add_option("mountpoint", p.mountpoint, "Take the connection options from this mount")
        ->type_name("DIRECTORY");
  }
}

// A script can pass --yes without knowing which commands ask.
void accept_yes(CLI::App& app) {
  for (CLI::App* sub : app.get_subcommands({})) {
    accept_yes(*sub);
    if (sub->get_subcommands({}).empty() && !sub->get_option_no_throw("-y"))
      sub->add_flag("-y,--yes")->description("No effect: this command asks no question");
  }
}

bool takes_value(CLI::App& app, const std::string& word) {
  for (CLI::App* sub : app.get_subcommands({}))
    if (const CLI::Option* option = sub->get_option_no_throw(word))
      return option->get_items_expected_max() > 0;
  return false;
}

// Moves options that precede the command behind it, and turns `help [COMMAND]` into --help.
Result<void> put_command_first(CLI::App& app, std::vector<std::string>& args) {
  auto command = args.begin();
  for (; command != args.end() && command->starts_with('-'); ++command)
    if (*command == "--version") {
      return {};
    } else if (takes_value(app, *command) && command + 1 != args.end()) {
      ++command;
    }
  if (command == args.end()) return {};
  if (*command == "help" || *command == "version") {
    command->insert(0, "--");
    return put_command_first(app, args);
  }
  std::string names;
  for (const CLI::App* sub : app.get_subcommands({})) {
    if (sub->get_name() == *command) {
      std::rotate(args.begin(), command, std::find(command, args.end(), "--"));
      return {};
    }
    names += (names.empty() ? "" : ", ") + sub->get_name();
  }
  return invalid("unknown command " + in_quotes(*command) + "; the commands are " + names);
}

// The list of nodes takes all arguments, including the mount point.
void take_mountpoint_from_nodes(Parsed& p) {
  auto& words = p.common.operands;
  auto found = std::find_if(words.begin(), words.end(), [](const std::string& word) {
    return word.find('/') != std::string::npos;
  });
  if (found == words.end() && words.size() > 1)
    found = std::find_if(words.begin(), words.end(), [&p](const std::string& word) {
      return p.common.fs_name.empty() && p.config_file.empty() && input::mount_of_path(word);
    });
  if (found == words.end()) return;
  p.mountpoint = *found;
  words.erase(found);
}

// Sorts out which argument is the mount point.
void find_mountpoint(const CLI::App& sub, Parsed& p) {
  take_mountpoint_from_nodes(p);
  auto& endpoints = p.common.endpoints;  // --etcd takes several words
  if (sub.get_option_no_throw("mountpoint") && p.mountpoint.empty() && endpoints.size() > 1 &&
      (endpoints.back().starts_with('/') || endpoints.back().starts_with('.'))) {
    p.mountpoint = endpoints.back();
    endpoints.pop_back();
  }
  if (!p.mountpoint.empty()) {
    if (!p.file.empty() && !input::mount_of_path(p.mountpoint) && input::mount_of_path(p.file))
      std::swap(p.file, p.mountpoint);
  } else if (!p.file.empty() && p.common.fs_name.empty() && p.config_file.empty() &&
             (endpoints.empty() || input::mount_of_path(p.file))) {
    p.mountpoint = p.file;
    p.file_on_mount = true;
  }
}

// The path of `fsck --volume` selects the filesystem if nothing else does.
void take_mountpoint_from_volume(const CLI::App& sub, Parsed& p) {
  const CLI::Option* volume = sub.get_option_no_throw("--volume");
  if (!volume || volume->empty() || !(p.mountpoint + p.config_file + p.common.fs_name).empty())
    return;
  const std::string& path = volume->results().back();
  if (p.common.endpoints.empty() || input::mount_of_path(path)) p.mountpoint = path;
}

// Completes the connection options.
Result<void> apply_target(const CLI::App& sub, Parsed& p, std::ostream& err) {
  const Waiting waiting(p.mountpoint.empty() ? "" : reply_from_mount(p.mountpoint));
  if (!p.verb || p.verb->positionals.empty()) find_mountpoint(sub, p);
  take_mountpoint_from_volume(sub, p);
  const auto target = find_target(p.common, p.mountpoint, p.config_file);
  if (!target) return target.failure();
  for (const std::string& warning : target->warnings)
    err << "etcfsctl: warning: " << escape_controls(warning) << '\n';
  p.common = target->common;
  if (sub.get_name() == "check" && sub.count("--device") == 0)
    p.check.device = p.common.setting("device");
  const CLI::Option* ttl = sub.get_option_no_throw("--ttl");
  if (ttl && ttl->empty() && target->ttl)
    p.ttl_s = std::max(p.ttl_s, std::chrono::duration<double>(*target->ttl).count());
  if (p.verb && p.verb->run_local) return {};
  const std::string hint = p.config_file.empty() ? "" : ": " + p.config_file + " does not set it";
  if (p.common.endpoints.empty()) return invalid("--etcd is required" + hint);
  if (p.common.fs_name.empty()) return invalid("--fs is required" + hint);
  return {};
}

const CLI::App& chosen_command(const CLI::App& app) {
  const auto chosen = app.get_subcommands();
  return chosen.empty() ? app : chosen_command(*chosen[0]);
}

int usage_error(const CLI::App& app, const std::string& why, std::ostream& err,
                int status = kUsage) {
  std::string command;
  for (const CLI::App* level = &chosen_command(app); level; level = level->get_parent())
    command.insert(0, level->get_name() + " ");
  err << "etcfsctl: " << escape_controls(why) << " (see " << command << "--help)\n";
  return status;
}

std::string missing_sub_verb(const Verb& verb) {
  std::string names;
  for (const Verb& inner : verb.sub_verbs) names += (names.empty() ? "" : ", ") + inner.name;
  return verb.name + " needs one of the commands " + names;
}

// Sorts out [PATH] [MOUNTPOINT], in either order. Returns the path below the mount point.
std::string take_path(Parsed& p) {
  if (p.file.empty()) return {};
  if (!p.mountpoint.empty() && split_at_mount(p.file).second.size() <= 1)
    std::swap(p.file, p.mountpoint);
  const auto [mount, rest] = split_at_mount(std::exchange(p.file, {}));
  if (!mount.empty()) {
    if (p.config_file.empty()) p.mountpoint = mount;
  } else if (p.mountpoint.empty() && p.config_file.empty() && p.common.fs_name.empty()) {
    p.mountpoint = rest;  // find_target() explains what is wrong with it
  }
  return rest;
}

int run_verb(const CLI::App& app, Parsed& p, std::ostream& out, std::ostream& err) {
  const Verb& verb = *p.verb;
  const auto refuse = [&](const std::string& why) {
    return usage_error(app, why, err, verb.usage_status);
  };
  auto& operands = p.common.operands;
  if (const auto done = verb.normalize ? verb.normalize(operands) : Result<void>(); !done)
    return refuse(done.message());
  for (std::size_t i = 0; i < std::min(operands.size(), verb.positionals.size()); ++i)
    if (verb.positionals[i].selects_mount) p.mountpoint = operands[i];
  if (const char* why = verb.misuse ? verb.misuse(p.common) : nullptr) return refuse(why);
  if (verb.run_without_etcd)
    return in_runtime([&] { return verb.run_without_etcd(p.common, out, err); });
  const std::string path = take_path(p);
  if (const auto applied = apply_target(chosen_command(app), p, err); !applied)
    return refuse(applied.message());
  if (verb.operands == Operands::kNodes && operands.empty()) return refuse("node is required");
  if (verb.operands == Operands::kNode && operands.size() != 1)
    return refuse("exactly one node is required");
  if (verb.operands == Operands::kPath) operands = {path};
  if (verb.run_local) return verb.run_local(p.common, out, err);
  return run_session(p.common, out, err, verb.run, verb.failed_status);
}

class OverviewFormatter final : public CLI::Formatter {
  std::string make_subcommands(const CLI::App* app, CLI::AppFormatMode) const override {
    std::map<std::string, std::string> summaries;
    for (const CLI::App* sub : app->get_subcommands({}))
      summaries[sub->get_name()] = sub->get_description();
    return command_overview(summaries);
  }
};

}  // namespace

int run(int argc, const char* const* argv, std::ostream& out, std::ostream& err) {
  CLI::App app("Sets up, inspects and repairs EtcFS filesystems", "etcfsctl");
  app.set_version_flag("--version", std::string("etcfsctl ") + kVersion);
  app.require_subcommand(1);
  app.footer("etcfsctl COMMAND --help shows the options of a command.");
  Parsed p;
  add_mkfs(app, p);
  add_plain(app, p, "status", "Show the state of etcd, the disk, the space and the nodes", &status);
  add_plain(app, p, "nodes", "List the nodes with their state", &nodes);
  add_check(app, p);
  add_extents(app, p);
  add_plain(app, p, "df", "Show the used and free space; needs no mount", &df);
  add_plain(app, p, "upgrade",
            "Enable all features; cannot be undone, and earlier releases cannot mount then",
            &upgrade);
  add_plain(app, p, "rescue", "Make room in a full etcd (alarm NOSPACE); deletes no file", &rescue);
  const std::vector<Verb> verbs = declared_verbs();
  for (const Verb& verb : verbs) add_verb(app, p, verb);
  add_targets(app, p);
  accept_yes(app);
  app.formatter(std::make_shared<OverviewFormatter>());  // earlier, the commands would inherit it
  auto args = input::with_explicit_ipv6_ports({argv + std::min(argc, 1), argv + argc});
  if (const auto r = put_command_first(app, args); !r) return usage_error(app, r.message(), err);
  try {
    app.parse(std::vector<std::string>(args.rbegin(), args.rend()));  // in CLI11's order
  } catch (const CLI::Success& e) {                                   // --help, --version
    app.exit(e, out, err);
    return 0;
  } catch (const CLI::ParseError& e) {
    const bool no_sub_verb = p.verb != nullptr && !p.verb->sub_verbs.empty();
    return usage_error(app, no_sub_verb ? missing_sub_verb(*p.verb) : e.what(), err,
                       p.verb ? p.verb->usage_status : kUsage);
  }
  set_failure_status(p.verb ? p.verb->failed_status : p.failed);
  if (p.verb) return run_verb(app, p, out, err);
  if (const auto applied = apply_target(*app.get_subcommands().at(0), p, err); !applied)
    return usage_error(app, applied.message(), err);
  if (!p.arena_size.empty()) {
    p.mkfs.arena_bytes = input::parse_size(p.arena_size);
    if (!p.mkfs.arena_bytes) {
      err << "etcfsctl: --arena-size: " << in_quotes(p.arena_size) << " is not a size like 64M\n";
      return kUsage;
    }
  }
  p.mkfs.overwrite =
      p.overwrite == "in-place" ? meta::Overwrite::kInPlace : meta::Overwrite::kRedirect;
  p.mkfs.ttl = std::chrono::duration_cast<Nanos>(std::chrono::duration<double>(p.ttl_s));
  return run_session(p.common, out, err, p.command, p.failed);
}

}  // namespace etcfs::ctl
