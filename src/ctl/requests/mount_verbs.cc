// The command lines of defrag, evacuate, trim and sync.
#include "base/text.h"
#include "ctl/commands.h"
#include "ctl/output.h"
#include "ctl/sync.h"
#include "ctl/verb.h"
#include "input/values.h"

namespace etcfs::ctl {
namespace {

Option move_rate_option(std::uint64_t& bytes) {
  bytes = 50 * kMiB;
  return {"--rate", "SIZE", "Bytes to move per second, at least 1M (default: 50M)",
          [&bytes](const std::string& text) -> Result<void> {
            bytes = input::parse_rate(text).value_or(0);
            if (bytes >= kMiB) return {};
            return invalid(in_quotes(text) + " is not a size of at least 1M, such as 50M");
          }};
}

Positional local_mount_operand() { return {"MOUNTPOINT", "Where the filesystem is mounted"}; }

// For a command whose only result is its exit status.
Verb silent_verb(std::string name, std::string help,
                 int (*command)(const std::string& mountpoint, std::ostream& err)) {
  return {
      .name = std::move(name),
      .help = std::move(help),
      .positionals = {local_mount_operand()},
      .run_without_etcd = [command](const Common& common, std::ostream& out, std::ostream& err) {
        const int status = command(common.operands[0], err);
        if (status == 0 && common.json) out << Json().begin_object().end().text();
        return status;
      }};
}

}  // namespace

Verb defrag_verb() {
  const auto options = std::make_shared<DefragOptions>();
  return {
      .name = "defrag",
      .help = "Defragment files, through their mount on this host",
      .options = {move_rate_option(options->rate_bytes)},
      .positionals = {{.name = "PATH",
                       .help = "Files, or directories with all that is below them",
                       .repeats = true}},
      .run_without_etcd = [options](const Common& common, std::ostream& out, std::ostream& err) {
        options->paths = common.operands;
        options->json = common.json;
        return defrag(*options, out, err);
      }};
}

Verb evacuate_verb() {
  const auto options = std::make_shared<EvacuateOptions>();
  const auto set_percent = [options](std::string_view text) -> Result<void> {
    const std::uint64_t percent =
        parse_typed_count(text.substr(0, text.size() - text.ends_with('%'))).value_or(0);
    if (percent == 0 || percent > 100)
      return invalid(in_quotes(text) + " is not a percentage from 1 to 100");
    options->percent = static_cast<unsigned>(percent);
    return {};
  };
  return {
      .name = "evacuate",
      .help = "Join scattered free space by moving data out of almost empty arenas",
      .options = {{"--used", "PERCENT", "Empty the arenas that are at most so full (default: 25)",
                   set_percent},
                  move_rate_option(options->rate_bytes)},
      .positionals = {local_mount_operand()},
      .run_without_etcd = [options](const Common& common, std::ostream& out, std::ostream& err) {
        options->mountpoint = common.operands[0];
        options->json = common.json;
        return evacuate(*options, out, err);
      }};
}

Verb trim_verb() {
  return silent_verb("trim", "Tell the disk which space is free; needs a mount here with --discard",
                     trim);
}

Verb sync_verb() {
  return silent_verb("sync", "Wait until all changes through a mount here are durable", sync_mount);
}

}  // namespace etcfs::ctl
