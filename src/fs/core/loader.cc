// From etcd into memory. Every load is checked against the family's generation afterwards: if the
// lock went away meanwhile, what was read is void. What memory already knows (also as absent or
// deleted) wins: etcd may lag behind this node's own steps.
#include "base/log.h"
#include "fs/core/core.h"
#include "fs/damage/vital_records.h"
#include "meta/paged_range.h"
#include "meta/patient_range.h"
#include "rt/wait_account.h"

namespace etcfs::fs {
namespace {
using meta::kFamilyBlock;
// Names of a directory given up: to look through more for what is new costs the store more than to
// ask for a few names.
constexpr std::size_t kMostKnown = 20'000, kMostKnownInAll = 100'000;
constexpr std::int64_t kMostNew = 4096;
constexpr std::uint32_t kNeighbours = 512;  // files read along with one
}  // namespace

void Core::take_entry(FamilyState& fam, const meta::KeyValue& kv) {
  if (fam.entries_complete) return;  // what was removed since is not remembered any more
  auto key = d.keys.parse_dirent(kv.key);
  if (!key) return damage.report(kv.key, "invalid key", Ino(fam.family, 0));
  if (!fam.find(key->name) && !fam.absent.contains(key->name))
    fam.insert(key->name, damage.decode_entry(key->directory, key->name, kv.value));
}

InodeRef Core::make_inode(FamilyState& fam, Ino ino, meta::Inode rec) {
  auto inode = std::make_shared<InodeState>();
  inode->ino = ino;
  inode->size = rec.size;
  inode->stored = InodeSummary::of(rec);
  inode->extents_loaded = !rec.external_extents;
  d.space.note_unwritten(rec.extents);
  inode->rec = std::move(rec);
  inode->kernel_tail = this->copies.is_inherited(ino);
  if (ino.is_directory() && inode->rec.birth_family == fam.family)
    fam.birth_next = fam.birth_safe = inode->rec.birth_bound;
  this->cache.insert(fam, inode);
  return inode;
}

void Core::take_inode(FamilyState& fam, const meta::KeyValue& kv) {
  auto key = d.keys.parse_inode(kv.key);
  if (!key) return damage.report(kv.key, "invalid key", Ino(fam.family, 0));
  const Ino ino = *key;
  if (ino.is_directory()) {
    if (fam.dir) return;
  } else if (fam.files_complete || fam.files.contains(ino.index()) ||
             fam.deleted.contains(ino.index()) ||
             d.locks.usable(fam.family).files.at(ino.index()) == LockMode::kNone) {
    return;
  }
  if (auto rec = damage.decode_inode(ino, kv.value)) make_inode(fam, ino, std::move(*rec));
}

// What came with a grant; of the inodes those that were not held before.
void Core::decode_contents(FamilyState& fam, const LockModes& before, const LockModes& now,
                           const FamilyContents& contents) {
  const bool names = before.names == LockMode::kNone && now.names != LockMode::kNone;
  for (const auto& kv : contents.inodes) {
    auto ino = d.keys.parse_inode(kv.key);
    if (!ino) {
      damage.report(kv.key, "invalid key", Ino(fam.family, 0));
      continue;
    }
    if (ino->is_directory() ? !names
                            : before.files.at(ino->index()) != LockMode::kNone ||
                                  now.files.at(ino->index()) == LockMode::kNone)
      continue;
    if (auto rec = damage.decode_inode(*ino, kv.value)) make_inode(fam, *ino, std::move(*rec));
  }
  if (names)
    for (const auto& kv : contents.entries) take_entry(fam, kv);
}

void Core::on_granted(Family f, const LockModes& before, const LockModes& now,
                      cluster::GrantData data) {
  const FamilyContents contents = FamilyContents::from(std::move(data));
  FamilyState& fam = this->cache.family(f);
  fam.closing = false;
  fam.closed = {};
  fam.last_used = rt::now();
  decode_contents(fam, before, now, contents);
  if (before.names == LockMode::kNone && now.names != LockMode::kNone) {
    fam.names_loaded = true;
    fam.read_at = contents.at;
    fam.names_generation = next_generation();
    this->hints.note_granted(f);
    this->removed.note_locked(Ino(f, 0), fam.dir || damage.affects(Ino(f, 0)));
    fam.entries_complete = !contents.entries_more;
  }
  // Newly held, or X now: others may have put holds that we have not seen.
  const FileModes fresh =
      FileModes::combine(before.files, now.files, [](LockMode had, LockMode has) {
        return has != had && (had == LockMode::kNone || has == LockMode::kExclusive)
                   ? LockMode::kShared
                   : LockMode::kNone;
      });
  if (fresh.none()) return;
  fam.files_generation = next_generation();
  const bool had_all = before.files.none() || fam.files_complete;
  fam.files_complete = had_all && !contents.inodes_more;
  const auto is_fresh = [&](Ino ino) { return fresh.at(ino.index()) != LockMode::kNone; };
  std::erase_if(fam.plocks, is_fresh);
  for (const auto& kv : contents.plocks)
    if (auto ino = d.keys.parse_plock(kv.key); ino && is_fresh(*ino)) fam.plocks.insert(*ino);
  this->open_refs.load(fam, fresh, contents.holds);
}

Result<void> Core::load_entry(Ino directory, const std::string& name) {
  FamilyState* fam = this->cache.find_family(directory.family());
  if (!fam || !fam->names_loaded) return {};
  if (++fam->single_loads > options.single_loads || given_up_names.contains(directory.family()))
    return load_names(directory.family());
  const auto generation = fam->names_generation;
  ETCFS_TRY(auto reply, this->reader.range({.key = d.keys.dirent(directory, name)}));
  fam = this->cache.find_family(directory.family());
  if (!fam || fam->names_generation != generation || fam->find(name) || fam->entries_complete)
    return {};
  if (!reply.kvs.empty()) take_entry(*fam, reply.kvs[0]);
  if (!fam->find(name)) fam->absent.insert(name);
  return {};
}

Result<void> Core::load_inode(Ino ino) {
  // Held now and until the reply (or the generation moves): else it may be gone, or made,
  // meanwhile.
  FamilyState* fam = this->cache.find_family(ino.family());
  if (!fam || this->cache.file_lock(ino) == LockMode::kNone) return {};
  const auto generation = fam->files_generation;
  meta::RangeOp op{.key = d.keys.inode(ino)};
  if (++fam->single_file_loads > options.single_loads) {
    const std::uint32_t first = ino.index() - ino.index() % kNeighbours,
                        last = first + kNeighbours - 1;
    op = {.key = d.keys.inode(Ino(ino.family(), std::max(first, 1u))),
          .end = d.keys.inode(Ino(ino.family(), last)) + '\0'};
  }
  ETCFS_TRY(auto reply, this->reader.range(op));
  fam = this->cache.find_family(ino.family());
  if (!fam || fam->files_generation != generation) return {};
  const std::string key = d.keys.inode(ino);
  bool there = false;
  for (const auto& kv : reply.kvs) {
    take_inode(*fam, kv);
    if (kv.key == key) there = !damage.affects(ino);
  }
  if (!there && !fam->files.contains(ino.index())) fam->deleted.try_emplace(ino.index(), StepNo{});
  return {};
}

struct Core::Loading {
  Loading(Core& core, Family family) : c(core), f(family) {
    const rt::WaitScope wait_scope(rt::WaitCause::kEtcd);
    c.loaded.wait([&] { return !c.loading.contains(f); });
    c.loading.insert(f);
  }
  ~Loading() {
    c.loading.erase(f);
    c.loaded.notify_all();
  }
  // Calls `take` for each record, until the store fails, or `part` (a generation) has
  // changed: then false.
  Result<bool> pages(std::uint64_t FamilyState::*part, const std::string& prefix,
                     const std::function<void(FamilyState&, const meta::KeyValue&)>& take) {
    FamilyState* fam = c.cache.find_family(f);
    if (!fam) return false;
    const std::uint64_t generation = fam->*part;
    meta::PagedRange range({prefix, meta::prefix_end(prefix), c.options.load_page});
    for (;;) {
      ETCFS_TRY(auto reply, c.reader.range(range.request()));
      range.advance(reply);
      fam = c.cache.find_family(f);
      if (!fam || fam->*part != generation) return false;
      for (auto& kv : reply.kvs) take(*fam, kv);
      if (range.done()) return true;
    }
  }
  Core& c;
  const Family f;
};

// Entries can only be added by the holder of names X: if that is we, memory knows them; so pages
// need not be of one revision.
Result<void> Core::load_names(Family f) {
  Loading loading(*this, f);
  const auto missing = [&] {
    FamilyState* fam = this->cache.find_family(f);
    return fam && fam->names_loaded && !fam->entries_complete;
  };
  if (missing()) ETCFS_CHECK(recall_names(f));
  if (!missing()) return {};  // or given up meanwhile
  ETCFS_TRY(bool valid, loading.pages(&FamilyState::names_generation, d.keys.entries(Ino(f, 0)),
                                      [&](FamilyState& fam, const meta::KeyValue& kv) {
                                        take_entry(fam, kv);
                                      }));
  if (!valid) return {};
  FamilyState* fam = this->cache.find_family(f);
  fam->entries_complete = true;
  fam->absent.clear();
  return {};
}

Result<void> Core::load_complete(Family f) {
  ETCFS_CHECK(load_names(f));
  Loading loading(*this, f);
  FamilyState* fam = this->cache.find_family(f);
  // An interrupted load of the names is repeated first: the directory grows while inodes are read.
  if (!fam || !fam->entries_complete) return {};
  if (d.locks.usable(f).files.none() || fam->files_complete) return {};
  ETCFS_TRY(bool valid, loading.pages(&FamilyState::files_generation, d.keys.family_inodes(f),
                                      [&](FamilyState& fam, const meta::KeyValue& kv) {
                                        auto ino = d.keys.parse_inode(kv.key);
                                        if (ino && ino->is_directory()) return;  // the names part's
                                        take_inode(fam, kv);
                                      }));
  if (!valid) return {};
  fam = this->cache.find_family(f);
  fam->files_complete = true;
  this->cache.sweep_deleted(*fam);
  return {};
}

void Core::keep_names(FamilyState& fam) {
  if (!fam.entries_complete || fam.read_at.v == 0 ||
      fam.entries.size() < options.least_known_names || fam.entries.size() > kMostKnown)
    return;
  for (auto& [name, entry] : fam.entries) entry.kernel_until = {};
  auto& known = given_up_names[fam.family];
  given_up_count += fam.entries.size() - known.entries.size();
  known = {std::move(fam.entries), fam.read_at};
  while (given_up_count > kMostKnownInAll) {
    auto other = given_up_names.begin();
    if (other->first == fam.family) ++other;
    given_up_count -= other->second.entries.size();
    given_up_names.erase(other);
  }
}

// What was known of the directory when it was given up, with what has been put since. Whatever
// stands there now is one or the other; so where it is as many, it is all of them, and nothing has
// gone.
Result<void> Core::recall_names(Family f) {
  auto node = given_up_names.extract(f);
  if (node.empty()) return {};
  KnownNames known = std::move(node.mapped());
  given_up_count -= known.entries.size();
  const std::uint64_t generation = this->cache.find_family(f)->names_generation;
  const std::string prefix = d.keys.entries(Ino(f, 0));
  ETCFS_TRY(auto reply, this->reader.range({.key = prefix,
                                            .end = meta::prefix_end(prefix),
                                            .limit = kMostNew,
                                            .since = Revision{known.at.v + 1}}));
  FamilyState* fam = this->cache.find_family(f);
  if (!fam || fam->names_generation != generation || reply.more) return {};
  std::size_t fresh = 0;
  for (const auto& kv : reply.kvs) {
    auto key = d.keys.parse_dirent(kv.key);
    if (!key) return {};
    if (!known.entries.contains(key->name)) fresh++;
  }
  if (static_cast<std::size_t>(reply.count) != known.entries.size() + fresh) return {};
  for (const auto& kv : reply.kvs) take_entry(*fam, kv);
  for (const auto& [name, entry] : known.entries)
    if (!fam->find(name) && !fam->absent.contains(name)) fam->insert(name, entry);
  fam->entries_complete = true;
  fam->absent.clear();
  return {};
}

}  // namespace etcfs::fs
