// ReplyCache: journals the result of each change until its reply is sent. If the process dies in
// between, the next one answers the repeated request without executing it again. No member blocks.
#pragma once

#include <algorithm>
#include <cstdint>
#include <unordered_map>
#include <utility>
#include <vector>

#include "base/memory_file.h"
#include "fs/legacy.h"
#include "fs/lifecycle/lifecycle.h"

namespace etcfs::fs {

class ReplyCache {
 public:
  struct Deps {
    MemoryFile* memory;  // may be null
    Lifecycle& lifecycle;
  };
  explicit ReplyCache(const Deps& deps) : d_(deps) {}

  // The caller must not block between the change and this call.
  void record(const Caller& caller, Ino ino, Handle handle = 0, std::uint64_t value = 0);
  // Precedes the sending of a forwarded change, and stands until record() or reply_sent(). The next
  // process of the epoch gets the id; the next epoch fails the request.
  void record_forwarded(const Caller& caller, std::uint64_t id, Ino written) {
    if (!d_.memory || caller.request == 0) return;
    put(Effect::forwarded(caller.request, id, written));
    d_.memory->commit();
  }
  bool is_journaled() const { return d_.memory != nullptr; }
  void reply_sent(std::uint64_t request) {
    if (!entries_.empty()) entries_.erase(request);
  }
  const Effect* find(std::uint64_t request) const;
  std::vector<Effect> unanswered() const;

  // Takes over the entries of the previous process.
  void inherit(const std::vector<Effect>& effects);
  // The same for an ended epoch, whose results are lost. The requests must not run again.
  void disown(const std::vector<Effect>& effects);
  void note_replayed(std::uint64_t request);
  // Starts the timeout of inherited entries: a request that did get its reply is never replayed.
  void start_replay();

 private:
  static constexpr Nanos kReplayTimeout = 60s;

  struct Record {
    Effect effect;
    Kept kept;
    bool replayed = false;
  };
  void put(const Effect& effect);

  const Deps d_;
  std::unordered_map<std::uint64_t, Record> entries_;
  std::vector<Effect> inherited_;
};

inline void ReplyCache::record(const Caller& caller, Ino ino, Handle handle, std::uint64_t value) {
  if (!d_.memory || caller.request == 0) return;
  put({caller.request, ino, handle, value});
}

inline const Effect* ReplyCache::find(std::uint64_t request) const {
  const auto found = entries_.find(request);
  if (found == entries_.end() || found->second.effect.is_forwarded()) return nullptr;
  return &found->second.effect;
}

inline std::vector<Effect> ReplyCache::unanswered() const {
  std::vector<Effect> out;
  for (const auto& [request, done] : entries_) out.push_back(done.effect);
  std::sort(out.begin(), out.end(),
            [](const Effect& a, const Effect& b) { return a.request < b.request; });
  return out;
}

inline void ReplyCache::inherit(const std::vector<Effect>& effects) {
  for (const Effect& e : effects) put(e);
  inherited_.insert(inherited_.end(), effects.begin(), effects.end());
}

inline void ReplyCache::disown(const std::vector<Effect>& effects) {
  for (const Effect& e : effects)
    put({.request = e.request, .handle = e.is_forwarded() ? 0 : e.handle});
  inherited_.insert(inherited_.end(), effects.begin(), effects.end());
}

inline void ReplyCache::note_replayed(std::uint64_t request) {
  entries_.at(request).replayed = true;
}

inline void ReplyCache::start_replay() {
  if (inherited_.empty()) return;
  d_.lifecycle.spawn([this, some = std::exchange(inherited_, {})] {
    if (!d_.lifecycle.sleep_for(kReplayTimeout)) return;
    for (const Effect& e : some)
      if (const auto done = entries_.find(e.request);
          done != entries_.end() && !done->second.replayed)
        entries_.erase(done);
  });
}

inline void ReplyCache::put(const Effect& effect) {
  Record& done = entries_[effect.request];
  done.effect = effect;
  done.kept.put(d_.memory, MemoryFile::Table::kEffects, record_of(effect));
}

}  // namespace etcfs::fs
