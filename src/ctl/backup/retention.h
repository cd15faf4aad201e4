// The rule of `backup --keep`. A function that returns an int returns an exit status, and has
// printed the cause of a failure. All of them block.
#pragma once

#include <filesystem>
#include <set>

#include "ctl/backup/backup_file.h"
#include "ctl/session.h"
#include "volume/client.h"

namespace etcfs::ctl::backup {

inline constexpr std::string_view kSnapshotLabel = "etcfsctl backup";

class Retention {
 public:
  // With `dry_run`, the functions only note what they would remove.
  Retention(const Context& context, volume::Client& client, bool dry_run)
      : c_(context), client_(client), dry_run_(dry_run) {}

  // Reads which backups exist. The other functions work on that state.
  int load();
  // Whether one more backup would make remove_snapshots() remove a complete one. That has a
  // backup/ key. The others were killed, or showed damage.
  bool would_remove(std::uint64_t keep) const;
  bool has(SnapshotId id) const { return backups_.contains(id); }
  std::uint64_t count() const { return backups_.size(); }

  // Counts `keep` complete backups from `newest` on, and removes all older ones without a hold.
  int remove_snapshots(std::uint64_t keep, SnapshotId newest = {});
  // Removes the files in `directory` that are older than `newest` and have lost their snapshot.
  int remove_files(const std::filesystem::path& directory, const Header& newest);

  const std::map<SnapshotId, meta::Snapshot>& removed_snapshots() const { return removed_; }
  const std::set<std::string>& held_snapshots() const { return held_; }  // that would have gone
  const std::set<std::string>& removed_files() const { return removed_files_; }

 private:
  bool is_obsolete(const Header& other, const Header& newest) const;

  const Context& c_;
  volume::Client& client_;
  const bool dry_run_;
  std::map<SnapshotId, meta::Snapshot> backups_, removed_;  // the numbers descend with time
  std::set<SnapshotId> existing_, complete_;
  std::set<std::string> held_, removed_files_;
};

}  // namespace etcfs::ctl::backup
