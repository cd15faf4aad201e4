#include "fs/load/metadata_loader.h"

#include <algorithm>
#include <memory>
#include <type_traits>
#include <utility>

#include "meta/paged_range.h"
#include "rt/wait_account.h"

namespace etcfs::fs {
namespace {

constexpr std::int64_t kMaxChangedEntries = 4096;
constexpr std::uint32_t kNeighbours = 512;  // inodes that are loaded together
// A paged directory is loaded along with its lookups, at a fixed cost for each.
constexpr std::int64_t kPageEntries = 2048;
constexpr unsigned kLookupsPerPage = 32;
constexpr std::size_t kRecentPages = 64;

}  // namespace

// Allows one load of a whole family at a time.
class MetadataLoader::BulkLoad {
 public:
  BulkLoad(MetadataLoader& loader, Family family) : loader_(loader), family_(family) {
    const rt::WaitScope wait_scope(rt::WaitCause::kEtcd);
    loader.loaded_.wait([&] { return !loader.is_loading(family); });
    loader.loading_.insert(family);
  }
  ~BulkLoad() {
    loader_.loading_.erase(family_);
    loader_.loaded_.notify_all();
  }
  BulkLoad(const BulkLoad&) = delete;

 private:
  MetadataLoader& loader_;
  const Family family_;
};

template <class Part>
Result<bool> MetadataLoader::scan(Family f, Part FamilyState::*part, const std::string& prefix,
                                  std::size_t most, const RecordSink& take) {
  FamilyState* fam = d_.cache.find_family(f);
  if (!fam) return false;
  const std::uint64_t generation = (fam->*part).generation();
  meta::PagedRange range({prefix, meta::prefix_end(prefix), d_.load_page});
  for (;;) {
    ETCFS_TRY(auto reply, d_.reader.range(range.request()));
    range.advance(reply);
    fam = d_.cache.find_family(f);
    if (!fam || (fam->*part).generation() != generation) return false;
    for (auto& kv : reply.kvs) take(*fam, kv);
    if (range.done()) return true;
    if constexpr (std::is_same_v<Part, Directory>) fam->names.learn_count(reply.count);
    if (std::cmp_greater(reply.count, most)) return false;
  }
}

void MetadataLoader::on_granted(Family f, const LockModes& before, const LockModes& now,
                                cluster::GrantData data) {
  FamilyState& fam = d_.cache.family(f);
  const bool single_files = data.single_files;
  const bool upgraded = before.names == LockMode::kShared && now.names == LockMode::kExclusive;
  if (upgraded || data.requested) fam.history.note_handed_over();
  FamilyContents contents = FamilyContents::from(std::move(data));
  fam.history.note_used();
  decode_inodes(fam, before, now, contents);
  if (before.names == LockMode::kNone && now.names != LockMode::kNone)
    take_directory(fam, contents);
  // For new and upgraded locks, other nodes may have stored open references or advisory locks.
  const FileModes fresh =
      FileModes::combine(before.files, now.files, [](LockMode had, LockMode has) {
        return has != had && (had == LockMode::kNone || has == LockMode::kExclusive)
                   ? LockMode::kShared
                   : LockMode::kNone;
      });
  if (fresh.none()) return;
  const bool had_all = before.files.none() || fam.files.complete();
  if (single_files && !before.files.none() && !contents.inodes_more)
    fam.files.note_moved(fresh, before.files);
  else
    fam.files.extend(had_all && !contents.inodes_more);
  const auto is_fresh = [&](Ino ino) { return fresh.at(ino.index()) != LockMode::kNone; };
  fam.peers.forget(is_fresh);
  for (const auto& kv : contents.plocks)
    if (auto ino = d_.keys.parse_plock(kv.key); ino && is_fresh(*ino))
      fam.peers.add_lock_list(*ino);
  d_.open_refs.load(fam, fresh, contents.holds);
}

void MetadataLoader::unload(FamilyState& fam, const LockRelease& release) {
  const Family f = fam.family;
  if (release.keep.names == LockMode::kNone) {
    if (const InodeRef& dir = fam.dir()) {
      d_.sharing.note_directory_released(f, fam.allocates_here() ? fam.numbers.next() : kMaxIndex);
      d_.removed.note_unlocked(dir->ino, dir->rec());
      // The directory's next holder may allocate in a separate allocation family too.
      FamilyState* home = d_.cache.find_family(dir->rec().birth_family);
      if (home && home != &fam) home->numbers.forget();
    }
    d_.retained.retain(fam);
    d_.cache.drop_names(fam);
  }
  if (release.drops_files()) d_.cache.drop_files(fam, release);
  d_.prefetcher.note_dropped(fam);
  if (release.keep.none()) d_.cache.drop_family(f);
}

Result<void> MetadataLoader::load_entry(Ino directory, const std::string& name) {
  FamilyState* fam = d_.cache.find_family(directory.family());
  if (!fam || !fam->names.loaded()) return {};
  const unsigned loads = fam->names.count_single_load();
  if (d_.cache.is_paged(*fam)) {
    if (loads % kLookupsPerPage == 0) return load_page(directory.family(), "");
  } else if (loads > d_.max_single_loads || d_.retained.is_worth_comparing(directory.family())) {
    return load_names(directory.family(), /*small_only=*/true);
  }
  const auto generation = fam->names.generation();
  ETCFS_TRY(auto reply, d_.reader.range({.key = d_.keys.dirent(directory, name)}));
  fam = d_.cache.find_family(directory.family());
  if (!fam || fam->names.generation() != generation || fam->names.find(name) ||
      fam->names.complete())
    return {};
  if (!reply.kvs.empty()) take_entry(*fam, reply.kvs[0]);
  fam->names.learn_absent(name);
  return {};
}

Result<void> MetadataLoader::load_inode(Ino ino) {
  // Without the lock, another node could create or delete the inode during the read.
  FamilyState* fam = d_.cache.find_family(ino.family());
  if (!fam || d_.cache.file_lock(ino) == LockMode::kNone) return {};
  const std::uint64_t generation = fam->files.generation(), began = next_generation();
  meta::RangeOp op{.key = d_.keys.inode(ino)};
  if (fam->files.count_single_load() > d_.max_single_loads &&
      fam->files.expects_neighbours(ino.index(), 2 * kNeighbours)) {
    const std::uint32_t first = ino.index() - ino.index() % kNeighbours,
                        last = first + kNeighbours - 1;
    op = {.key = d_.keys.inode(Ino(ino.family(), std::max(first, 1u))),
          .end = d_.keys.inode(Ino(ino.family(), last)) + '\0'};
  }
  ETCFS_TRY(auto reply, d_.reader.range(op));
  fam = d_.cache.find_family(ino.family());
  if (!fam || fam->files.generation() != generation) return {};
  const std::string key = d_.keys.inode(ino);
  bool there = false;
  for (const auto& kv : reply.kvs) {
    take_inode(*fam, kv, began);
    if (kv.key == key) there = !d_.damage.affects(ino);
  }
  if (!there && !fam->files.was_unlocked(ino.index(), began)) fam->files.learn_absent(ino.index());
  return {};
}

// etcd counts all remaining entries for the first request of a PagedRange, so a load continues with
// one that has been nearby. What that has learned about the density of names needs no lock.
meta::PagedRange MetadataLoader::pages_from(const std::string& prefix,
                                            const std::string& name) const {
  const std::string key = prefix + name;
  const meta::PagedRange first(
      {prefix, meta::prefix_end(prefix), std::min(d_.load_page, kPageEntries)});
  const meta::PagedRange* nearest = &first;
  for (const meta::PagedRange& pages : recent_pages_)
    if (pages.request().key > nearest->request().key && pages.request().key <= key)
      nearest = &pages;
  if (nearest == &first) return meta::PagedRange({key, first.request().end, first.request().limit});
  meta::PagedRange pages = *nearest;
  pages.skip_to(key);
  return pages;
}

Result<void> MetadataLoader::load_page(Family f, const std::string& from) {
  FamilyState* fam = d_.cache.find_family(f);
  if (!fam || !fam->names.loaded()) return {};
  const std::uint64_t generation = fam->names.generation();
  const std::string prefix = d_.keys.entries(Ino(f, 0)), first(fam->names.known().gap_from(from));
  if (first >= NameRanges::end_of_names()) return {};
  meta::PagedRange pages = pages_from(prefix, first);
  meta::RangeReply reply;
  while (reply.kvs.empty() && !pages.done()) {
    ETCFS_TRY(reply, d_.reader.range(pages.request()));
    pages.advance(reply);
  }
  if (!pages.done()) recent_pages_.push_front(pages);
  if (recent_pages_.size() > kRecentPages) recent_pages_.pop_back();
  fam = d_.cache.find_family(f);
  if (!fam || fam->names.generation() != generation) return {};
  for (const meta::KeyValue& kv : reply.kvs) take_entry(*fam, kv);
  fam->names.learn_count(reply.count);
  fam->names.learn_range(
      first, pages.done() ? NameRanges::end_of_names() : pages.request().key.substr(prefix.size()));
  return {};
}

Result<void> MetadataLoader::load_complete(Family f, bool small_only) {
  ETCFS_CHECK(load_names(f, small_only));
  const BulkLoad exclusive(*this, f);
  FamilyState* fam = d_.cache.find_family(f);
  // An interrupted load of the names is repeated first: the directory grows while inodes are read.
  if (!fam || !fam->names.complete()) return {};
  if (d_.locks.usable(f).files.none() || fam->files.complete()) return {};
  const std::uint64_t began = next_generation();
  ETCFS_TRY(bool valid,
            scan(f, &FamilyState::files, d_.keys.family_inodes(f), d_.cache.limits().sorted_entries,
                 [&](FamilyState& fam, const meta::KeyValue& kv) {
                   auto ino = d_.keys.parse_inode(kv.key);
                   if (ino && ino->is_directory()) return;
                   take_inode(fam, kv, began);
                 }));
  if (valid) d_.cache.set_all_files_loaded(d_.cache.family(f));
  return {};
}

void MetadataLoader::take_directory(FamilyState& fam, FamilyContents& contents) {
  const Ino directory(fam.family, 0);
  fam.names.begin_tenure(contents.at, std::move(contents.note.history));
  d_.sharing.note_directory_granted(fam.family);
  d_.removed.note_locked(directory, fam.dir() || d_.damage.affects(directory));
  const std::uint32_t reserved = contents.note.first_reserved;
  if (reserved != 0 && fam.allocates_here()) fam.numbers.use_reserved(reserved);
  fam.names.learn_count(contents.entry_count);
  if (d_.retained.restore(fam)) return;
  for (const auto& kv : contents.entries) take_entry(fam, kv);
  if (!contents.entries_more) fam.names.set_complete();
}

void MetadataLoader::cache_inode(FamilyState& fam, Ino ino, meta::Inode rec) {
  d_.space.note_unwritten(rec.extents);
  const auto inode = std::make_shared<InodeState>(ino, std::move(rec), InodeState::Origin::kLoaded);
  d_.kernel.note_loaded(*inode);
  if (ino.is_directory() && inode->rec().birth_family == fam.family)
    fam.numbers.resume_at(inode->rec().birth_bound);
  d_.cache.insert(fam, inode);
}

void MetadataLoader::take_inode(FamilyState& fam, const meta::KeyValue& kv, std::uint64_t began) {
  auto key = d_.keys.parse_inode(kv.key);
  if (!key) return d_.damage.report(kv.key, "invalid key", Ino(fam.family, 0));
  const Ino ino = *key;
  if (ino.is_directory()) {
    if (fam.dir()) return;
  } else if (fam.files.knows(ino.index()) || fam.files.was_unlocked(ino.index(), began) ||
             d_.locks.usable(fam.family).files.at(ino.index()) == LockMode::kNone) {
    return;
  }
  if (auto rec = d_.damage.decode_inode(ino, kv.value)) cache_inode(fam, ino, std::move(*rec));
}

void MetadataLoader::take_entry(FamilyState& fam, const meta::KeyValue& kv) {
  if (fam.names.complete()) return;
  auto key = d_.keys.parse_dirent(kv.key);
  if (!key) return d_.damage.report(kv.key, "invalid key", Ino(fam.family, 0));
  if (!fam.names.knows(key->name))
    fam.names.learn(key->name, d_.damage.decode_entry(key->directory, key->name, kv.value));
}

void MetadataLoader::decode_inodes(FamilyState& fam, const LockModes& before, const LockModes& now,
                                   const FamilyContents& contents) {
  const bool names = before.names == LockMode::kNone && now.names != LockMode::kNone;
  for (const auto& kv : contents.inodes) {
    auto ino = d_.keys.parse_inode(kv.key);
    if (!ino) {
      d_.damage.report(kv.key, "invalid key", Ino(fam.family, 0));
      continue;
    }
    if (ino->is_directory() ? !names
                            : before.files.at(ino->index()) != LockMode::kNone ||
                                  now.files.at(ino->index()) == LockMode::kNone)
      continue;
    if (auto rec = d_.damage.decode_inode(*ino, kv.value)) cache_inode(fam, *ino, std::move(*rec));
  }
}

// The pages need not share a revision: under the lock only this node changes entries, and the cache
// has those changes.
Result<void> MetadataLoader::load_names(Family f, bool small_only) {
  const BulkLoad exclusive(*this, f);
  const auto missing = [&] {
    FamilyState* fam = d_.cache.find_family(f);
    return fam && fam->names.loaded() && !fam->names.complete() &&
           !(small_only && d_.cache.is_paged(*fam));
  };
  if (missing()) ETCFS_CHECK(restore_entries(f));
  if (!missing()) return {};  // or released meanwhile
  ETCFS_TRY(bool valid,
            scan(f, &FamilyState::names, d_.keys.entries(Ino(f, 0)),
                 small_only ? d_.cache.limits().sorted_entries : SIZE_MAX,
                 [&](FamilyState& fam, const meta::KeyValue& kv) { take_entry(fam, kv); }));
  if (valid) d_.cache.family(f).names.set_complete();
  return {};
}

// Every current entry is either retained or was stored since. If their number equals etcd's count,
// none was deleted, and the directory is complete.
Result<void> MetadataLoader::restore_entries(Family f) {
  if (!d_.retained.is_worth_comparing(f)) return {};
  const Directory::Saved known = *d_.retained.take(f);
  const std::uint64_t generation = d_.cache.find_family(f)->names.generation();
  const std::string prefix = d_.keys.entries(Ino(f, 0));
  ETCFS_TRY(auto reply, d_.reader.range({.key = prefix,
                                         .end = meta::prefix_end(prefix),
                                         .limit = kMaxChangedEntries,
                                         .since = Revision{known.read_at.v + 1}}));
  FamilyState* fam = d_.cache.find_family(f);
  if (!fam || fam->names.generation() != generation || reply.more) return {};
  std::size_t fresh = 0;
  for (const auto& kv : reply.kvs) {
    auto key = d_.keys.parse_dirent(kv.key);
    if (!key) return {};
    if (!known.entries.contains(key->name)) fresh++;
  }
  if (static_cast<std::size_t>(reply.count) != known.entries.size() + fresh) return {};
  for (const auto& kv : reply.kvs) take_entry(*fam, kv);
  for (const auto& [name, entry] : known.entries) fam->names.learn(name, entry);
  fam->names.set_complete();
  return {};
}

}  // namespace etcfs::fs
