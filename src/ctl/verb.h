// Declares a verb of etcfsctl without CLI11. Define `Verb NAME_verb()` in the verb's own file and
// list NAME in verbs.def:
//
//   Verb destroy_verb() {
//     auto yes = std::make_shared<bool>();
//     return {.name = "destroy",
//             .help = "Delete a filesystem",
//             .options = {flag_option("--yes", *yes, "Do not ask")},
//             .run = [yes](const Context& context) { return destroy(context, *yes); }};
//   }
//
// Every verb also accepts --json and --yes. Unless it sets `run_without_etcd`, it accepts --config
// and the connection options, and a mount point unless it declares `positionals`.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "ctl/session.h"

namespace etcfs::ctl {

struct Option {
  std::string name;        // "--dry-run" or "-n,--dry-run"
  std::string value_name;  // "FILE"; empty for a flag
  std::string help;
  std::function<Result<void>(const std::string&)> set;  // stores the value
  bool repeatable = false;                              // `set` is called for each occurrence
};

// A count as people type it: 024, 1,000,000, 1_000, 1.5M (units of 1000), 2Mi (of 1024) or 0x100.
std::optional<std::uint64_t> parse_typed_count(std::string_view text);

// Each option writes to `value`, which must live as long as the verb. State defaults in `help`.
Option flag_option(std::string name, bool& value, std::string help);
Option dry_run_option(bool& value);
Option text_option(std::string name, std::string value_name, std::string& value, std::string help);
Option count_option(std::string name, std::uint64_t& value, std::string help);
Option size_option(std::string name, std::uint64_t& bytes, std::string help);  // 64K, 50M/s
Option duration_option(std::string name, Nanos& value, std::string help, Nanos least = 100ms,
                       Nanos most = 600s);

// The arguments besides the mount point. They arrive in Common::operands.
enum class Operands {
  kNone,
  kNode,   // exactly one
  kNodes,  // one or more
  kPath,   // optional; relative to Common::mountpoint, or else to the root of the filesystem
};

// An argument in a fixed position, such as FILE in `backup MOUNTPOINT FILE`.
struct Positional {
  std::string name;
  std::string help;
  bool optional = false;       // only the last ones; Common::operands then ends before it
  bool selects_mount = false;  // a path on the mount that supplies the connection options
  bool repeats = false;        // only the last one
};

struct Verb {
  std::string name;
  std::string help;
  std::vector<Option> options;
  Operands operands = Operands::kNone;
  std::vector<Positional> positionals;  // instead of `operands`; they arrive in Common::operands

  // Rewrites the other accepted forms of the operands into one. An error is a usage error.
  std::function<Result<void>(std::vector<std::string>& operands)> normalize;
  // Says what is wrong with the combination of arguments, or returns null. It runs before a
  // positional selects the mount.
  std::function<const char*(const Common&)> misuse;

  std::string exit_help;  // replaces the standard "Exit status: ..." line of --help
  int usage_status = kUsage;
  int failed_status = kFailed;  // when the etcd client cannot be set up

  // Set exactly one of the next four. The functions return the exit status.
  std::function<int(const Context&)> run;  // in a fiber, connected to etcd
  // Outside any runtime. --etcd and --fs may be missing. The function may call run_session().
  std::function<int(const Common&, std::ostream& out, std::ostream& err)> run_local;
  // In a fiber, for a verb that only talks to a mount. Common has only `json` and `operands`.
  std::function<int(const Common&, std::ostream& out, std::ostream& err)> run_without_etcd;
  std::vector<Verb> sub_verbs;
};

// The verbs listed in verbs.def.
std::vector<Verb> declared_verbs();

}  // namespace etcfs::ctl
