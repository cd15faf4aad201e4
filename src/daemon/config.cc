#include "daemon/config.h"

#include <CLI/CLI.hpp>
#include <algorithm>
#include <charconv>
#include <filesystem>
#include <span>

#include "base/text.h"
#include "daemon/options/long_options.h"
#include "daemon/options/resolve.h"
#include "daemon/serve.h"
#include "daemon/version.h"
#include "input/endpoint.h"
#include "input/values.h"
#include "meta/schema/keys.h"

namespace etcfs::daemon {
namespace {

constexpr int kUsage = 2;        // exit status of etcfs
constexpr int kHelperUsage = 1;  // and of a mount helper, see mount(8)

Parsed refuse(const char* program, const std::string& why, int status) {
  return {std::nullopt, std::string(program) + ": " + escape_controls(why) + "\n", status};
}

// CLI11 only splits the command line; long_options() checks the values.
void add_options(CLI::App& app, input::Settings& settings) {
  const auto store = [&settings](const std::string& name) {
    return [&settings, name](const CLI::results_t& values) {
      settings[name] = {values, "--" + name};
      return true;
    };
  };
  const auto make_list = [](CLI::Option* option) { option->expected(1, -1)->allow_extra_args(); };
  for (const OptionSpec& spec : long_options()) {
    std::string names = (spec.name == "mountpoint" ? "" : "--") + spec.name;
    if (spec.name == "foreground") names += ",-f";
    if (spec.name == "discard") names += ",!--nodiscard";
    if (spec.name == "scrub" || spec.name == "rejoin" || spec.name == "peer-channel")
      names += fmt::format(",!--no{0},!--no-{0}", spec.name);
    if (spec.is_switch()) {
      app.add_flag(names)->description(spec.help)->each(
          [set = store(spec.name)](const std::string& value) { set({value}); });
      continue;
    }
    CLI::Option* option = app.add_option(names, CLI::callback_t(store(spec.name)), spec.help);
    option->type_name(spec.value.type)->default_str(spec.value.get(Config()));
    if (spec.name == "etcd") make_list(option);
  }
  make_list(app.add_option("-o,--options", CLI::callback_t(store("options")),
                           "Mount options, separated by commas: ro, sync, nosuid, nodev, noexec, "
                           "readdirplus=always|auto|never, ...")
                ->type_name("LIST"));
  app.set_version_flag("--version", std::string("etcfs ") + kVersion);
  app.footer("A SIZE is like 256M or 8GiB, a DURATION like 3, 3s, 500ms or 2min.");
}

// -o and --etcd take several words, so they swallow a mount point that follows them. This takes
// back the last extra word that is not a valid value; with `even_valid`, the last extra word.
void recover_mountpoint(std::span<const char* const> args, input::Settings& settings,
                        bool even_valid) {
  for (std::size_t i = args.size(); i-- > 2 && !settings.contains("mountpoint");) {
    const std::string word = args[i], before = args[i - 1];
    if (before == "-o" || before == "-fo" ||
        (before.starts_with("--") && before.find('=') == std::string::npos))
      continue;
    for (const std::string name : {"options", "etcd"}) {
      const auto list = settings.find(name);
      if (list == settings.end() || list->second.values.size() < 2) continue;
      const bool valid =
          name == "etcd" ? bool(input::parse_endpoints(word)) : is_mount_option_list(word);
      if ((valid && !even_valid) || std::erase(list->second.values, word) == 0) continue;
      settings["mountpoint"] = {{word}};
    }
  }
}

Parsed parse_keeper(const std::string& directory, input::Settings settings, bool has_config_file) {
  Config config{.handover_dir = directory, .keep_only = true};
  if (const auto ready = settings.extract("ready-file"))
    config.ready_file = ready.mapped().values[0];
  if (has_config_file || !settings.empty())
    return refuse("etcfs", "--keep-mount takes no other argument than --ready-file", kUsage);
  return {config};
}

Parsed parse_etcfs(int argc, const char* const* argv) {
  CLI::App app("Mounts an EtcFS filesystem. Comes back when the mount is ready.", "etcfs");
  input::Settings settings;
  std::string config_file, source, kept_directory;
  add_options(app, settings);
  app.add_option("--config", config_file, "TOML file with any of the long options above")
      ->type_name("PATH");
  app.add_option("--keep-mount", kept_directory,
                 "Mount nothing, but keep the mount of this handover-dir alive between two etcfs")
      ->type_name("PATH");
  app.allow_extras();
  try {
    const auto words = input::with_explicit_ipv6_ports({argv + std::min(argc, 1), argv + argc});
    app.parse(std::vector<std::string>(words.rbegin(), words.rend()));  // in CLI11's order
    std::vector<std::string> extras = app.remaining();
    std::erase(extras, "--");
    // mount.fuse runs "etcfs SOURCE DIR -o OPTIONS".
    if (extras.size() == 1 && argc > 2 && extras[0] == argv[2] && !extras[0].starts_with('-') &&
        settings.contains("mountpoint") && !settings.contains("etcd")) {
      source = std::exchange(settings["mountpoint"].values[0], extras[0]);
    } else if (!extras.empty()) {
      return refuse("etcfs", "unexpected argument " + in_quotes(extras[0]) + "; see etcfs --help",
                    kUsage);
    }
  } catch (const CLI::CallForVersion& e) {
    return {std::nullopt, std::string(e.what()) + "\n", 0};
  } catch (const CLI::CallForHelp&) {
    return {std::nullopt, app.help(), 0};
  } catch (const CLI::ParseError& e) {
    return refuse("etcfs", std::string(e.what()) + "; see etcfs --help", kUsage);
  }
  if (app.count("--keep-mount") > 0)
    return parse_keeper(kept_directory, settings, !config_file.empty());
  const auto file =
      config_file.empty() ? input::ConfigFile() : input::read_config_file(config_file);
  if (!file) return refuse("etcfs", file.message(), kUsage);
  const std::span args(argv, static_cast<std::size_t>(argc));
  recover_mountpoint(args, settings, false);
  if (!file->settings.contains("mountpoint")) recover_mountpoint(args, settings, true);
  settings.insert(file->settings.begin(), file->settings.end());  // the command line wins
  const Resolution resolved = resolve_settings(settings, source);
  Parsed parsed{resolved.config};
  parsed.config->config_file = config_file;
  if (!resolved.valid)
    parsed = refuse("etcfs", resolved.valid.message() + "; see etcfs --help",
                    resolved.bad_address ? int{kFailedToStart} : kUsage);
  if (!resolved.valid && config_file.empty() && settings.contains("mountpoint")) {
    const std::string word = source.empty() ? settings["mountpoint"].values[0] : source;
    if (std::error_code ignored; std::filesystem::is_regular_file(word, ignored))
      parsed.text =
          "etcfs: " + in_quotes(word) + " is a file; a configuration file needs --config\n";
  }
  parsed.warnings = file->warnings;
  parsed.warnings.insert(parsed.warnings.end(), resolved.warnings.begin(), resolved.warnings.end());
  return parsed;
}

// mount.etcfs SOURCE DIR [-sfnv] [-N namespace] [-t type] [-o options]
Parsed parse_helper(int argc, const char* const* argv) {
  constexpr const char* kName = "mount.etcfs";
  input::Settings settings;
  std::vector<std::string> places;
  bool fake = false, other_namespace = false;
  for (int i = 1; i < argc; i++) {
    const std::string_view arg = argv[i];
    if (!arg.starts_with('-') || arg.size() < 2) {
      places.emplace_back(arg);
      continue;
    }
    for (std::size_t k = 1; k < arg.size(); k++) {
      const char letter = arg[k];
      if (letter == 'f') fake = true;
      if (letter == 'N') other_namespace = true;
      if (std::string_view("sfnv").find(letter) != std::string_view::npos) continue;
      if (std::string_view("oNt").find(letter) == std::string_view::npos)
        return refuse(kName, std::string("unknown option -") + letter, kHelperUsage);
      const bool here = k + 1 < arg.size();
      if (!here && i + 1 >= argc)
        return refuse(kName, std::string("option -") + letter + " needs a value", kHelperUsage);
      const std::string value(here ? arg.substr(k + 1) : std::string_view(argv[++i]));
      if (letter == 'o') settings["options"].values.push_back(value);
      break;
    }
  }
  if (places.size() != 2)
    return refuse(kName, "usage: mount.etcfs E[,E...]/NAME DIR -o device=PATH[,node=NAME,...]",
                  kHelperUsage);
  settings["mountpoint"] = {{places[1]}};
  const Resolution resolved = resolve_settings(settings, places[0]);
  if (!resolved.valid)
    return refuse(kName, resolved.valid.message(),
                  resolved.bad_address ? int{kMountFailed} : kHelperUsage);
  Parsed parsed{.warnings = resolved.warnings};
  if (other_namespace) parsed.warnings.emplace_back("option -N has no effect; use nsenter");
  if (!fake) parsed.config = resolved.config;
  return parsed;
}

}  // namespace

std::string Config::fence_command() const {
  constexpr std::string_view kCommand = "command:";
  return fence_agent.starts_with(kCommand) ? fence_agent.substr(kCommand.size()) : std::string();
}

void Config::make_paths_absolute() {
  std::error_code none;
  if (const std::string command = fence_command(); !command.empty())
    if (const auto absolute = std::filesystem::absolute(command, none); !none)
      fence_agent = "command:" + absolute.string();
  for (std::string* path : {&ca_file, &cert_file, &key_file, &password_file, &members_file, &device,
                            &log_file, &handover_dir}) {
    std::error_code ignored;
    if (path->empty()) continue;
    const auto absolute = std::filesystem::absolute(*path, ignored);
    if (!ignored) *path = absolute.string();
  }
}

std::set<int> Config::named_descriptors() const {
  std::set<int> descriptors;
  for (const std::string& path :
       {ca_file, cert_file, key_file, password_file, device, log_file, fence_command(), config_file})
    for (const std::string_view directory : {"/dev/fd/", "/proc/self/fd/"})
      if (int fd = 0; path.starts_with(directory)) {
        std::from_chars(path.data() + directory.size(), path.data() + path.size(), fd);
        descriptors.insert(fd);
      }
  return descriptors;
}

std::optional<MountSource> parse_mount_source(std::string_view source) {
  source = trimmed(source);
  while (source.ends_with('/')) source.remove_suffix(1);
  const std::size_t slash = source.rfind('/');
  if (slash == std::string_view::npos || slash == 0 || source[slash - 1] == '/')
    return std::nullopt;
  MountSource out;
  const bool like_nfs = source[slash - 1] == ':';  // host:port:/name
  out.endpoints = input::split_list(source.substr(0, like_nfs ? slash - 1 : slash));
  out.fs_name = source.substr(slash + 1);
  if (out.endpoints.empty() || !meta::valid_fs_name(out.fs_name)) return std::nullopt;
  return out;
}

Parsed parse_command_line(int argc, const char* const* argv) {
  const std::string_view program = argc > 0 ? argv[0] : "etcfs";
  const std::string_view name = program.substr(program.rfind('/') + 1);
  if (name == "mount.etcfs" || name == "mount.fuse.etcfs" || name == "mount.fuseblk.etcfs")
    return parse_helper(argc, argv);
  return parse_etcfs(argc, argv);
}

}  // namespace etcfs::daemon
