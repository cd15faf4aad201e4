// etcfsctl volume replicate and volume receive.
#include <fmt/format.h>
#include <unistd.h>

#include <filesystem>

#include "base/text.h"
#include "ctl/replication/receiver.h"
#include "ctl/replication/sender.h"
#include "ctl/replication/transport.h"
#include "ctl/replication/verbs.h"

namespace etcfs::ctl::replication {
namespace {

constexpr Nanos kDefaultIdleTimeout = 900s;
constexpr std::uint64_t kMaxKept = 1000;

struct ReplicateOptions {
  meta::replication::Open open{.keep = 2};
  std::string via, command, device;
  Nanos idle_timeout = kDefaultIdleTimeout;
  bool yes = false;
};

class ReplicateCommand {
 public:
  ReplicateCommand(const ReplicateOptions& options, const Context& context)
      : options_(options), context_(context), path_(context.common.operands[0]) {}

  int run() {
    if (const char* problem = usage_problem())
      return context_.fail(fmt::format("{} (see etcfsctl volume replicate --help)", problem),
                           kUsage);
    if (!is_confirmed()) return context_.fail("nothing was done");
    const Result<SendReport> sent = replicate();
    progress_.clear();
    const std::string ending = transport_.close();
    if (!sent && sent.error() == Reason::kShutdown && !ending.empty())
      return context_.fail(fmt::format("{}; its command {}", sent.message(), ending));
    if (!sent) return reader_.report(sent.failure());
    report(*sent);
    return 0;
  }

 private:
  const char* usage_problem() const {
    const meta::replication::Open& open = options_.open;
    if (!options_.via.empty() && !options_.command.empty()) return "pass either --via or --command";
    if (open.keep == 0 || open.keep > kMaxKept) return "--keep must be between 1 and 1000";
    if (open.force && !open.reverse) return "--force needs --reverse";
    if (open.discard && !open.reverse && !open.full) return "--discard needs --reverse or --full";
    return nullptr;
  }

  // Scripts have passed --discard without --yes since release 0.3, so only a terminal is asked.
  bool is_confirmed() const {
    if (!options_.open.discard || options_.yes || ::isatty(STDIN_FILENO) != 1) return true;
    const std::string& destination = context_.common.operands[1];
    return context_.confirm(
        fmt::format("This permanently deletes the files of {} that {} does not have.\n"
                    "Type the name of the destination volume to continue: ",
                    in_quotes(destination), in_quotes(path_)),
        split_name(destination).second);
  }

  std::vector<std::string> receiver_command() const {
    if (!options_.command.empty()) return {"/bin/sh", "-c", options_.command};
    if (!options_.via.empty()) return {"/bin/sh", "-c", options_.via + " etcfsctl volume receive"};
    std::error_code ignored;
    return {std::filesystem::read_symlink("/proc/self/exe", ignored), "volume", "receive"};
  }

  Result<SendReport> replicate() {
    ETCFS_TRY(const MountedVolume found, resolve_volume(path_));
    Site site(found.mountpoint, progress_);
    ETCFS_CHECK(site.select(found.volume));
    ETCFS_CHECK(reader_.open_device(options_.device));
    ETCFS_CHECK(transport_.start(receiver_command()));
    channel_.emplace(transport_.input(), transport_.output(), "the destination",
                     options_.idle_timeout);
    meta::replication::Open open = options_.open;
    open.destination = context_.common.operands[1];
    return Sender(site, reader_, *channel_, progress_).run(open);
  }

  void report(const SendReport& sent) {
    for (const std::string& warning : sent.warnings)
      context_.err << "etcfsctl: warning: " << escape_controls(warning) << '\n';
    if (context_.common.json) {
      Json json;
      json.begin_object().field("peer", sent.destination).field("snapshot", sent.snapshot);
      sent.base.empty() ? json.null_field("since") : json.field("since", sent.base);
      sent.kept.empty() ? json.null_field("kept_snapshot") : json.field("kept_snapshot", sent.kept);
      json.field("changed_inodes", sent.changed_inodes).field("data_bytes", sent.data_bytes);
      json.field("sent_bytes", channel_->bytes_written());
      json.field("resumed_bytes", sent.resumed_bytes).begin_array("removed_snapshots");
      for (const std::string& name : sent.removed) json.item(name);
      context_.out << json.end().end().text();
      return;
    }
    context_.out << fmt::format(
        "replicated {} to {} (changed inodes: {}, sent: {}{})\n", escape_controls(path_),
        escape_controls(context_.common.operands[1]), sent.changed_inodes,
        human_bytes(channel_->bytes_written()),
        sent.resumed_bytes == 0 ? "" : ", resumed after " + human_bytes(sent.resumed_bytes));
    if (!sent.kept.empty())
      context_.out << fmt::format("its previous files are in the snapshot {}\n",
                                  escape_controls(sent.kept));
    for (const std::string& name : sent.removed)
      context_.out << "removed the copy's snapshot " << escape_controls(name) << '\n';
  }

  const ReplicateOptions& options_;
  const Context& context_;
  const std::string& path_;
  Progress progress_{context_.err};
  dump::SnapshotReader reader_{context_};
  Transport transport_;
  std::optional<Channel> channel_;
};

int receive(const Common& common, Nanos idle_timeout, std::ostream& err) {
  if (::isatty(STDIN_FILENO) == 1 || ::isatty(STDOUT_FILENO) == 1)
    return fail(err, "etcfsctl volume replicate runs this command, through a pipe and no terminal");
  Channel channel(STDIN_FILENO, STDOUT_FILENO, "the source", idle_timeout);
  std::ostream nowhere(nullptr);  // the sender shows the progress
  Progress progress(nowhere);
  const Result<void> done =
      Receiver(channel, common.operands.empty() ? "" : common.operands[0], progress).run();
  if (done) return 0;
  if (!channel.is_greeted() || !channel.write(FrameKind::kError, done.message()))
    return fail(err, done.message());
  return kFailed;
}

Option idle_option(Nanos& timeout) {
  return duration_option("--idle-timeout", timeout,
                         "Give up if the other side is silent for so long (default: 900s)", 100ms,
                         86400s);
}

}  // namespace
}  // namespace etcfs::ctl::replication

namespace etcfs::ctl {

Verb volume_replicate_verb() {
  const auto options = std::make_shared<replication::ReplicateOptions>();
  meta::replication::Open& open = options->open;
  return {
      .name = "replicate",
      .help = "Create or update a read-only copy of a volume, usually on another filesystem",
      .options = {text_option("--via", "COMMAND", options->via,
                              "Reach the destination's host with this, such as 'ssh backup' "
                              "(default: it is this host)"),
                  text_option("--command", "COMMAND", options->command,
                              "Instead of --via: a shell command whose input and output lead to "
                              "'etcfsctl volume receive'"),
                  count_option("--keep", open.keep,
                               "Number of received snapshots that the copy keeps (default: 2)"),
                  flag_option("--reverse", open.reverse,
                              "Turn the former source of this promoted volume into its copy"),
                  flag_option("--force", open.force,
                              "With --reverse: even if the destination was promoted more recently"),
                  flag_option("--discard", open.discard,
                              "With --reverse or --full: keep no snapshot of the replaced files"),
                  flag_option("--yes", options->yes, "Do not ask before --discard"),
                  flag_option("--full", open.full,
                              "Send everything, even to the copy of another volume"),
                  replication::idle_option(options->idle_timeout),
                  dump::device_option(options->device)},
      .positionals = {{.name = "PATH", .help = "The volume", .selects_mount = true},
                      {"DESTINATION", "The path of the copy, on the destination's host"}},
      .run = [options](const Context& context) {
        return replication::ReplicateCommand(*options, context).run();
      }};
}

Verb volume_receive_verb() {
  const auto timeout = std::make_shared<Nanos>(replication::kDefaultIdleTimeout);
  return {.name = "receive",
          .help = "Serve 'volume replicate' on standard input and output",
          .options = {replication::idle_option(*timeout)},
          .positionals = {{"DIRECTORY", "Accept only volumes in this directory",
                           /*optional=*/true}},
          .run_without_etcd = [timeout](const Common& common, std::ostream&, std::ostream& err) {
            return replication::receive(common, *timeout, err);
          }};
}

}  // namespace etcfs::ctl
