// Writes and reads dump streams (docs/dump.md). libarchive handles the members. It has no interface
// for global headers, so these classes handle those, and the end of the archive.
#pragma once

#include <functional>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "ctl/dump/warnings.h"
#include "meta/schema/volumes.h"

namespace etcfs::ctl::dump {

inline constexpr std::size_t kTarBlock = 512;
// A member's extended header may have two paths, and libarchive reads at most 1 MiB of it.
inline constexpr std::size_t kMaxPathBytes = 256 * kKiB;
// The value of each `comment` record that belongs to a dump begins with this.
inline constexpr std::string_view kNotePrefix = "EtcFS ";
// Begins the block with which a dump that has failed ends its stream.
inline constexpr std::string_view kFailureMark = "etcfsctl volume dump failed here";
// Where an incremental stream has its members, so that tar cannot overwrite a file with a part.
inline constexpr std::string_view kChangesRoot = "etcfs-changes/";

struct SnapshotName {
  std::string id;  // unique among all filesystems; empty: none
  std::string name;
};

struct Header {
  SnapshotName snapshot;  // none for an archive of another program
  SnapshotName base;      // none for a full dump
  meta::Amount usage, limit;
};

// An instruction of an incremental stream.
struct Change {
  enum Kind {
    kHold,    // gives the next number to the inode that the base has at `path`
    kRemove,  // removes the entry `path`
    kLink,    // adds the entry `path` for the held inode `number`
    kKeep,    // the next member keeps `blocks` blocks of the existing file, from block `number` on
    kUpdate,  // the next member changes the inode at its path instead of replacing it
  };
  Kind kind = kUpdate;
  std::string path;
  std::uint64_t number = 0, blocks = 0;
};

struct ByteRange {
  std::uint64_t offset = 0, length = 0;
};

// Paths are relative to the root, whose own path is empty.
struct Member {
  std::string path;
  std::string link_target;  // of a hard link, which has no attributes
  meta::Inode inode;        // without extents and the fields that describe its place in the tree
  std::vector<ByteRange> data;  // ascending; only for writing
};

class StreamWriter {
 public:
  using Sink = std::function<Result<void>(std::string_view bytes)>;

  explicit StreamWriter(Sink sink);
  ~StreamWriter();
  StreamWriter(const StreamWriter&) = delete;
  StreamWriter& operator=(const StreamWriter&) = delete;

  Result<void> begin(const Header& header);
  Result<void> add(const Change& change);
  // The first member must be the root. add_data() must then supply all of `member.data`, in order.
  Result<void> add(const Member& member);
  Result<void> add_data(std::uint64_t offset, std::string_view bytes);
  Result<void> finish();
  // Makes tar report an error too. It accepts a stream that merely ends between two members.
  void abandon();

 private:
  class Impl;
  const std::unique_ptr<Impl> impl_;
};

class StreamVisitor {
 public:
  virtual ~StreamVisitor() = default;
  virtual Result<void> begin_stream(const Header& header) = 0;
  virtual Result<void> change(const Change& change) = 0;
  // The attributes are valid for EtcFS, and the data ascends within the size. Paths are unchecked.
  virtual Result<void> begin_member(const Member& member) = 0;
  virtual Result<void> data(std::uint64_t offset, std::string_view bytes) = 0;
  virtual Result<void> end_member() = 0;
  virtual Result<void> end_stream() = 0;  // the stream is complete, and its checksum matches
};

// Fills part of the buffer and returns how much; 0 at the end.
using Source = std::function<Result<std::size_t>(std::span<char> buffer)>;

// Reads one or more concatenated dumps, or a tar archive. They may be compressed. Accepts any
// bytes.
Result<void> read_streams(const Source& source, StreamVisitor& visitor, Warnings& warnings);

}  // namespace etcfs::ctl::dump
