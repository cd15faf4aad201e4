#include "cluster/scrub/report.h"

#include <algorithm>

#include "base/log.h"
#include "base/path_walk.h"
#include "check/check.h"
#include "rt/rt.h"
#include "volume/path_finder.h"

namespace etcfs::cluster::scrub {
namespace {

constexpr std::size_t kMostLogged = 10'000, kMostStored = 200;
constexpr std::size_t kStoredBytes = 512;  // of a text, so that the state fits a transaction

// The path of each finding's inode, or an empty string. It reads at the pass's rate.
Result<std::vector<std::string>> paths_of(Job& job,
                                          const std::vector<meta::ScrubFinding>& findings) {
  const auto read = [&job](const meta::RangeOp& op) -> Result<meta::RangeReply> {
    ETCFS_CHECK(job.pace());
    return job.read(op);
  };
  std::set<Ino> wanted;
  for (const meta::ScrubFinding& finding : findings) wanted.insert(finding.ino);
  volume::PathFinder finder(
      read, job.keys(), std::move(wanted),
      {volume::PathFinder::Search::kDamaged, job.page_keys(), job.pass().family_end});
  std::vector<std::string> paths(findings.size());
  for (std::size_t n = 0; n < findings.size(); ++n) {
    if (findings[n].ino == Ino{}) continue;
    ETCFS_TRY(paths[n], finder.path_of(findings[n].ino));
  }
  return paths;
}

meta::ScrubFinding shortened(meta::ScrubFinding finding) {
  for (std::string* text : {&finding.key, &finding.message, &finding.path})
    if (text->size() > kStoredBytes)
      text->replace(kStoredBytes / 2, text->size() - kStoredBytes, "...");
  return finding;
}

}  // namespace

Ino owner_of(const meta::Keys& keys, const std::string& key) {
  if (const auto chunk = keys.parse_extents(key)) return chunk->ino;
  if (const auto entry = keys.parse_dirent(key)) return entry->directory;
  return keys.parse_inode(key).value_or(Ino{});
}

check::Findings check_records(const meta::Keys& keys, const Records& records, Codes codes) {
  check::Image image(keys);
  for (const meta::KeyValue& kv : records) image.add(kv);
  check::Findings findings = check::check_all(image);
  std::erase_if(findings, [codes](const check::Finding& finding) {
    return std::find(codes.begin(), codes.end(), finding.code) == codes.end();
  });
  return findings;
}

void Report::add(std::string_view code, const std::string& key, std::string message, Ino ino,
                 std::string below) {
  std::string identity = std::string(code) + key + below;
  if (seen_.contains(identity) || ++count_ > kMostLogged) return;
  seen_.insert(std::move(identity));
  findings_.push_back({std::string(code), key, std::move(message),
                       ino == Ino{} ? owner_of(job_.keys(), key) : ino, std::move(below)});
}

void Report::add(const check::Finding& finding, Ino ino) {
  add(check::code_name(finding.code), finding.key, finding.message, ino);
}

Result<void> Report::verify(const std::vector<meta::RangeOp>& ops, Codes codes) {
  ETCFS_TRY(const meta::RangeReply reply, job_.snapshot(ops));
  for (const check::Finding& finding : check_records(job_.keys(), reply.kvs, codes)) add(finding);
  return job_.pace();
}

void Report::clear() {
  findings_.clear();
  seen_.clear();
  count_ = 0;
}

Result<void> Report::publish() {
  if (empty()) return {};
  ETCFS_TRY(const std::vector<std::string> paths, paths_of(job_, findings_));
  ETCFS_CHECK(job_.commit());  // a fenced node must not report its lost device as damage
  meta::ScrubPass& pass = job_.pass();
  for (auto path = paths.begin(); meta::ScrubFinding & finding : findings_) {
    if (const std::string& base = *path++; !base.empty()) {
      const auto entry = job_.keys().parse_dirent(finding.key);
      finding.path = path_below(base, entry ? '/' + entry->name : finding.path);
    }
    ETCFS_LOG_ERROR("the scrubber found damage", log::field("code", finding.code),
                    log::field("key", finding.key), log::field("path", finding.path),
                    log::field("detail", finding.message));
    if (pass.findings.size() < kMostStored) pass.findings.push_back(shortened(finding));
    rt::yield_to_all();
  }
  pass.finding_count += count_;
  if (pass.stage == meta::ScrubStage::kData) pass.damaged_files += count_;
  clear();
  return {};
}

}  // namespace etcfs::cluster::scrub
