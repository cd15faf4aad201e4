// etcfsctl volume replicate, volume repair and volume receive.
#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>

#include "base/text.h"
#include "ctl/replication/block_repair.h"
#include "ctl/replication/block_server.h"
#include "ctl/replication/descriptor_pipe.h"
#include "ctl/replication/local_mount.h"
#include "ctl/replication/transport.h"
#include "ctl/replication/verbs.h"
#include "replica/receiver.h"
#include "replica/sender.h"

namespace etcfs::ctl::replication {
namespace {

constexpr Nanos kDefaultIdleTimeout = 900s;

struct SessionOptions {
  Route route;
  std::string device;
  Nanos idle_timeout = kDefaultIdleTimeout;
};

// The volume of the first operand, and a pipe to `volume receive`.
class Session {
 public:
  Session(const SessionOptions& options, const Context& context)
      : options_(options), context_(context) {}

  // Calls `Result<Report> body(site, reader, channel, progress)`. Prints the error, if there is
  // one.
  template <class Report, class Body>
  std::optional<Report> run(const Body& body) {
    const Result<void> opened = open();
    Result<Report> report =
        opened ? body(*site_, reader_, *channel_, progress_) : Result<Report>(opened.failure());
    progress_.clear();
    const std::string ending = transport_.close();
    if (report) return std::move(*report);
    if (report.error() == Reason::kShutdown && !ending.empty())
      context_.fail(fmt::format("{}; its command {}", report.message(), ending));
    else
      reader_.report(report.failure());
    return std::nullopt;
  }
  std::uint64_t bytes_written() const { return channel_->bytes_written(); }

 private:
  Result<void> open() {
    ETCFS_TRY(const MountedVolume found, resolve_volume(context_.common.operands[0]));
    ETCFS_CHECK(site_.emplace(std::make_shared<LocalMount>(found.mountpoint, progress_))
                    .select(found.volume));
    ETCFS_CHECK(reader_.open_device(options_.device));
    ETCFS_CHECK(transport_.connect(options_.route));
    pipe_.emplace(transport_.input(), transport_.output(), "the destination",
                  options_.idle_timeout);
    channel_.emplace(*pipe_, pipe_->peer());
    return {};
  }

  const SessionOptions& options_;
  const Context& context_;
  Progress progress_{context_.err};
  std::optional<replica::Site> site_;
  dump::SnapshotReader reader_{context_};
  Transport transport_;
  std::optional<DescriptorPipe> pipe_;
  std::optional<replica::Channel> channel_;
};

constexpr const char* kTwoRoutes = "pass either --via or --command";

struct ReplicateOptions : SessionOptions {
  meta::replication::Open open{.keep = meta::kDefaultKeep};
  bool yes = false, snapshots = false, dry_run = false;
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
    meta::replication::Open open = options_.open;
    open.destination = context_.common.operands[1];
    const auto send = [&](replica::Site& site, dump::SnapshotReader& reader,
                          replica::Channel& channel, Progress& progress) {
      const replica::SnapshotSource source(reader.device(), [&reader] { return reader.catalog(); });
      replica::Sender sender(site, source, channel,
                             [&progress](auto... state) { progress.show(state...); });
      auto report = options_.dry_run ? sender.preview(open, options_.snapshots)
                                     : sender.run(open, options_.snapshots);
      if (!report && !options_.dry_run) {
        progress.clear();
        print_snapshots(sender.unfinished(), context_.err);
      }
      return report;
    };
    const auto sent = session_.run<replica::SendReport>(send);
    if (!sent) return kFailed;
    for (const std::string& warning : sent->warnings)
      context_.err << "etcfsctl: warning: " << escape_controls(warning) << '\n';
    context_.common.json ? print_json(*sent) : print_text(*sent);
    return 0;
  }

 private:
  const char* usage_problem() const {
    const meta::replication::Open& open = options_.open;
    if (!options_.route.via.empty() && !options_.route.command.empty()) return kTwoRoutes;
    if (open.keep == 0 || open.keep > meta::kMaxKeep) return "--keep must be between 1 and 1000";
    if (open.force && !open.reverse) return "--force needs --reverse";
    if (open.discard && !open.reverse && !open.full) return "--discard needs --reverse or --full";
    return nullptr;
  }

  // Scripts have passed --discard without --yes since release 0.3, so only a terminal is asked.
  bool is_confirmed() const {
    if (!options_.open.discard || options_.yes || options_.dry_run || ::isatty(STDIN_FILENO) != 1)
      return true;
    const std::string& destination = context_.common.operands[1];
    return context_.confirm(
        fmt::format("This permanently deletes the files of {} that {} does not have.\n"
                    "Type the name of the destination volume to continue: ",
                    in_quotes(destination), in_quotes(path_)),
        split_name(destination).second);
  }

  void print_json(const replica::SendReport& sent) {
    Json json;
    json.begin_object().field("peer", sent.destination).field("snapshot", sent.snapshot);
    sent.base.empty() ? json.null_field("since") : json.field("since", sent.base);
    sent.kept.empty() ? json.null_field("kept_snapshot") : json.field("kept_snapshot", sent.kept);
    json.field("changed_inodes", sent.changed_inodes).field("data_bytes", sent.data_bytes);
    json.field("sent_bytes", session_.bytes_written());
    json.field("resumed_bytes", sent.resumed_bytes).begin_array("removed_snapshots");
    for (const std::string& name : sent.removed) json.item(name);
    json.end().begin_array("sent_snapshots");
    for (const std::string& name : sent.carried) json.item(name);
    context_.out << json.end().field("dry_run", options_.dry_run).end().text();
  }

  void print_text(const replica::SendReport& sent) {
    std::ostream& out = context_.out;
    const bool dry = options_.dry_run;
    const std::string what = escape_controls(path_ + " to " + context_.common.operands[1]);
    if (dry)
      out << fmt::format(
          "would replicate {} ({})\n", what,
          sent.base.empty() ? "everything" : "the changes since " + escape_controls(sent.base));
    else
      out << fmt::format(
          "replicated {} (changed inodes: {}, sent: {}{})\n", what, sent.changed_inodes,
          human_bytes(session_.bytes_written()),
          sent.resumed_bytes == 0 ? "" : ", resumed after " + human_bytes(sent.resumed_bytes));
    if (dry && options_.open.discard) out << "would discard the destination's own files\n";
    print_snapshots(sent, out);
  }

  void print_snapshots(const replica::SendReport& sent, std::ostream& out) const {
    const bool dry = options_.dry_run;
    if (!sent.kept.empty())
      out << fmt::format("its previous files {} in the snapshot {}\n", dry ? "would be" : "are",
                         escape_controls(sent.kept));
    const char* const removed = dry ? "would remove" : "removed";
    for (const std::string& name : sent.carried)
      out << (dry ? "would send" : "sent") << " the snapshot " << escape_controls(name) << '\n';
    for (const std::string& name : sent.removed)
      out << removed << " the replica's snapshot " << escape_controls(name) << '\n';
    for (const std::string& name : sent.removed_here)
      out << fmt::format("{} the received snapshot {} of {}\n", removed, escape_controls(name),
                         escape_controls(path_));
  }

  const ReplicateOptions& options_;
  const Context& context_;
  const std::string& path_;
  Session session_{options_, context_};
};

struct RepairOptions : SessionOptions {
  BlockRepair::Options repair;
};

void print_repairs(const RepairReport& report, bool dry_run, const Context& context) {
  if (Json json; context.common.json) {
    json.begin_object().field("snapshot", report.snapshot).field("read_files", report.read_files);
    json.field("dry_run", dry_run).begin_array("files");
    for (const RepairedFile& file : report.files) {
      json.begin_object().field("path", file.path).field("damaged_blocks", file.damaged_blocks);
      json.field("repaired_blocks", file.repaired_blocks);
      (file.problem.empty() ? json.null_field("problem") : json.field("problem", file.problem))
          .end();
    }
    json.end().begin_array("not_covered");
    for (const std::string& path : report.not_covered) json.item(path);
    context.out << json.end().end().text();
    return;
  }
  for (const RepairedFile& file : report.files)
    context.out << fmt::format("{} {} of {} damaged blocks in {}{}\n",
                               dry_run ? "would repair" : "repaired", file.repaired_blocks,
                               file.damaged_blocks, in_quotes(file.path),
                               file.problem.empty() ? "" : "; " + escape_controls(file.problem));
  for (const std::string& path : report.not_covered)
    context.out << "cannot repair " << in_quotes(path) << ", which the last transfer lacks\n";
  context.out << fmt::format(
      "read {} files of the snapshot {}, of which {} had damage. Later writes are not covered; "
      "scrub the data to see what remains\n",
      report.read_files, escape_controls(report.snapshot), report.files.size());
}

int repair_volume(const RepairOptions& options, const Context& context) {
  if (!options.route.via.empty() && !options.route.command.empty())
    return context.fail(fmt::format("{} (see etcfsctl volume repair --help)", kTwoRoutes), kUsage);
  const auto report = Session(options, context).run<RepairReport>([&](auto&... parts) {
    return BlockRepair(parts..., options.repair).run(context.common.operands[1]);
  });
  if (!report) return kFailed;
  print_repairs(*report, options.repair.dry_run, context);
  const auto repaired = [](const RepairedFile& file) { return file.problem.empty(); };
  return report->not_covered.empty() && std::ranges::all_of(report->files, repaired) ? 0 : kFailed;
}

Result<void> serve_channel(replica::Channel& channel, const replica::Locate& locate) {
  ETCFS_TRY(const replica::Frame first, channel.read());
  if (first.kind != replica::FrameKind::kOpenForRepair)
    return replica::Receiver(channel, locate).run(first);
  return serve_blocks(channel, locate, std::string(first.payload));
}

int receive(const Common& common, Nanos idle_timeout, std::ostream& err) {
  if (::isatty(STDIN_FILENO) == 1 || ::isatty(STDOUT_FILENO) == 1)
    return fail(err, "etcfsctl volume replicate runs this command, through a pipe and no terminal");
  DescriptorPipe pipe(STDIN_FILENO, STDOUT_FILENO, "the source", idle_timeout);
  replica::Channel channel(pipe, pipe.peer());
  std::ostream nowhere(nullptr);  // the sender shows the progress
  Progress progress(nowhere);
  const Result<void> done = serve_channel(
      channel, locate_within(common.operands.empty() ? "" : common.operands[0], progress));
  if (done) return 0;
  if (!channel.is_greeted() || !channel.write(replica::FrameKind::kError, done.message()))
    return fail(err, done.message());
  return kFailed;
}

// The systemd unit passes "unchanged" unless KEEP is set.
Option keep_option(meta::replication::Open& open) {
  Option option = count_option("--keep", open.keep,
                               "Number of received snapshots that the replica keeps from now on "
                               "(default: unchanged, at first 2)");
  option.set = [&open, set = option.set](const std::string& text) {
    open.keep_given = text != "unchanged";
    return open.keep_given ? set(text) : Result<void>();
  };
  return option;
}

Option idle_option(Nanos& timeout) {
  return duration_option("--idle-timeout", timeout,
                         "Give up if the other side is silent for so long (default: 900s)", 100ms,
                         86400s);
}

// Surrounds a verb's own options.
std::vector<Option> with_session(SessionOptions& session, std::vector<Option> options) {
  options.insert(options.begin(), {text_option("--via", "COMMAND", session.route.via,
                                               "Reach the other side's host with this, such as "
                                               "'ssh backup' (default: it is this host)"),
                                   text_option("--command", "COMMAND", session.route.command,
                                               "Instead of --via: a shell command whose input and "
                                               "output lead to 'etcfsctl volume receive'")});
  options.push_back(idle_option(session.idle_timeout));
  options.push_back(dump::device_option(session.device));
  return options;
}

}  // namespace
}  // namespace etcfs::ctl::replication

namespace etcfs::ctl {

Verb volume_replicate_verb() {
  const auto options = std::make_shared<replication::ReplicateOptions>();
  meta::replication::Open& open = options->open;
  return {.name = "replicate",
          .help = "Create or update a read-only replica of a volume, usually on another filesystem",
          .options = replication::with_session(
              *options,
              {replication::keep_option(open),
               flag_option("--snapshots", options->snapshots,
                           "Also send the volume's own snapshots that the replica lacks"),
               dry_run_option(options->dry_run),
               flag_option("--reverse", open.reverse,
                           "Turn the former source of this promoted volume into its replica"),
               flag_option("--force", open.force,
                           "With --reverse: even if the destination was promoted more recently"),
               flag_option("--discard", open.discard,
                           "With --reverse or --full: keep no snapshot of the replaced files"),
               flag_option("--yes", options->yes, "Do not ask before --discard"),
               flag_option("--full", open.full,
                           "Send everything, even to the replica of another volume")}),
          .positionals = {{.name = "PATH", .help = "The volume", .selects_mount = true},
                          {"DESTINATION", "The path of the replica, on the destination's host"}},
          .run = [options](const Context& context) {
            return replication::ReplicateCommand(*options, context).run();
          }};
}

Verb volume_repair_verb() {
  const auto options = std::make_shared<replication::RepairOptions>();
  return {
      .name = "repair",
      .help =
          "Restore damaged blocks of a volume from its replica, or of a replica from its source",
      .options = replication::with_session(
          *options, {flag_option("--all", options->repair.all,
                                 "Read all files, not only those that the scrubber lists"),
                     dry_run_option(options->repair.dry_run)}),
      .positionals = {{.name = "PATH", .help = "The damaged volume", .selects_mount = true},
                      {"OTHER", "The path of its replica or source, on that one's host"}},
      .run = [options](const Context& context) {
        return replication::repair_volume(*options, context);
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
