// etcfsctl scrub start|status|cancel. The commands only read and change the scrubber's state
// record; a mounted node does the work.
#include "meta/schema/scrub.h"

#include <fmt/format.h>

#include <algorithm>

#include "check/finding.h"
#include "ctl/output.h"
#include "ctl/progress/waiting.h"
#include "ctl/verb.h"
#include "meta/schema/records.h"

namespace etcfs::ctl {
namespace {

using meta::ScrubPass;
using meta::ScrubState;
constexpr int kFindings = 1, kScrubError = 3;
constexpr const char* kExitHelp =
    "Exit status: 0 success, 1 the awaited pass has findings, 2 usage error, 3 failure.";
constexpr std::uint64_t kUnset = UINT64_MAX;
constexpr Nanos kPoll = 100ms;
constexpr Nanos kAbandoned = std::chrono::minutes(3);  // live nodes take over before that

struct ScrubArguments {
  bool wait = false, read_data = false, restart = false;
  std::uint64_t key_rate = kUnset, data_rate = kUnset;
};

std::string_view stage_name(meta::ScrubStage stage) {
  constexpr std::array<std::string_view, 5> kNames{"inodes", "entries", "records", "verifying",
                                                   "data"};
  return kNames.at(static_cast<std::size_t>(stage));
}

std::string time_text(std::int64_t ms) { return utc(WallTime{ms / 1000}); }

void add_pass(Json& json, std::string_view key, const std::optional<ScrubPass>& pass) {
  if (!pass) {
    json.null_field(key);
    return;
  }
  json.begin_object(key)
      .field("pass", pass->number)
      .field("node", pass->node)
      .field("started", time_text(pass->started_ms));
  if (pass->completed_ms != 0)
    json.field("completed", time_text(pass->completed_ms));
  else
    json.field("stage", stage_name(pass->stage));
  json.field("percent", pass->percent())
      .field("resumed", pass->claims > 1)
      .field("read_data", pass->read_data)
      .field("inodes", pass->inodes)
      .field("keys", pass->keys)
      .field("read_bytes", pass->read_bytes)
      .field("unverified_bytes", pass->unverified_bytes)
      .field("reclaimed_bytes", pass->reclaimed_bytes)
      .field("reclaimed_orphans", pass->reclaimed_orphans)
      .field("reclaimed_records", pass->reclaimed_records)
      .field("finding_count", pass->finding_count)
      .begin_array("findings");
  for (const meta::ScrubFinding& finding : pass->findings)
    json.begin_object()
        .field("code", finding.code)
        .field("key", finding.key)
        .field("path", finding.path)
        .field("message", finding.message)
        .end();
  json.end().end();
}

void print_totals(const Context& context, const ScrubPass& pass) {
  std::ostream& out = context.out;
  out << fmt::format("  read:      {} keys, {} of file data\n", pass.keys,
                     human_bytes(pass.read_bytes))
      << fmt::format("  reclaimed: {} leaked, {} orphans, {} records of dead epochs\n",
                     human_bytes(pass.reclaimed_bytes), pass.reclaimed_orphans,
                     pass.reclaimed_records)
      << fmt::format("  findings:  {}\n", pass.finding_count);
  if (pass.findings.empty()) return;
  Table table({"CODE", "FILE OR KEY", "DETAIL"});
  for (const meta::ScrubFinding& finding : pass.findings)
    table.row({finding.code, finding.path.empty() ? finding.key : finding.path, finding.message});
  out << table.text();
  if (pass.finding_count > pass.findings.size()) out << "The node's log has further findings.\n";
  const auto media = [](const meta::ScrubFinding& f) { return f.is_about_data(); };
  if (std::any_of(pass.findings.begin(), pass.findings.end(), media))
    out << "Restore these files from an intact snapshot, a replica or a dump. Check the device.\n"
           "'etcfsctl volume repair VOLUME OTHER' takes the damaged blocks from a replica.\n"
           "'etcfsctl salvage FILE OUTPUT' copies the readable parts of a file.\n";
  if (!std::all_of(pass.findings.begin(), pass.findings.end(), media))
    out << "To repair the metadata, unmount all nodes and run etcfsctl fsck --repair "
        << context.common.offline_options() << '\n';
}

// Each verb returns its exit status, or etcd's error.
class ScrubCommand {
 public:
  ScrubCommand(const Context& context, const ScrubArguments& arguments)
      : c_(context), arguments_(arguments) {}

  Result<int> start() {
    ScrubPass request{.read_data = arguments_.read_data || arguments_.data_rate != kUnset};
    if (arguments_.key_rate != kUnset) request.key_rate = arguments_.key_rate;
    if (arguments_.data_rate != kUnset) request.data_rate = arguments_.data_rate;
    ETCFS_TRY(const bool started, change([&] {
                if (state_.current && !arguments_.restart) return false;
                state_.begin(request);
                return true;
              }));
    if (!started)
      return c_.fail(
          "a scrub is already in progress; wait for it with 'scrub status --wait', or replace it "
          "with 'scrub start --restart'",
          kScrubError);
    const std::uint64_t number = state_.passes;
    const Waiting waiting("a node to begin the scrub");
    const auto unclaimed = [&] {
      return in_progress(number) && state_.current && state_.current->claims == 0;
    };
    for (const Time deadline = c_.deadline(); unclaimed() && rt::now() < deadline;) {
      rt::sleep_for(kPoll);
      ETCFS_CHECK(load());
    }
    ETCFS_TRY(const bool withdrawn, change([&] {
                if (!unclaimed()) return false;
                state_.current.reset();
                return true;
              }));
    if (withdrawn) return no_node();
    return arguments_.wait ? wait(number) : print();
  }

  Result<int> status() {
    ETCFS_CHECK(load());
    if (!arguments_.wait) return print();
    if (state_.current) return wait(state_.current->number);
    return state_.last ? wait(state_.last->number) : print();
  }

  Result<int> cancel() {
    ETCFS_TRY(const bool cancelled, change([this] {
                state_.idle_since_ms = meta::scrub_clock_ms();
                if (state_.current && state_.current->read_data)
                  state_.data_since_ms = state_.idle_since_ms;
                return std::exchange(state_.current, std::nullopt).has_value();
              }));
    if (c_.common.json)
      c_.out << Json().begin_object().field("cancelled", cancelled).end().text();
    else
      c_.out << (cancelled ? "The scrub was cancelled.\n" : "No scrub is in progress.\n");
    return 0;
  }

 private:
  bool in_progress(std::uint64_t number) const {
    return state_.current && state_.current->number == number;
  }

  int no_node() const {
    return c_.fail(
        "no node runs the scrub: it needs a mount of release 0.2 or later without noscrub. To "
        "check an unmounted filesystem, run " +
            c_.common.command("fsck"),
        kScrubError);
  }

  Result<void> load() {
    ETCFS_TRY(const meta::RangeReply reply,
              c_.kv.range({meta::scrub_key(c_.keys)}, {}, c_.deadline()));
    state_ = meta::scrub_state_of(reply);
    return {};
  }

  // Applies `edit` to the newest state and stores it, unless `edit` returns false.
  Result<bool> change(const std::function<bool()>& edit) {
    for (;;) {
      ETCFS_CHECK(load());
      if (!edit()) return false;
      state_.nonce = rt::Runtime::current().random() | 1;
      const auto stored = meta::store_scrub_state(
          c_.kv, c_.keys, state_, {.success = {meta::delete_scrub_journal(c_.keys)}},
          c_.deadline());
      if (stored) return true;
      if (stored.error() != Reason::kConflict) return stored.error();
    }
  }

  // Whether the current pass belongs to a node that is still a member.
  Result<bool> claimed() const {
    if (!state_.current || !meta::valid_node_name(state_.current->node)) return false;
    ETCFS_TRY(const meta::RangeReply reply,
              c_.kv.range({c_.keys.epoch(state_.current->node)}, {}, c_.deadline()));
    return !reply.kvs.empty() && reply.kvs[0].value == meta::encode_epoch(state_.current->epoch);
  }

  Result<int> wait(std::uint64_t number) {
    const Waiting waiting("the scrub to end; 'etcfsctl scrub status' shows its progress");
    Time progress_at = rt::now();
    for (Time claim_by = c_.deadline(); in_progress(number);) {
      rt::sleep_for(2 * kPoll);
      const Revision before = state_.revision;
      ETCFS_CHECK(load());
      ETCFS_TRY(const bool running, claimed());
      if (state_.revision != before) progress_at = rt::now();
      if (running || state_.revision != before) claim_by = c_.deadline();
      if (rt::now() > std::min(claim_by, progress_at + kAbandoned)) return no_node();
    }
    if (!state_.last || state_.last->number < number)
      return c_.fail("the scrub was cancelled", kScrubError);
    const int status = state_.last->finding_count == 0 ? 0 : kFindings;
    ETCFS_CHECK(print());
    return status;
  }

  Result<int> print() const {
    ETCFS_TRY(const bool running, claimed());
    if (c_.common.json) {
      const char* active = running ? "running" : "waiting";
      Json json;
      json.begin_object()
          .field("fs", c_.common.fs_name)
          .field("state", state_.current ? active : "idle");
      add_pass(json, "current", state_.current);
      add_pass(json, "last", state_.last);
      add_pass(json, "last_data", state_.last_data);
      c_.out << json.end().text();
      return 0;
    }
    if (const auto& pass = state_.current) {
      c_.out << fmt::format("Pass {} is {}: {}% ({}), started {}\n", pass->number,
                            running ? "running on " + pass->node : "waiting for a node",
                            pass->percent(), stage_name(pass->stage), time_text(pass->started_ms));
      print_totals(c_, *pass);
    }
    if (const auto& pass = state_.last) {
      c_.out << fmt::format("Pass {} completed on {} at {}\n", pass->number,
                            check::printable(pass->node), time_text(pass->completed_ms));
      print_totals(c_, *pass);
    } else {
      c_.out << "No pass has completed yet.\n";
    }
    if (const auto& pass = state_.last_data; pass && state_.last && !state_.last->read_data) {
      c_.out << fmt::format("Pass {} was the last to read file data, and completed at {}\n",
                            pass->number, time_text(pass->completed_ms));
      if (pass->finding_count > 0) print_totals(c_, *pass);
    }
    return 0;
  }

  const Context& c_;
  const ScrubArguments& arguments_;
  ScrubState state_;
};

Verb sub_verb(Verb verb, const std::shared_ptr<ScrubArguments>& arguments,
              Result<int> (ScrubCommand::*run)()) {
  verb.exit_help = kExitHelp;
  verb.failed_status = kScrubError;
  verb.run = [arguments, run](const Context& context) {
    const auto known = context.kv.range({meta::scrub_key(context.keys)}, {}, context.deadline());
    if (!known) return context.fail_etcd(known.error(), kScrubError);
    const auto super = context.kv.range({context.keys.super()}, {}, context.deadline());
    if (super && super->kvs.empty() && known->kvs.empty()) return context.fail_absent(kScrubError);
    const Result<int> status =
        super ? (ScrubCommand(context, *arguments).*run)() : Result<int>(super.error());
    return status ? *status : context.fail_etcd(status.error(), kScrubError);
  };
  return verb;
}

}  // namespace

Verb scrub_verb() {
  const auto a = std::make_shared<ScrubArguments>();
  const Option wait = flag_option("-w,--wait", a->wait, "Wait until the pass has completed");
  const Verb start{
      .name = "start",
      .help = "Start a pass on one of the mounted nodes",
      .options = {
          wait,
          flag_option("--data", a->read_data, "Also verify all file data and name damaged files"),
          count_option("--rate", a->key_rate,
                       "Keys per second; 0: unlimited (default: the node's scrub-rate)"),
          size_option("--data-rate", a->data_rate,
                      "Bytes per second; 0: unlimited; implies --data (default: the node's "
                      "scrub-data-rate)"),
          flag_option("--restart", a->restart, "Replace a pass that is in progress")}};
  const Verb status{
      .name = "status", .help = "Show the current pass and the last result", .options = {wait}};
  const Verb cancel{.name = "cancel", .help = "Cancel the current pass"};
  return {.name = "scrub",
          .help = "Check a mounted filesystem and reclaim leaked space",
          .exit_help = kExitHelp,
          .sub_verbs = {sub_verb(start, a, &ScrubCommand::start),
                        sub_verb(status, a, &ScrubCommand::status),
                        sub_verb(cancel, a, &ScrubCommand::cancel)}};
}

}  // namespace etcfs::ctl
