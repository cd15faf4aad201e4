#include "sim/history_check/judge.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "sim/history_check/objects.h"

namespace etcfs::history_check {
namespace {

constexpr std::size_t kMostBefore = 3, kMostShown = 40;

// The operations that tell what happened: those under way with the one that is not explained, the
// last that had an effect before it, and the last that have to do with it.
template <class Model>
std::vector<std::size_t> around(const Object<Model>& object, std::size_t at) {
  const auto& all = object.operations;
  std::vector<std::size_t> shown, by_call(all.size());
  for (std::size_t i = 0; i < all.size(); i++) by_call[i] = i;
  std::stable_sort(by_call.begin(), by_call.end(),
                   [&](std::size_t a, std::size_t b) { return all[a].called > all[b].called; });
  std::size_t before = 0, related = 0, maybe = 0;
  for (std::size_t i : by_call) {
    const auto& o = all[i];
    if (i == at || o.called > all[at].returned) continue;
    const bool overlaps = o.known() && o.returned >= all[at].called;
    const bool changes = !object.model.changes_nothing(o.op);
    if (overlaps || (o.known() && changes && before < kMostBefore)) {
      before += !overlaps;
      shown.push_back(i);
    } else if (object.model.related(all[at].op, o.op) && related < kMostBefore) {
      related++;
      shown.push_back(i);
    } else if (!o.known() && changes && maybe < kMostBefore) {
      maybe++;
      shown.push_back(i);
    }
    if (shown.size() == kMostShown) break;
  }
  std::reverse(shown.begin(), shown.end());
  return shown;
}

template <class Model>
std::string explanation(const Object<Model>& object, const Finding<Model>& finding,
                        std::int64_t begin) {
  auto line = [&](std::size_t i) { return "\n    " + to_string(*object.calls[i], begin); };
  std::string text = "  no order explains" + line(finding.blocked);
  for (const std::string& why : object.model.explain(object.operations, finding.blocked))
    text += "\n  " + why;
  text += "\n  states before it:";
  for (const auto& state : finding.states) text += "\n    " + object.model.text(state);
  text += "\n  operations under way with it, and the last before (ms of call and return):";
  for (std::size_t i : around(object, finding.blocked)) text += line(i);
  return text;
}

// Checks the objects that have no verdict yet. `next` is the index of the first one's report.
template <class Model>
void judge_all(const Objects<Model>& objects, std::int64_t begin, Limits limits, Report& report,
               std::size_t& next) {
  for (auto& [name, object] : objects) {
    if (next == report.partitions.size())
      report.partitions.push_back({.name = name, .verdict = Verdict::kUnknown});
    PartitionReport& r = report.partitions[next++];
    if (r.verdict != Verdict::kUnknown) continue;
    const auto start = std::chrono::steady_clock::now();
    Finding<Model> finding;
    if (start > limits.until)
      finding.verdict = Verdict::kUnknown;
    else
      finding = check(object.model, object.operations, limits);
    r.verdict = finding.verdict;
    r.operations = object.operations.size();
    r.unknown = 0;
    for (const auto& o : object.operations) r.unknown += !o.known();
    r.configurations = finding.configurations;
    r.seconds += std::chrono::duration<double>(std::chrono::steady_clock::now() - start).count();
    if (finding.verdict == Verdict::kWrong) r.text = explanation(object, finding, begin);
  }
}

}  // namespace

Verdict Report::verdict() const {
  Verdict v = Verdict::kRight;
  for (const PartitionReport& p : partitions) {
    if (p.verdict == Verdict::kWrong) return Verdict::kWrong;
    if (p.verdict == Verdict::kUnknown) v = Verdict::kUnknown;
  }
  return v;
}

Report judge(const Events& events, Limits limits) {
  Report report;
  const AllObjects all = split(events.calls());
  report.bad_input = all.bad_input;
  report.not_judged = all.not_judged;
  if (!all.bad_input.empty()) return report;
  // A low limit first, so that one hard partition cannot use up the time and hide a violation in
  // another. The second pass retries the inconclusive partitions with the full limit.
  for (const std::size_t configurations : {limits.configurations / 100, limits.configurations}) {
    const Limits pass{limits.until, configurations};
    std::size_t next = 0;
    judge_all(all.cells, events.begin(), pass, report, next);
    judge_all(all.sizes, events.begin(), pass, report, next);
    judge_all(all.records, events.begin(), pass, report, next);
    judge_all(all.names, events.begin(), pass, report, next);
    judge_all(all.locks, events.begin(), pass, report, next);
    judge_all(all.epochs, events.begin(), pass, report, next);
  }
  return report;
}

std::string to_string(const PartitionReport& r) {
  static constexpr const char* kVerdicts[] = {"right", "WRONG", "unknown"};
  std::string s =
      fmt::format("{:<7} {}: {} operations, {} of unknown outcome, {} configurations, {:.3f} s",
                  kVerdicts[static_cast<int>(r.verdict)], r.name, r.operations, r.unknown,
                  r.configurations, r.seconds);
  return r.text.empty() ? s : s + "\n" + r.text;
}

}  // namespace etcfs::history_check
