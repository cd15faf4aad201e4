// The file of a metadata backup: a header and a snapshot's manifest (docs/format/backup.md).
// A function with a `why` stores the cause of its failure there, to follow the file's name.
#pragma once

#include <map>

#include "block/device.h"
#include "block/uring_files.h"
#include "volume/manifest.h"

namespace etcfs::ctl::backup {

using OnProgress =
    std::function<void(std::string_view phase, std::uint64_t done, std::uint64_t total)>;

// What etcd held when the backup was written, which is later than the snapshot.
struct Header {
  std::string fs_name;
  meta::Super super;
  SnapshotId id;
  meta::Snapshot snapshot;
  std::vector<meta::DeviceRange> blocks;  // of the token and the manifest, in order
  std::map<NodeName, Epoch> epochs;
  Family next_family;
  SnapshotId next_snapshot;
  std::uint64_t era = 0;  // see block::era_of()
  bool damaged = false;   // the filesystem failed its check when the backup was taken
};

struct Backup {
  Header header;
  std::unique_ptr<volume::Manifest> manifest;  // verifies each page when it is read
};

// Copies `header.snapshot.manifest_bytes` from `manifest` without verifying them.
Result<void> write_backup(const Header& header, const volume::ByteSource& manifest,
                          const volume::ByteSink& sink, const OnProgress& on_progress);

// These accept any bytes. kInvalid: no backup file. kCorrupt: damaged or truncated.
// kNotSupported: written by a later release. read_header() ignores the rest of the file.
Result<Header> read_header(const volume::ByteSource& file, std::uint64_t size);
Result<Backup> read_backup(const volume::ByteSource& file, std::uint64_t size);
// The message for an error of a Backup's manifest. Like those of read_backup() and open_input(),
// it follows the file's name.
std::string damage_text(Reason reason);

// Whether the snapshot's token is on the device. If it is, the snapshot's blocks are too.
Result<bool> has_token(block::Device& device, const Header& header);

struct InputFile {
  volume::ByteSource source;  // owns the descriptor
  std::uint64_t size = 0;
};
Result<InputFile> open_input(const std::string& path);  // of a regular file
Result<InputFile> as_input(block::Fd fd);
Result<Header> header_of(const std::string& path);

}  // namespace etcfs::ctl::backup
