#include "fs/kernel/reply_invalidator.h"

#include <algorithm>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "fs/kernel/reply_builder.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kExpiryMargin = 20ms;
constexpr Nanos kRecentlyResolved = 1s;
// An expiry that takes longer than this is probably blocked.
constexpr Nanos kExpiryPatience = 5ms, kExpiryPatiencePerName = 20us;

}  // namespace

// A thread in a rename may have resolved an entry just before it expired, so FoundNames learns of
// such entries.
void ReplyInvalidator::expire_names(FamilyState& fam) {
  const Time start = rt::now();
  if (fam.names_until + kRecentlyResolved <= start) return;
  const Ino directory(fam.family, 0);
  struct Held {
    std::string name;
    Ino ino;
    Time until;
  };
  std::vector<std::string> names;
  std::vector<Held> held;
  for (auto& [name, entry] : fam.names.entries()) {
    if (entry.kernel_until > start) {
      names.push_back(name);
      held.push_back({name, entry.ino, entry.kernel_until});
    } else if (entry.kernel_until + kRecentlyResolved > start) {
      d_.found_names.left({directory, name}, entry.ino, start);
      entry.kernel_until = {};
    }
  }
  for (const auto& [name, until] : fam.negatives)
    if (until > start) names.push_back(name);
  const Time last = std::exchange(fam.names_until, Time{});
  if (last <= start) return;
  if (names.empty()) names.emplace_back("\1etcfs-barrier");
  // The reply to a recent LOOKUP could overtake the expiry.
  d_.unconfirmed.wait(fam.names_given);
  const bool expired = expire_or_defer(fam.family, std::move(names), last + kExpiryMargin);
  fam.negatives.clear();
  for (const Held& h : held) {
    // A rename may have moved the entry and its timeout meanwhile.
    if (const DirEntry* entry = fam.names.find(h.name); entry && entry->kernel_until == h.until)
      entry->kernel_until = {};
    // The holder of the kernel's directory lock may have resolved the name.
    if (!expired) d_.found_names.left({directory, h.name}, h.ino, std::max(last, rt::now()));
  }
}

// An expiry needs the kernel's lock on the directory. A request that holds that lock may wait for
// the node that waits for this release. Then the release goes ahead, and the expiry follows it.
bool ReplyInvalidator::expire_or_defer(Family directory, std::vector<std::string> names,
                                       Time timeout) {
  struct Expiry {
    rt::Future<bool> expired;
    bool deferred = false;
  };
  const auto expiry = std::make_shared<Expiry>();
  const Nanos patience = kExpiryPatience + kExpiryPatiencePerName * std::ssize(names);
  auto expire = [this, expiry, directory, names = std::move(names), timeout]() mutable {
    bool expired = true;
    for (; expired && !names.empty(); names = d_.stale_names.take_moved(directory))
      expired = d_.kernel.expire_names(Ino(directory, 0), std::move(names), timeout);
    if (!expired) rt::sleep_until(timeout);
    if (expiry->deferred) d_.stale_names.remove(directory);
    expiry->expired.set(expired);
  };
  if (d_.lifecycle.stopping() || !d_.kernel.can_expire_names())
    expire();
  else
    d_.lifecycle.spawn(std::move(expire));
  while (!expiry->expired.wait_until(rt::now() + patience)) {
    if (!d_.locks.awaited(directory)) continue;
    expiry->deferred = true;
    d_.stale_names.add(directory, timeout);
    return false;
  }
  return expiry->expired.get();
}

void ReplyInvalidator::invalidate_directory(FamilyState& fam) {
  expire_names(fam);
  d_.kernel.invalidate(Ino(fam.family, 0), 0, 0);
  if (fam.dir()) fam.dir()->kernel_attrs = false;
}

void ReplyInvalidator::wait_for_creates(FamilyState& fam) {
  std::erase_if(fam.untaken,
                [t = rt::now()](const auto& u) { return u.second + kReplyDelay <= t; });
  Time last{};
  for (const auto& [handle, when] : fam.untaken) last = std::max(last, when);
  fam.all_taken.wait_until(last + kReplyDelay, [&] { return fam.untaken.empty(); });
  fam.untaken.clear();
}

void ReplyInvalidator::reply_sent(RequestContext& request) {
  const std::optional<Time> since = request.first_timeout();
  if (since && rt::now() - *since > kReplySlack)
    revoke_late_reply(*since, request.cached_attributes());
  request.clear_timeouts();
}

void ReplyInvalidator::revoke_late_reply(Time since, std::span<const Ino> inodes) {
  if (d_.lifecycle.stopping()) return;
  const Nanos by = rt::now() - since;
  for (const auto& [f, fam] : d_.cache.families()) {
    if (fam->names_given < since) continue;
    std::vector<std::string> names;
    for (auto& [name, entry] : fam->names.entries())
      if (entry.kernel_until > since) {
        entry.kernel_until += by;
        names.push_back(name);
      }
    for (auto& [name, until] : fam->negatives)
      if (until > since) {
        until += by;
        names.push_back(name);
      }
    fam->names_until += by;
    d_.lifecycle.spawn(
        [this, directory = Ino(f, 0), names = std::move(names), until = fam->names_until] {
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
