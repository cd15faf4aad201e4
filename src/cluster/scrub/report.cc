#include "cluster/scrub/report.h"

#include <algorithm>
#include <map>

#include "base/log.h"
#include "check/check.h"
#include "rt/rt.h"

namespace etcfs::cluster::scrub {
namespace {

constexpr std::size_t kMostLogged = 10'000, kMostStored = 200;
constexpr std::size_t kStoredBytes = 512;  // of a text, so that the state fits a transaction

// Finds one name for each of some inodes.
class PathFinder {
 public:
  explicit PathFinder(Job& job) : job_(job) {}

  Result<void> find(const std::vector<meta::ScrubFinding>& findings) {
    for (const meta::ScrubFinding& finding : findings) {
      if (finding.ino == Ino{}) continue;
      if (finding.ino.is_directory()) {
        ETCFS_CHECK(want_directory(finding.ino));
      } else {
        wanted_.insert(finding.ino);
        places_.insert(Ino(finding.ino.family(), 0));  // most files stay where they were created
      }
    }
    ETCFS_CHECK(search_places());
    if (!wanted_.empty()) ETCFS_CHECK(search(job_.families("d", job_.pass().family_end)));
    for (const auto& [ino, entry] : names_) ETCFS_CHECK(want_directory(entry.directory));
    return search_places();
  }

  std::optional<std::string> path(Ino ino) const {
    std::string path;
    for (std::size_t depth = 0; ino != kRootIno; ++depth) {
      const auto found = names_.find(ino);
      if (found == names_.end() || depth > names_.size()) return std::nullopt;
      path.insert(0, '/' + found->second.name);
      ino = found->second.directory;
    }
    return path;
  }

 private:
  Result<void> want_directory(Ino ino) {
    while (ino != kRootIno && !names_.contains(ino) && wanted_.insert(ino).second) {
      ETCFS_CHECK(job_.pace());
      ETCFS_TRY(const meta::RangeReply reply, job_.read({job_.keys().inode(ino)}));
      if (reply.kvs.empty()) break;
      const auto inode = meta::decode_inode(reply.kvs[0].value);
      if (!inode) break;
      ino = inode->parent;
      places_.insert(ino);
    }
    return {};
  }

  Result<void> search_places() {
    for (const Ino directory : std::exchange(places_, {})) {
      meta::RangeOp op = under(job_.keys().entries(directory));
      op.limit = job_.page_keys();
      ETCFS_CHECK(search(meta::PagedRange(op)));
    }
    return {};
  }

  Result<void> search(meta::PagedRange pages) {
    return job_.sweep(std::move(pages), [this](const Records& page) -> Result<void> {
      for (const meta::KeyValue& kv : page) {
        const auto key = job_.keys().parse_dirent(kv.key);
        const auto entry = meta::decode_dirent(kv.value);
        if (key && entry && wanted_.erase(entry->ino) != 0) names_.emplace(entry->ino, *key);
      }
      return {};
    });
  }

  Job& job_;
  std::set<Ino> wanted_, places_;
  std::map<Ino, meta::Keys::DirentKey> names_;
};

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
  PathFinder paths(job_);
  ETCFS_CHECK(paths.find(findings_));
  ETCFS_CHECK(job_.commit());  // a fenced node must not report its lost device as damage
  meta::ScrubPass& pass = job_.pass();
  for (meta::ScrubFinding& finding : findings_) {
    if (const auto path = paths.path(finding.ino)) {
      const auto entry = job_.keys().parse_dirent(finding.key);
      finding.path = entry ? *path + '/' + entry->name : *path + finding.path;
      if (finding.path.empty()) finding.path = "/";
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
