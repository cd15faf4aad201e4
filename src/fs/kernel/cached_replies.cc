#include "fs/kernel/cached_replies.h"

#include <algorithm>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

namespace etcfs::fs {
namespace {

constexpr Nanos kExpiryMargin = 20ms;
// An expiry that takes longer than this is probably blocked.
constexpr Nanos kExpiryPatience = 5ms, kExpiryPatiencePerName = 20us;

}  // namespace

void CachedReplies::note_attributes(FamilyState& fam) {
  d_.unconfirmed.add();
  fam.kernel.replies.attributes_given_ = rt::now();
}

Time CachedReplies::note_timeout(ReplyMarks& marks, Nanos timeout) {
  if (auto* request = RequestContext::current()) request->note_timeout();
  d_.unconfirmed.add();
  marks.names_given_ = rt::now();
  const Time until = marks.names_given_ + timeout + kReplySlack;
  marks.names_until_ = std::max(marks.names_until_, until);
  return until;
}

void CachedReplies::mark(ReplyMarks& marks, const DirEntry& entry, Time until) {
  ETCFS_ASSERT(entry.kernel.entry_ && &entry.kernel.entry_->second == &entry);
  entry.kernel.until_ = until;
  entry.kernel.unlink();
  while (!marks.names_.empty() && marks.names_.front().lapsed(marks.names_given_))
    marks.names_.pop_front();
  marks.names_.push_back(entry.kernel);
}

void CachedReplies::note_name(FamilyState& dir, const DirEntry& entry, Nanos timeout) {
  mark(dir.kernel.replies, entry, note_timeout(dir.kernel.replies, timeout));
}

void CachedReplies::note_absent(FamilyState& dir, std::string_view name, Nanos timeout) {
  ReplyMarks& marks = dir.kernel.replies;
  sweep(marks.negatives_, marks.negatives_sweep_,
        [now = rt::now()](const auto& negative) { return negative.second <= now; });
  marks.negatives_.insert_or_assign(std::string(name), note_timeout(marks, timeout));
}

void CachedReplies::note_created(FamilyState& fam, Handle handle) {
  fam.kernel.replies.creates_.emplace(handle, rt::now());
}

void CachedReplies::confirm_created(FamilyState& fam, Handle handle) {
  ReplyMarks& marks = fam.kernel.replies;
  if (marks.creates_.erase(handle) && marks.creates_.empty()) marks.creates_confirmed_.notify_all();
}

void CachedReplies::note_moved(FamilyState& dir, std::string_view name, const DirEntry& source) {
  ReplyMarks& marks = dir.kernel.replies;
  mark(marks, *dir.names.find(name), source.kernel.until_);
  marks.names_given_ = rt::now();
  marks.names_until_ = std::max(marks.names_until_, source.kernel.until_);
}

void CachedReplies::note_removed(FamilyState& dir, std::string_view name) {
  dir.kernel.replies.negatives_.insert_or_assign(std::string(name), names_until(dir));
}

// A thread in a rename may have resolved an entry just before it expired, so FoundNames learns of
// such entries.
void CachedReplies::expire_names(FamilyState& fam) {
  ReplyMarks& marks = fam.kernel.replies;
  const Time start = rt::now();
  if (marks.names_until_ + kRecentlyResolved <= start) return;
  const Ino directory(fam.family, 0);
  struct Held {
    std::string name;
    Ino ino;
    Time until;
  };
  std::vector<std::string> names;
  std::vector<Held> held;
  for (const NameMark& marked : marks.names_) {
    const auto& [name, entry] = *marked.entry_;
    if (entry.kernel.until_ > start) {
      names.push_back(name);
      held.push_back({name, entry.ino, entry.kernel.until_});
    } else if (entry.kernel.until_ + kRecentlyResolved > start) {
      d_.found_names.left({directory, name}, entry.ino, start);
      entry.kernel.until_ = {};
    }
  }
  for (const auto& [name, until] : marks.negatives_)
    if (until > start) names.push_back(name);
  const Time last = std::exchange(marks.names_until_, Time{});
  if (last <= start) return;
  if (names.empty()) names.emplace_back("\1etcfs-barrier");
  // The reply to a recent LOOKUP could overtake the expiry. Without the directory's attributes, a
  // thread that works from the cache soon sends the request that confirms its replies.
  if (d_.unconfirmed.includes(marks.names_given_)) d_.kernel.invalidate_attributes(directory);
  d_.unconfirmed.wait(marks.names_given_);
  const bool expired = expire_or_defer(fam.family, std::move(names), last + kExpiryMargin);
  marks.negatives_.clear();
  for (const Held& h : held) {
    // A rename may have moved the entry and its timeout meanwhile.
    if (const DirEntry* entry = fam.names.find(h.name); entry && entry->kernel.until_ == h.until)
      entry->kernel.until_ = {};
    // The holder of the kernel's directory lock may have resolved the name.
    if (!expired) d_.found_names.left({directory, h.name}, h.ino, std::max(last, rt::now()));
  }
}

bool CachedReplies::expire(Family directory, std::vector<std::string> names, Time timeout) {
  bool expired = true;
  for (; expired && !names.empty(); names = d_.stale_names.take_moved(directory))
    expired = d_.kernel.expire_names(Ino(directory, 0), std::move(names), timeout);
  if (!expired) rt::sleep_until(timeout);
  return expired;
}

Time CachedReplies::expire_after_rename(Place from, Place to) {
  Time timeout = d_.stale_names.latest_timeout();
  for (const Place& place : {from, to})
    if (const FamilyState* fam = d_.cache.find_family(place.parent.family()))
      timeout = std::max(timeout, names_until(*fam) + kExpiryMargin);
  for (const Place& place : {from, to}) {
    const Family directory = place.parent.family();
    d_.stale_names.add(directory, timeout);
    d_.lifecycle.spawn([this, directory, name = std::string(place.name), timeout] {
      expire(directory, {name}, timeout);
      d_.stale_names.remove(directory);
    });
  }
  for (const Place& place : {from, to}) {
    if (const FamilyState* fam = d_.cache.find_family(place.parent.family()))
      wait_for_attributes(*fam);
    d_.kernel.invalidate_attributes(place.parent);
  }
  return timeout;
}

// An expiry needs the kernel's lock on the directory. A request that holds that lock may wait for
// the node that waits for this release. Then the release goes ahead, and the expiry follows it.
bool CachedReplies::expire_or_defer(Family directory, std::vector<std::string> names,
                                    Time timeout) {
  struct Expiry {
    rt::Future<bool> expired;
    bool deferred = false;
  };
  const auto expiry = std::make_shared<Expiry>();
  const Nanos patience = kExpiryPatience + kExpiryPatiencePerName * std::ssize(names);
  auto task = [this, expiry, directory, names = std::move(names), timeout]() mutable {
    const bool expired = expire(directory, std::move(names), timeout);
    if (expiry->deferred) d_.stale_names.remove(directory);
    expiry->expired.set(expired);
  };
  if (d_.lifecycle.stopping() || !d_.kernel.can_expire_names())
    task();
  else
    d_.lifecycle.spawn(std::move(task));
  const auto is_blocked = [&] { return d_.cache.is_blocked_by_peer(directory); };
  while (!expiry->expired.wait_until(rt::now() + (is_blocked() ? Nanos{0} : patience))) {
    if (!d_.locks.awaited(directory) && !is_blocked()) continue;
    expiry->deferred = true;
    d_.stale_names.add(directory, timeout);
    return false;
  }
  return expiry->expired.get();
}

void CachedReplies::wait_for_creates(FamilyState& fam) {
  ReplyMarks& marks = fam.kernel.replies;
  std::erase_if(marks.creates_,
                [t = rt::now()](const auto& u) { return u.second + kReplyDelay <= t; });
  Time last{};
  for (const auto& [handle, when] : marks.creates_) last = std::max(last, when);
  marks.creates_confirmed_.wait_until(last + kReplyDelay, [&] { return marks.creates_.empty(); });
  marks.creates_.clear();
}

void CachedReplies::reply_sent(RequestContext& request) {
  const std::optional<Time> since = request.first_timeout();
  if (since && rt::now() - *since > kReplySlack)
    revoke_late_reply(*since, request.cached_attributes());
  request.clear_timeouts();
}

void CachedReplies::revoke_late_reply(Time since, std::span<const Ino> inodes) {
  if (d_.lifecycle.stopping()) return;
  const Nanos by = rt::now() - since;
  for (const auto& [f, fam] : d_.cache.families()) {
    ReplyMarks& marks = fam->kernel.replies;
    if (marks.names_given_ < since) continue;
    std::vector<std::string> names;
    for (NameMark& marked : marks.names_)
      if (marked.until_ > since) {
        marked.until_ += by;
        names.push_back(marked.entry_->first);
      }
    for (auto& [name, until] : marks.negatives_)
      if (until > since) {
        until += by;
        names.push_back(name);
      }
    marks.names_until_ += by;
    d_.lifecycle.spawn(
        [this, directory = Ino(f, 0), names = std::move(names), until = marks.names_until_] {
          d_.kernel.expire_names(directory, names, until);
        });
  }
  d_.lifecycle.spawn([this, attributes = std::vector(inodes.begin(), inodes.end())] {
    for (Ino ino : attributes) d_.kernel.invalidate_attributes(ino);
    rt::sleep_for(kReplyDelay);
    for (Ino ino : attributes) d_.kernel.invalidate_attributes(ino);
  });
}

}  // namespace etcfs::fs
