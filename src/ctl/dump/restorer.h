// Turns streams into the data file and the manifest of a kRestoreVolume request.
#pragma once

#include "block/device.h"
#include "ctl/dump/tree.h"

namespace etcfs::ctl::dump {

// The file whose blocks the volume takes over. Lengths and addresses are block-aligned.
struct DataFile {
  std::function<Result<void>(std::string_view bytes)> append;
  std::function<Result<void>(meta::DeviceRange blocks)> punch;
  std::function<Result<void>(std::uint64_t bytes)> skip;  // appends a hole; may be null
};

// After an error, the object can only be destroyed.
class Restorer final : public StreamVisitor {
 public:
  Restorer(DataFile data_file, WallTime now, Warnings& warnings);

  // Starts from a snapshot, whose extents are borrowed. Only before the first stream. Blocks.
  Result<void> load_base(volume::Manifest& manifest, const SnapshotName& name);
  // The streams that follow fail as soon as they are seen to exceed `limit`.
  void enforce(meta::Amount limit) { limit_ = limit; }
  Result<void> write_manifest(volume::ByteSink sink) const;

  const Header& header() const { return header_; }  // of the latest stream
  meta::Amount usage() const { return usage_; }     // after the last complete stream
  std::uint64_t streams() const { return streams_; }
  std::uint64_t members() const { return members_; }

  Result<void> begin_stream(const Header& header) override;
  Result<void> change(const Change& change) override;
  Result<void> begin_member(const Member& member) override;
  Result<void> data(std::uint64_t offset, std::string_view bytes) override;
  Result<void> end_member() override;
  Result<void> end_stream() override;

 private:
  using Node = Tree::Node;
  struct Place {
    Node directory = Tree::kRoot;
    std::string_view name;  // empty for the root
    Node node = Tree::kNone;
  };

  bool is_dump() const { return !header_.snapshot.id.empty(); }
  static Err refuse(std::string_view path, std::string_view why);
  Result<Node> follow(Node directory, Node node, int& links_left) const;
  Result<Place> resolve(std::string_view path, bool make_parents);
  Result<Place> resolve_existing(std::string_view path);
  Result<void> add_hard_link();
  Result<void> add_kept_extents();
  Result<void> check_limit(meta::Amount usage);
  Result<void> check_growth();
  Result<void> align_for_sums(std::uint64_t block);
  Result<void> skip_to(std::uint64_t block);
  Result<void> append(std::string_view bytes);
  Result<void> append_zeros(std::size_t bytes);
  Result<void> flush_data();
  Result<void> punch_unused(std::vector<meta::DeviceRange> used);

  const DataFile data_file_;
  const meta::Inode implied_directory_;
  Warnings& warnings_;
  Tree tree_;
  Header header_;
  bool started_ = false;
  std::uint64_t streams_ = 0, members_ = 0;

  meta::Amount limit_, usage_;
  meta::Amount estimate_;    // at least the current usage
  meta::Amount next_count_;  // the estimate at which the usage is counted again

  std::vector<Node> held_;
  std::vector<Change> kept_;
  bool updating_ = false;
  Member member_;
  Place place_;
  std::uint64_t member_end_ = 0;     // the offset after its last data
  std::uint64_t member_blocks_ = 0;  // of its extents but the last
  bool window_is_private_ = false;   // the last data was that of a large file

  block::Buffer buffer_;
  std::size_t buffered_ = 0;
  std::uint64_t flushed_ = 0;
  std::vector<meta::DeviceRange> allocated_;  // the data file's blocks up to allocated_end_
  std::uint64_t allocated_end_ = 0;
};

}  // namespace etcfs::ctl::dump
