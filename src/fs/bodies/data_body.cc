#include "fs/bodies/data_body.h"

#include <utility>
#include <vector>

#include "fs/handoff/size_announcer.h"
#include "fs/permissions/permissions.h"

namespace etcfs::fs {

Result<ReadReply> DataBody::read(const InodeRef& file, std::uint64_t offset, std::size_t size,
                                 bool keep) {
  Result<ReadReply> data = d_.io.read(file, offset, size, keep);
  if (!data) return d_.lease.failure(data.error());
  return data;
}

// A program that traverses a directory reads small files mostly in the order of their creation,
// which is also their order on the device. The next ones are therefore read with this one.
bool DataBody::read_ahead(const InodeRef& inode) {
  const std::size_t limit = d_.io.worth_reading_with(*inode);
  FamilyState* fam = limit > 0 ? d_.cache.find_family(inode->ino.family()) : nullptr;
  if (!fam || !fam->history.note_small_read()) return false;
  std::vector<InodeRef> next;
  const std::uint32_t index = inode->ino.index();
  for (std::uint32_t i = index + 1; next.size() + 1 < limit && i < index + 2 * limit; ++i) {
    InodeRef file = fam->files.find(i);
    if (file && d_.cache.file_lock(file->ino) != LockMode::kNone) next.push_back(std::move(file));
  }
  d_.io.read_together(inode, next);
  return true;
}

// If the first read or write loaded a large map, the node that has the file open would wait for it.
bool DataBody::prefetch_if_shared(const InodeRef& file) {
  const FamilyState* fam = d_.cache.find_family(file->ino.family());
  return file->rec().external_extents && fam && fam->peers.is_open(file->ino) &&
         d_.io.prefetch_extents(file);
}

Result<DataBody::Changed> DataBody::write(const Identity& who, const InodeRef& file,
                                          const WriteRequest& request, block::Buffer* buffer) {
  ETCFS_CHECK(d_.runner.access().may_change(file->rec().volume, request.mapped));
  const VolumeAccess::Change change(d_.runner.access(), file->rec().volume);
  const std::uint64_t old_size = file->size();
  ETCFS_TRY(const std::uint64_t at, d_.io.write(file, request.offset, request.data, request.append,
                                                buffer, request.mapped, request.admit));
  note_size(*file, old_size);
  if (request.sync_follows) d_.io.begin_write_back(file);
  return Changed{at, d_.writer.remove_privileges(who, *file, request.clears_set_id)};
}

void DataBody::finish_write(const InodeRef& file, const WriteRequest& request) {
  if (!request.mapped || d_.forced_sync.covers_all()) d_.forced_sync.commit(file);
}

Result<DataBody::Changed> DataBody::allocate(const Identity& who, const InodeRef& file,
                                             const Allocation& asked) {
  ETCFS_CHECK(d_.runner.access().may_change(file->rec().volume));
  const VolumeAccess::Change change(d_.runner.access(), file->rec().volume);
  const std::uint64_t frees = d_.runner.quota().frees(), old_size = file->size();
  if (const auto r = d_.io.allocate(file, asked); !r) return d_.lease.failure(r.error());
  if (file->gone()) return Reason::kStale;
  note_size(*file, old_size);
  return Changed{.lost_privileges = remove_privileges(who, *file), .frees = frees};
}

Result<void> DataBody::finish_allocate(const InodeRef& file, const Changed& changed) {
  d_.runner.quota().await_announcements(changed.frees);
  d_.forced_sync.commit(file);
  return d_.lease.wait();
}

Result<DataBody::Changed> DataBody::truncate(const InodeRef& file, std::uint64_t size) {
  ETCFS_CHECK(d_.runner.access().may_change(file->rec().volume));
  const VolumeAccess::Change change(d_.runner.access(), file->rec().volume);
  const std::uint64_t frees = d_.runner.quota().frees(), old_size = file->size();
  if (const auto r = d_.io.truncate(file, size); !r) return d_.lease.failure(r.error());
  note_size(*file, old_size);
  if (size == 0) d_.opens.accept_loss(file->ino);
  return Changed{.frees = frees};
}

// The new size is committed with the file's next writeback. A snapshot does not hasten that for an
// emptied file, which a crash before its next write must not leave empty.
Result<std::optional<StepNo>> DataBody::finish_truncate(const InodeRef& file, std::uint64_t size,
                                                        const Changed& changed) {
  d_.runner.quota().await_announcements(changed.frees);
  if (size == 0 ? !d_.runner.is_sync_mount() : !d_.runner.is_synchronous(file->ino))
    return std::optional<StepNo>();
  if (const auto flushed = d_.io.flush(file); !flushed) return d_.lease.failure(flushed.error());
  return std::optional(d_.stream.last_appended());
}

Result<DataBody::Changed> DataBody::empty_for_open(const Identity& who, const InodeRef& file) {
  ETCFS_TRY(Changed changed, truncate(file, 0));
  changed.lost_privileges = remove_privileges(who, *file);
  d_.io.keep(*file);
  return changed;
}

// The RELEASE that deletes such a file arrives only after close() has returned. This may be the
// last close even if the file has other handles, whose RELEASE can be outstanding too.
void DataBody::announce_deletion(Ino ino) {
  const InodeRef file = d_.cache.find_file(ino);
  if (!file || file->rec().nlink > 0) return;
  const std::uint64_t frees = d_.runner.quota().frees();
  d_.runner.quota().ledger().expect_deletion(*file);
  d_.runner.quota().await_announcements(frees);
}

void DataBody::note_size(const InodeState& file, std::uint64_t old_size) {
  if (file.size() > old_size) d_.sizes.note_growth(file);
}

bool DataBody::is_growth_due(Ino file) const { return d_.sizes.is_due(file); }

void DataBody::announce_growth(Ino file) { d_.sizes.announce(file); }

bool DataBody::remove_privileges(const Identity& who, InodeState& file) {
  return d_.writer.remove_privileges(who, file, permissions::write_clears_set_id(who, file.rec()));
}

}  // namespace etcfs::fs
