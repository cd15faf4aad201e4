// Writeback runs rounds over one or many files: allocate, write, flush the device once, and only
// then commit each file's extents (I4).
#pragma once

#include <cstdint>
#include <set>
#include <span>
#include <vector>

#include "fs/file/writeback/block_placer.h"
#include "fs/file/writeback/write_set_committer.h"

namespace etcfs::fs {

class Writeback {
 public:
  static constexpr std::size_t kMaxRoundFiles = 2000;

  // One file in one round. The constructor blocks while another round writes the file.
  struct Job {
    explicit Job(const InodeRef& file) : inode(file), data(file), turn(data->turns) {}
    InodeRef inode;
    DataUse data;
    WritebackTurns::Round turn;
    std::uint64_t rewrites = data->errors.rewrites();
    WriteSet* set = nullptr;
    bool cut_short = false;  // the limit on segments has left data behind
    Result<void> result;
  };

  struct Deps {
    meta::CommitStream& stream;
    block::Space& space;
    FileHost& host;
    ExtentStore& extents;
    const OverwritePolicy& policy;
    ReservationLedger& ledger;
    WriteBuffer& buffer;
    BlockIo& io;
    Checksummer& checksummer;
    WriteSetCommitter& committer;
    Nanos data_only_times_age;  // a data-only round commits timestamps from this age on
  };
  explicit Writeback(const Deps& deps) : d_(deps), placer_(deps.policy, deps.ledger) {}

  // These functions block.
  // Writes about round_limit().bytes of each file, in as many rounds as its segments need.
  void write_some(std::span<Job> jobs, bool data_only);
  // Writes what is dirty once, which may leave data dirty. The caller may hold the file's lock.
  Result<void> write_once(const InodeRef& inode);
  Result<void> flush(const InodeRef& inode, bool data_only);  // see FileIo
  Result<void> flush_many(std::span<const InodeRef> inodes);
  void wait_for_rounds_before(std::uint64_t round);

  WriteSetLimit round_limit() const;  // a round takes no further file beyond it
  std::uint64_t next_round() const { return next_round_; }
  std::uint64_t rewrites() const { return rewrites_; }  // rounds whose data must be written again
  Result<void> health() const;                          // the failure, after several in a row
  bool will_overwrite(block::DeviceRange range) const;  // in place, with buffered data

 private:
  void run_round(std::span<Job> jobs, WriteSetLimit per_file, bool data_only);
  Result<void> run_limited(const InodeRef& inode, WriteSetLimit limit, bool data_only);
  Result<void> run_single(const InodeRef& inode, bool data_only);
  Result<void> write_excess(const InodeRef& inode, bool data_only);
  bool lacks_reservation(const InodeState& inode, std::uint64_t end) const;
  Result<void> reserve_segment(const InodeRef& inode, std::uint64_t first, std::uint64_t blocks);
  Result<void> reserve_missing(const InodeRef& inode, WriteSetLimit limit);
  void await_clusters(Job& job) const;
  void remove_sums(Job& job, WriteSetLimit limit);
  void ensure_backed(std::span<Job> jobs);
  void begin_write_set(Job& job, WriteSetLimit limit);
  BlockIo::Durability write(std::span<Job> jobs, WriteSetLimit per_file);
  void commit(Job& job, bool data_only);

  const Deps d_;
  BlockPlacer placer_;
  std::set<std::uint64_t> running_rounds_;
  std::uint64_t next_round_ = 1, rewrites_ = 0;
  StepNo sums_removed_by_;  // no write in place may precede its commit
  rt::Condition round_ended_;
  unsigned space_failures_ = 0;  // consecutive
};

}  // namespace etcfs::fs
