// A libFuzzer program for the parsers of outside input. ETCFS_PARSER selects one. A parser may
// refuse any input, but must not crash, hang or trip a sanitizer, and a refusal must have a message
// where the user sees one.

#include <cstdlib>
#include <map>
#include <string>
#include <string_view>

#include "base/assert.h"
#include "base/text.h"
#include "ctl/backup/backup_file.h"
#include "ctl/dump/restorer.h"
#include "fs/permissions/acl.h"
#include "input/config_file.h"
#include "input/endpoint.h"
#include "input/values.h"
#include "meta/schema/control.h"
#include "meta/schema/forwarding.h"
#include "meta/schema/loans.h"
#include "meta/schema/lock_master.h"
#include "meta/schema/records.h"
#include "meta/schema/volume_keys.h"
#include "peer/frame.h"
#include "tests/fixtures/tar_header.h"

namespace etcfs {
namespace {

template <class T>
void expect_explained(const Result<T>& result) {
  ETCFS_ASSERT(result || result.failure().has_message());
}

void parse_options(std::string_view text) {
  input::parse_size(text);
  input::parse_rate(text);
  input::parse_duration(text);
  input::parse_count(text);
  input::parse_switch(text);
  input::split_list(text);
  input::parse_port_range(text);
  input::parse_ip_address(text);
  expect_explained(input::parse_endpoints(text));
  expect_explained(input::parse_listen_address(text));
  const std::string escaped = escape_controls(text);
  ETCFS_ASSERT(escaped.find('\n') == std::string::npos && escape_controls(escaped) == escaped);
}

void parse_config(std::string_view text) {
  expect_explained(input::parse_config_file(text, "etcfs.conf"));
}

// What a decoder accepts must survive being stored again.
template <auto... kDecoders>
void decode_and_encode(std::string_view bytes) {
  const auto check = [bytes](auto decode) {
    if (const auto record = decode(bytes)) ETCFS_ASSERT(decode(meta::encode(*record)));
  };
  (check(kDecoders), ...);
}

void parse_record(std::string_view bytes) {
  using namespace meta;  // NOLINT(google-build-using-namespace)
  decode_and_encode<decode_super, decode_beat, decode_live, decode_fence, decode_inode,
                    decode_dirent, decode_lock, decode_arena, decode_space_want,
                    decode_space_answer, decode_advisory, decode_amount, decode_allowance,
                    decode_volume, decode_snapshot, decode_job, decode_control_request,
                    decode_control_reply, decode_tenure, decode_lock_call, decode_lock_reply>(
      bytes);
  decode_and_encode<decode_forward_request, decode_forward_reply, decode_receipt,
                    decode_loan_request, decode_loan_reply>(bytes);
  (void)decode_extents(bytes);
  (void)decode_amap(bytes);
  (void)decode_freed(bytes);
  (void)decode_pins(bytes, 0);
  if (const auto acl = fs::Acl::decode(bytes)) ETCFS_ASSERT(fs::Acl::decode(acl->encode()));

  const Keys keys("test");
  keys.parse_inode(bytes);
  keys.parse_dirent(bytes);
  keys.parse_extents(bytes);
  keys.parse_lock(bytes);
  keys.parse_hold(bytes);
  parse_tenure_key(keys, bytes);
  keys.parse_amap(bytes);
  keys.parse_freed(bytes);
  VolumeKeys(keys).parse(bytes);
}

// Otherwise almost every changed header would be refused for its checksum.
void repair_tar_checksums(std::string& archive) {
  constexpr std::size_t kMagic = 257;
  for (std::size_t at = 0; at + ctl::dump::kTarBlock <= archive.size();
       at += ctl::dump::kTarBlock) {
    if (archive.compare(at + kMagic, 5, "ustar") == 0) ctl::dump::set_header_checksum(archive, at);
  }
}

void parse_archive(std::string_view bytes) {
  std::string archive(bytes);
  repair_tar_checksums(archive);
  std::string_view rest = archive;
  const auto source = [&rest](std::span<char> buffer) -> Result<std::size_t> {
    const std::size_t size = rest.copy(buffer.data(), buffer.size());
    rest.remove_prefix(size);
    return size;
  };
  const auto discard = [](auto) { return Result<void>(); };
  ctl::dump::Warnings warnings;
  ctl::dump::Restorer restorer({discard, discard}, {}, warnings);
  const Result<void> read = ctl::dump::read_streams(source, restorer, warnings);
  expect_explained(read);
  if (read) ETCFS_ASSERT(restorer.write_manifest(discard));
}

void parse_backup(std::string_view bytes) {
  const auto source = [bytes](std::uint64_t offset, std::size_t length) -> Result<std::string> {
    ETCFS_ASSERT(offset <= bytes.size() && length <= bytes.size() - offset);
    return std::string(bytes.substr(offset, length));
  };
  const auto backup = ctl::backup::read_backup(source, bytes.size());
  expect_explained(backup);
  if (backup)
    (void)backup->manifest->for_each_inode([](Ino, const meta::Inode&) { return Result<void>(); });
}

// The first byte says in which pieces the stream arrives. Each frame has exactly one encoding.
void parse_frames(std::string_view bytes) {
  if (bytes.empty()) return;
  const std::size_t piece = 1 + static_cast<unsigned char>(bytes.front());
  bytes.remove_prefix(1);
  peer::FrameReader reader;
  std::string_view unparsed = bytes;
  for (std::size_t at = 0; at < bytes.size(); at += piece) {
    reader.append(bytes.substr(at, piece));
    auto frame = reader.next();
    for (; frame && *frame; frame = reader.next()) {
      const std::string encoded = peer::encode(**frame);
      ETCFS_ASSERT(unparsed.starts_with(encoded));
      unparsed.remove_prefix(encoded.size());
    }
    if (!frame) return expect_explained(frame);
  }
}

using Parser = void (*)(std::string_view);

Parser chosen_parser() {
  const std::map<std::string_view, Parser> parsers{
      {"options", parse_options}, {"config", parse_config}, {"records", parse_record},
      {"archive", parse_archive}, {"backup", parse_backup}, {"frames", parse_frames}};
  const char* name = std::getenv("ETCFS_PARSER");
  ETCFS_ASSERT(name != nullptr && parsers.contains(name));
  return parsers.at(name);
}

}  // namespace
}  // namespace etcfs

// NOLINTNEXTLINE(readability-identifier-naming): libFuzzer's entry point
extern "C" int LLVMFuzzerTestOneInput(const char* data, std::size_t size) {
  static const etcfs::Parser kParser = etcfs::chosen_parser();
  kParser({data, size});
  return 0;
}
