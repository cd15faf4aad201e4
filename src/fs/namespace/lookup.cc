#include <sys/stat.h>

#include <optional>

#include "fs/impl.h"

namespace etcfs::fs {
namespace {

using RenameStep = KernelCache::RenameStep;

// A thread that waits for an answer goes to sleep at once, unless it has lost the processor.
constexpr Nanos kFirstLook = std::chrono::microseconds(100),
                kLastLook = std::chrono::milliseconds(250);

Result<bool> still_there(Core& c, Attempt& a, const FoundNames::Name& name, Ino file) {
  if (c.removed.contains(name.directory)) return false;
  FamilyState* dir = a.names(name.directory.family(), LockMode::kShared);
  if (!dir) return Reason::kRetry;
  if (!dir->dir) return false;
  const auto entry = a.existing(*dir, name.name);
  if (!entry && entry.error() != Reason::kNotFound) return entry.error();
  return entry && (*entry)->ino == file;
}

// Blocks until the thread, which waits for our answer, has gone to sleep, or for about a second.
RenameStep rename_step(Core& c, std::int32_t pid) {
  for (Nanos pause = kFirstLook; pause < kLastLook; pause += pause / 4) {
    if (const std::optional<RenameStep> step = c.d.kernel.rename_step(pid)) return *step;
    rt::sleep_for(pause);
  }
  return RenameStep::kPath;  // not known: nothing is concluded from it
}

}  // namespace

// A name of a locked directory. The target's attributes come along where its family is at hand
// or free; where another node holds it, number and type must do (zero timeout): GETATTR follows
// without the directory's kernel lock.
Result<Entry> Filesystem::lookup(const Caller& caller, Ino parent, std::string_view name) {
  Impl& c = *impl_;
  if (name.size() > 255) return Reason::kNameTooLong;
  const FoundNames::Name asked{parent, std::string(name)};
  const Time begin = rt::now();
  c.found_names.asks(caller.pid, asked, begin);
  const bool second_walk = c.found_names.is_second_walk(caller.pid, begin);
  bool tried = false;
  bool suspect = false;  // the directory's inode is missing or damaged; only its lock can tell
  std::optional<std::pair<Ino, meta::Inode>> seen;  // of a directory that another node holds
  std::optional<RenameStep> step;                   // known once it matters
  for (;;) {
    std::vector<Family> ahead;
    std::optional<Ino> look_at;
    bool must_know = false;
    auto result = c.runner.run(Access::kRead, [&](Attempt& a) -> Result<Entry> {
      if (c.removed.contains(parent)) return Reason::kNotFound;
      FamilyState* dir = a.names(parent.family(), LockMode::kShared);
      if (!dir) {
        // The usual lookup is of a file born here: its inode comes in the same round trip.
        a.hint(parent.family(), {LockMode::kShared, LockMode::kShared});
        return Reason::kRetry;
      }
      if (!dir->dir) return c.damage.affects(parent) ? Reason::kCorrupt : Reason::kNotFound;
      DirEntry* entry = nullptr;
      switch (a.entry(*dir, name, &entry)) {
        case Attempt::Found::kMissing:
          return Reason::kRetry;
        case Attempt::Found::kNo:
          return c.replies.negative(*dir, name);
        case Attempt::Found::kYes:
          break;
      }
      for (auto& other : c.found_names.others(caller.pid, asked, entry->ino, begin)) {
        must_know = !step;
        if (must_know) return Entry{};
        if (*step == RenameStep::kNone || *step == RenameStep::kPath) break;
        ETCFS_TRY(bool there, still_there(c, a, other, entry->ino));
        if (there) continue;
        if (second_walk) return Reason::kNotFound;  // not to be cached
        // An answer to a revalidation only makes the kernel ask for the name itself.
        if (*step == RenameStep::kLookup) c.found_names.walks_again(caller.pid, asked, rt::now());
        return Reason::kStale;
      }
      const bool moved =
          entry->ino.is_directory() && c.references.cached_elsewhere(entry->ino, parent);
      must_know = moved && !step;
      if (must_know) return Entry{};
      // A directory that another node holds need not be waited for: number and type, zero timeout.
      // But in a sticky directory the kernel looks at the owner without asking again.
      InodeRef inode;
      if (entry->ino.is_directory() && !suspect && !(dir->dir->rec.mode & S_ISVTX) &&
          c.d.locks.usable(entry->ino.family()).names == LockMode::kNone) {
        if (!tried) {
          ahead.push_back(entry->ino.family());
          return Entry{};
        }
        // But whose it is the kernel believes: it does not ask again before a chmod or utimes.
        if (!seen || seen->first != entry->ino) {
          look_at = entry->ino;
          return Entry{};
        }
      } else {
        ETCFS_TRY(inode, a.named_or_substitute(*entry, parent, LockMode::kShared));
        // The kernel sends UNLINK and RENAME only after a successful LOOKUP.
        if (inode->gone) return Entry{entry->ino, c.replies.attr_of(*inode)};
      }
      if (inode && !inode->is_dir()) c.hints.note_lookup(inode->ino);
      Entry answer = c.replies.entry_of(*dir, *entry, inode);
      if (!inode && seen) {
        answer.attr.mode = seen->second.mode;
        answer.attr.uid = seen->second.uid;
        answer.attr.gid = seen->second.gid;
        c.removed.note_unlocked(entry->ino, seen->second);
      }
      answer.stand_in = moved && *step == RenameStep::kLookup;
      if (answer.stand_in) answer.entry_timeout = answer.attr_timeout = Nanos{0};
      c.found_names.told(caller.pid, asked, answer.ino, answer.entry_timeout.count() > 0,
                         rt::now());
      return answer;
    });
    if (must_know) {
      step = rename_step(c, caller.pid);
      if (*step == RenameStep::kNone) c.found_names.ended(caller.pid);
    } else if (!ahead.empty()) {
      tried = true;
      ETCFS_CHECK(c.prefetcher.acquire_free(ahead, c.prefetcher.reading_mode()));
    } else if (look_at) {
      ETCFS_TRY(const auto reply, c.reader.range({.key = c.d.keys.inode(*look_at)}));
      const auto rec =
          reply.kvs.empty() ? std::nullopt : c.damage.decode_inode(*look_at, reply.kvs[0].value);
      suspect = !rec;
      if (rec) seen.emplace(*look_at, *rec);
    } else {
      if (second_walk && (!result || result->ino == Ino{}))
        c.found_names.missed(caller.pid, asked, rt::now());
      return result;
    }
  }
}

}  // namespace etcfs::fs
