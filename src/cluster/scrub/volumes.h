// VolumeAudit: checks the records of volumes and snapshots, and tells a scan which families to
// skip.
#pragma once

#include <map>

#include "cluster/scrub/report.h"
#include "meta/schema/volume_keys.h"
#include "volume/catalog.h"

namespace etcfs::cluster::scrub {

// All methods that return a Result block.
class VolumeAudit {
 public:
  VolumeAudit(Job& job, Report& report) : job_(job), keys_(job.keys()), report_(report) {}

  // Finds the volumes that are being loaded, or whose load has ended since `base`. Returns the
  // families of the latter, which may have taken over the blocks of a file.
  Result<std::vector<volume::FamilyRange>> find_new_volumes(Revision base);
  // Whether the family was loaded into such a volume. Its records may be older than the base and
  // still incomplete.
  bool is_new(Family family) const { return new_volume_of(family) != VolumeId{}; }
  // Takes a record of such a family, in place of the scan.
  void check_skipped(const meta::KeyValue& kv);

  // These add what the scan has seen to the usage of a volume. It passes the inodes in ascending
  // order, and then the entries.
  void count(VolumeId id, meta::Amount amount);
  void count_inode(Ino ino, const meta::Inode& inode);  // without its extents
  void count_entry(Ino directory, std::string_view name);
  // `counted`: this process has seen all inodes. Only then is the usage checked.
  Result<void> audit(Revision base, bool counted);

 private:
  VolumeId new_volume_of(Family family) const;
  Result<void> sweep(
      std::string_view kind,
      const std::function<Result<void>(const meta::VolumeKey&, const meta::KeyValue&)>& visit);
  struct Subject {
    VolumeId id;
    meta::Volume volume;
    meta::KeyValue record;
  };
  // The volumes ascend.
  Result<void> audit_volumes(const std::vector<Subject>& batch, std::optional<Revision> base);
  Result<void> audit_volume(const Subject& subject, const Records& now,
                            std::optional<Revision> base);
  Result<void> audit_snapshot(SnapshotId id, const meta::KeyValue& record);
  Result<void> audit_chain_member(SnapshotId id, const meta::KeyValue& member);
  Result<void> recount(VolumeId id, const meta::Volume& volume);
  Result<void> audit_owners();
  Result<void> recount_owners(VolumeId id);
  Result<void> read_at(meta::PagedRange pages, Revision at,
                       const std::function<void(const meta::KeyValue&)>& visit);

  Job& job_;
  const meta::VolumeKeys keys_;
  Report& report_;
  std::map<Family, Family> new_families_;  // the first and the end
  std::map<VolumeId, meta::Amount> counted_;
  std::map<Family, VolumeId> owners_{{Family{}, VolumeId{}}};  // from that family to the next key
};

}  // namespace etcfs::cluster::scrub
