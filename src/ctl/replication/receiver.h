// Receiver: the destination's side of `volume replicate` (docs/architecture/replication.md).
#pragma once

#include "ctl/replication/admission.h"
#include "ctl/replication/channel.h"
#include "ctl/replication/staging_file.h"

namespace etcfs::ctl::replication {

class Receiver {
 public:
  // Unless `directory` is empty, the destination must be directly in it.
  Receiver(Channel& channel, std::string directory, Progress& progress)
      : channel_(channel), directory_(std::move(directory)), progress_(progress) {}

  // Serves transfers until the sender closes the channel. Blocks.
  Result<void> run(const Frame& first);

 private:
  Result<void> lock_destination();
  Result<void> admit_source();
  Result<std::vector<std::uint64_t>> ended_links();
  Result<meta::VolumeInfo> find_or_create(Ino parent, const std::string& name);
  void discard_abandoned();
  Result<void> transfer(const meta::replication::Begin& begin);
  Result<meta::replication::Commit> store_stream();
  Result<void> check_room(std::string_view size_frame) const;
  Result<void> finish(std::string_view frame);
  Result<void> report(meta::replication::Done done);
  Result<void> store_keep();
  std::size_t received_count() const { return history_length(site_->snapshots(), admitted_.link); }
  std::size_t kept_count() const { return std::max(keep_, site_->volume().record.copy.min_keep); }
  bool replaces_a_snapshot() const { return received_count() >= kept_count(); }
  Result<std::string> keep_replaced();
  Result<void> apply(const meta::replication::Begin& begin, std::uint64_t changes_bytes);
  Result<std::string> demote();
  Result<void> prune(const std::vector<std::uint64_t>& spared = {});

  Channel& channel_;
  const std::string directory_;
  Progress& progress_;
  meta::replication::Open options_;
  meta::replication::Offer source_;
  Admission admitted_;
  std::uint32_t keep_ = 0;  // see CopySettings
  Dropped dropped_;         // since the last report
  std::optional<Site> site_;
  std::optional<StagingFile> staging_;
};

}  // namespace etcfs::ctl::replication
