// Receiver: the destination's side of `volume replicate` (docs/architecture/replication.md).
#pragma once

#include "replica/admission.h"
#include "replica/channel.h"
#include "replica/staging_file.h"

namespace etcfs::replica {

class Receiver {
 public:
  Receiver(Channel& channel, Locate locate) : channel_(channel), locate_(std::move(locate)) {}

  // Serves transfers until the sender closes the channel. Blocks.
  Result<void> run(const Frame& first);

 private:
  Result<Place> open_site();
  Result<void> preview();
  Result<void> lock_destination();
  Result<meta::VolumeInfo> current_volume();
  Result<void> admit_source();
  Result<std::vector<std::uint64_t>> ended_links();
  Result<std::optional<meta::VolumeInfo>> find(const Place& place);
  Result<meta::VolumeInfo> find_or_create(const Place& place);
  Result<void> plan_run();  // sets admitted_ and keep_, and changes nothing at the site
  void discard_abandoned();
  Result<void> transfer(const meta::replication::Begin& begin);
  Result<void> carry(const meta::replication::Begin& begin);
  // Empty: the sender skips this snapshot.
  Result<std::optional<meta::replication::Commit>> store_stream(
      const meta::replication::Begin& begin);
  Result<void> check_room(std::string_view size_frame, bool carried) const;
  Result<void> finish(std::string_view frame);
  Result<void> compare_names(std::string_view frame, bool dry_run);
  Result<void> report(meta::replication::Done done);
  Result<void> store_keep();
  std::size_t received_count() const { return history_length(site_->snapshots(), admitted_.link); }
  std::size_t kept_count() const { return std::max(keep_, site_->volume().record.copy.min_keep); }
  bool replaces_a_snapshot() const { return received_count() >= kept_count(); }
  std::string replaced_name() const;
  Result<std::string> keep_replaced();
  Result<void> apply(const meta::replication::Begin& begin, std::uint64_t changes_bytes);
  Result<std::string> demote();
  Site::Unwanted beyond(std::size_t kept, const std::vector<std::uint64_t>& spared) const;
  Result<void> prune(const std::vector<std::uint64_t>& spared = {});

  Channel& channel_;
  const Locate locate_;
  meta::replication::Open options_;
  meta::replication::Offer source_;
  Admission admitted_;
  std::uint32_t keep_ = 0;  // see CopySettings
  SnapshotId last_carried_;
  Dropped dropped_;  // since the last report
  std::optional<Site> site_;
  std::optional<StagingFile> staging_;
};

}  // namespace etcfs::replica
