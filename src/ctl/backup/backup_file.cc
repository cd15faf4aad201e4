#include "ctl/backup/backup_file.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>

#include <cstring>

#include "block/arena.h"
#include "block/identity.h"
#include "block/little_endian.h"
#include "meta/schema/features.h"
#include "volume/stored_manifest.h"

namespace etcfs::ctl::backup {
namespace {

constexpr std::string_view kMagic = "EtcFSbk1";
constexpr std::size_t kPreambleBytes = kMagic.size() + 8;
constexpr std::size_t kIndexHashBytes = 32;  // the end of a table, which covers all of it
constexpr std::size_t kRangesPerRecord = 4096, kCopyBytes = kMiB;
constexpr std::uint64_t kMaxEpoch = std::uint64_t{1} << 62;
constexpr std::string_view kBlocksPrefix = "blocks/", kEpochPrefix = "epoch/";

struct Parsed {
  Header header;
  std::string manifest_hash;
  std::uint64_t manifest_at = 0;
};

volume::ByteSource from_offset(volume::ByteSource source, std::uint64_t first) {
  return [source = std::move(source), first](std::uint64_t offset, std::size_t length) {
    return source(first + offset, length);
  };
}

Result<std::string> encode(const Header& header, const std::string& manifest_hash) {
  std::map<std::string, std::string> records{
      {"era", meta::encode_number(header.era)},
      {"fs", header.fs_name},
      {"id", meta::encode_number(header.id.v)},
      {"manifest", manifest_hash},
      {"next-family", meta::encode_family_counter(header.next_family)},
      {"next-snapshot", meta::encode_number(header.next_snapshot.v)},
      {"snapshot", meta::encode(header.snapshot)},
      {"super", meta::encode(header.super)}};
  if (header.damaged) records["damaged"] = "";
  const std::span blocks(header.blocks);
  for (std::size_t at = 0; at < blocks.size(); at += kRangesPerRecord) {
    const auto part = blocks.subspan(at, std::min(kRangesPerRecord, blocks.size() - at));
    records[fmt::format("{}{:08x}", kBlocksPrefix, at / kRangesPerRecord)] =
        meta::encode_freed({part.begin(), part.end()});
  }
  for (const auto& [node, epoch] : header.epochs)
    records[std::string(kEpochPrefix) + node] = meta::encode_epoch(epoch);

  std::string bytes(kMagic);
  bytes.resize(kPreambleBytes);
  volume::TableWriter table([&bytes](std::string_view part) -> Result<void> {
    bytes += part;
    return {};
  });
  for (const auto& [key, value] : records) ETCFS_CHECK(table.add(key, value));
  ETCFS_TRY(const std::uint64_t length, table.finish());
  block::store_le(bytes, kMagic.size(), length);
  return bytes;
}

Result<void> take_record(Parsed& parsed, std::string_view key, std::string_view value) {
  Header& header = parsed.header;
  if (key.starts_with(kBlocksPrefix)) {
    ETCFS_TRY(const auto ranges, meta::decode_freed(value));
    header.blocks.insert(header.blocks.end(), ranges.begin(), ranges.end());
  } else if (key.starts_with(kEpochPrefix)) {
    ETCFS_TRY(header.epochs[NodeName(key.substr(kEpochPrefix.size()))], meta::decode_epoch(value));
  } else if (key == "damaged") {
    header.damaged = true;
  } else if (key == "era") {
    ETCFS_TRY(header.era, meta::decode_number(value));
  } else if (key == "fs") {
    header.fs_name = value;
  } else if (key == "id") {
    ETCFS_TRY(header.id.v, meta::decode_number(value));
  } else if (key == "manifest") {
    parsed.manifest_hash = value;
  } else if (key == "next-family") {
    ETCFS_TRY(header.next_family, meta::decode_family_counter(value));
  } else if (key == "next-snapshot") {
    ETCFS_TRY(header.next_snapshot.v, meta::decode_number(value));
  } else if (key == "snapshot") {
    ETCFS_TRY(header.snapshot, meta::decode_snapshot(value));
  } else if (key == "super") {
    ETCFS_TRY(header.super, meta::decode_super(value));
  } else {
    return Reason::kNotSupported;
  }
  return {};
}

// A missing record fails one of these tests too.
bool plausible(const Header& header) {
  const meta::Snapshot& snapshot = header.snapshot;
  const std::uint64_t device_blocks = header.super.device_blocks;
  std::uint64_t blocks = 0;
  for (const meta::DeviceRange range : header.blocks) {
    blocks += range.blocks;
    if (range.block < block::kIdentityBlocks || range.end() > device_blocks ||
        blocks > device_blocks)
      return false;
  }
  for (const auto& [node, epoch] : header.epochs)
    if (!meta::valid_node_name(node) || epoch.v > kMaxEpoch) return false;
  return meta::valid_fs_name(header.fs_name) && blocks > volume::kTokenBlocks &&
         snapshot.manifest_bytes <= (blocks - volume::kTokenBlocks) << kBlockShift &&
         snapshot.volume == VolumeId{} && !snapshot.removed && !snapshot.token_hash.empty() &&
         header.next_family > kRootFamily && header.next_family <= meta::kFirstViewFamily &&
         header.next_snapshot >= meta::kFirstViewFamily && header.next_snapshot < header.id;
}

Result<void> parse_header(const volume::ByteSource& source, std::uint64_t size, Parsed& parsed) {
  ETCFS_TRY(const auto table, volume::TableReader::open(source, size));
  ETCFS_CHECK(table->scan({}, [&parsed](const auto& record) -> Result<bool> {
    ETCFS_CHECK(take_record(parsed, record.key, record.value));
    return true;
  }));
  const meta::Super& super = parsed.header.super;
  if (super.format_version != 1 || (super.incompatible_features & ~meta::kKnownFeatures) != 0)
    return Reason::kNotSupported;
  return plausible(parsed.header) ? Result<void>() : Reason::kCorrupt;
}

Result<Parsed> parse(const volume::ByteSource& file, std::uint64_t size) {
  const Result<std::string> start = file(0, std::min<std::uint64_t>(size, kPreambleBytes));
  if (!start) return start.error();
  const std::string_view preamble = *start;
  if (!preamble.starts_with(kMagic))
    return Err(Reason::kInvalid,
               size == 0 ? "is empty" : "is not a file that this release's etcfsctl backup writes");
  if (size < kPreambleBytes || block::load_le(preamble, kMagic.size()) > size - kPreambleBytes)
    return Err(Reason::kCorrupt, "is truncated or damaged: it ends within its header");
  const std::uint64_t length = block::load_le(preamble, kMagic.size());
  Parsed parsed{.manifest_at = kPreambleBytes + length};
  ETCFS_CHECK(parse_header(from_offset(file, kPreambleBytes), length, parsed));
  return parsed;
}

Result<Backup> open(const volume::ByteSource& file, std::uint64_t size) {
  ETCFS_TRY(Parsed parsed, parse(file, size));
  const std::uint64_t length = parsed.header.snapshot.manifest_bytes;
  if (size - parsed.manifest_at != length)
    return Err(Reason::kCorrupt,
               fmt::format("is {}: it has {} bytes instead of {}",
                           size - parsed.manifest_at < length ? "truncated" : "damaged", size,
                           parsed.manifest_at + length));
  ETCFS_TRY(const std::string hash, file(size - kIndexHashBytes, kIndexHashBytes));
  if (hash != parsed.manifest_hash) return Reason::kCorrupt;
  ETCFS_TRY(auto manifest, volume::Manifest::open(from_offset(file, parsed.manifest_at), length));
  return Backup{std::move(parsed.header), std::move(manifest)};
}

}  // namespace

Result<void> write_backup(const Header& header, const volume::ByteSource& manifest,
                          const volume::ByteSink& sink, const OnProgress& on_progress) {
  const std::uint64_t size = header.snapshot.manifest_bytes;
  if (size < kIndexHashBytes) return Reason::kCorrupt;
  ETCFS_TRY(const std::string hash, manifest(size - kIndexHashBytes, kIndexHashBytes));
  ETCFS_TRY(const std::string start, encode(header, hash));
  ETCFS_CHECK(sink(start));
  for (std::uint64_t at = 0; at < size; at += kCopyBytes) {
    ETCFS_TRY(const std::string part, manifest(at, std::min<std::uint64_t>(kCopyBytes, size - at)));
    ETCFS_CHECK(sink(part));
    on_progress("copying", at + part.size(), size);
  }
  return {};
}

std::string damage_text(Reason reason) {
  if (reason == Reason::kCorrupt) return "is damaged: a checksum or a record is wrong";
  if (reason == Reason::kNotSupported) return "needs a later release of etcfsctl";
  return fmt::format("cannot be read: {}", reason_text(reason));
}

Result<Header> read_header(const volume::ByteSource& file, std::uint64_t size) {
  ETCFS_TRY(Parsed parsed, parse(file, size));
  return std::move(parsed.header);
}

Result<Backup> read_backup(const volume::ByteSource& file, std::uint64_t size) {
  Result<Backup> backup = open(file, size);
  if (backup || backup.failure().has_message()) return backup;
  return Err(backup.error(), damage_text(backup.error()));
}

Result<bool> has_token(block::Device& device, const Header& header) {
  if (header.blocks.empty()) return Reason::kCorrupt;
  block::Buffer token = block::Buffer::allocate(kBlockBytes);
  ETCFS_CHECK(device.read(header.blocks.front().block << kBlockShift, token.span()));
  return block::sha256({reinterpret_cast<const char*>(token.data()), kBlockBytes}) ==
         header.snapshot.token_hash;
}

Result<InputFile> open_input(const std::string& path) {
  return as_input(block::Fd(::open(path.c_str(), O_RDONLY | O_NONBLOCK | O_CLOEXEC)));
}

Result<Header> header_of(const std::string& path) {
  ETCFS_TRY(const InputFile file, open_input(path));
  return read_header(file.source, file.size);
}

Result<InputFile> as_input(block::Fd fd) {
  struct stat status {};
  if (fd.get() < 0 || ::fstat(fd.get(), &status) != 0) return system_failure("cannot be opened");
  if (!S_ISREG(status.st_mode)) return Err(Reason::kInvalid, "is not a regular file");
  const auto read = [fd = std::make_shared<block::Fd>(std::move(fd))](
                        std::uint64_t offset, std::size_t length) -> Result<std::string> {
    std::string bytes(length, '\0');
    for (std::size_t done = 0; done < length;) {
      const ssize_t count =
          ::pread(fd->get(), bytes.data() + done, length - done, static_cast<off_t>(offset + done));
      if (count <= 0) return Reason::kIo;
      done += static_cast<std::size_t>(count);
    }
    return bytes;
  };
  return InputFile{read, static_cast<std::uint64_t>(status.st_size)};
}

}  // namespace etcfs::ctl::backup
