#include "ctl/dump/attributes.h"

#include <archive_entry.h>
#include <endian.h>
#include <fmt/format.h>
#include <linux/limits.h>
#include <linux/posix_acl.h>
#include <linux/posix_acl_xattr.h>
#include <openssl/evp.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>

#include <algorithm>
#include <array>
#include <charconv>
#include <cstring>
#include <map>

#include "base/text.h"
#include "ctl/process/accounts.h"
#include "fs/permissions/permissions.h"
#include "meta/schema/xattrs.h"

namespace etcfs::ctl::dump {
namespace {

using Xattrs = std::map<std::string, std::string, std::less<>>;
using Notes = std::vector<std::string>;  // warnings about one member

constexpr std::uint32_t kNanosPerSecond = 1'000'000'000;
constexpr std::string_view kRaw = "SCHILY.xattr.", kBase64 = "LIBARCHIVE.xattr.";
constexpr std::uint32_t kNoId = UINT32_MAX;
constexpr unsigned kMaxMajor = (1U << 12) - 1, kMaxMinor = (1U << 20) - 1;
// The limits of fs::XattrOps.
constexpr std::size_t kMaxXattrBytes = 32 * kKiB, kMaxXattrRecordBytes = 66 * kKiB;
constexpr std::size_t kXattrOverhead = 16;

struct AclTag {
  std::string_view word;
  bool named;
  std::uint16_t kernel;
  int archive;
};
constexpr std::array kAclTags{AclTag{"user", false, ACL_USER_OBJ, ARCHIVE_ENTRY_ACL_USER_OBJ},
                              AclTag{"user", true, ACL_USER, ARCHIVE_ENTRY_ACL_USER},
                              AclTag{"group", false, ACL_GROUP_OBJ, ARCHIVE_ENTRY_ACL_GROUP_OBJ},
                              AclTag{"group", true, ACL_GROUP, ARCHIVE_ENTRY_ACL_GROUP},
                              AclTag{"mask", false, ACL_MASK, ARCHIVE_ENTRY_ACL_MASK},
                              AclTag{"other", false, ACL_OTHER, ARCHIVE_ENTRY_ACL_OTHER}};

std::vector<std::string_view> split(std::string_view text, std::string_view separators) {
  std::vector<std::string_view> parts;
  for (std::size_t start = 0; start <= text.size();) {
    const std::size_t end = std::min(text.find_first_of(separators, start), text.size());
    parts.push_back(text.substr(start, end - start));
    start = end + 1;
  }
  return parts;
}

// In pax, the fraction has the sign of the seconds.
std::string negative_time_text(WallTime time) {
  if (time.nsec == 0) return std::to_string(time.sec);
  return fmt::format("-{}.{:09}", -(time.sec + 1), kNanosPerSecond - time.nsec);
}

std::optional<WallTime> parse_time(std::string_view text) {
  const std::size_t point = std::min(text.find('.'), text.size());
  WallTime time;
  const auto [end, error] = std::from_chars(text.data(), text.data() + point, time.sec);
  if (error != std::errc() || end != text.data() + point) return std::nullopt;
  std::string fraction(text.substr(std::min(point + 1, text.size())));
  fraction.resize(9, '0');
  const auto nanos = parse_number(fraction);
  if (!nanos) return std::nullopt;
  time.nsec = static_cast<std::uint32_t>(*nanos);
  if (!text.starts_with('-') || time.nsec == 0) return time;
  if (time.sec == INT64_MIN) return std::nullopt;
  return WallTime{time.sec - 1, kNanosPerSecond - time.nsec};
}

void add_acl(archive_entry* entry, int type, std::string_view bytes) {
  posix_acl_xattr_entry raw{};
  for (std::size_t at = sizeof(posix_acl_xattr_header); at + sizeof raw <= bytes.size();
       at += sizeof raw) {
    std::memcpy(&raw, bytes.data() + at, sizeof raw);
    // The id goes in as a name, because libarchive would write one above INT_MAX as 0.
    const std::string id = std::to_string(le32toh(raw.e_id));
    for (const AclTag& tag : kAclTags)
      if (tag.kernel == le16toh(raw.e_tag))
        archive_entry_acl_add_entry(entry, type, le16toh(raw.e_perm), tag.archive, -1,
                                    tag.named ? id.c_str() : nullptr);
  }
}

std::optional<std::uint64_t> id_of_name(const std::string& name, bool group) {
  if (const auto number = parse_number(name)) return number;
  return account_id(group ? AccountKind::kGroup : AccountKind::kUser, name);
}

// The form is [default:]TAG:NAME:PERMISSIONS[:ID]. Returns false if `text` has another.
bool add_acl_entry(std::string_view text, std::vector<posix_acl_xattr_entry>& entries,
                   Notes& notes) {
  std::vector<std::string_view> fields = split(text, ":");
  if (fields[0] == "default") fields.erase(fields.begin());
  if (fields.size() == 2) fields.emplace(fields.begin() + 1);
  if (fields.size() < 3 || fields.size() > 4) return false;
  const auto* tag = std::ranges::find_if(kAclTags, [&](const AclTag& candidate) {
    return candidate.word == fields[0] && candidate.named == !fields[1].empty();
  });
  if (tag == kAclTags.end() || fields[2].find_first_not_of("rwx-") != std::string_view::npos)
    return false;
  const auto bit = [&](char letter, int value) {
    return fields[2].find(letter) == std::string_view::npos ? 0 : value;
  };
  const auto permissions = static_cast<std::uint16_t>(bit('r', 4) | bit('w', 2) | bit('x', 1));
  const auto id =
      tag->named ? id_of_name(std::string(fields[fields.size() == 4 ? 3 : 1]), tag->word == "group")
                 : std::optional<std::uint64_t>(kNoId);
  // Without the whole ACL, the file's group would get the permissions of the mask.
  if (tag->named && id.value_or(kNoId) >= kNoId)
    notes.push_back(
        fmt::format("left out the ACL entry of the {} {}, which this host does not know", tag->word,
                    in_quotes(fields[1])));
  else
    entries.push_back(
        {htole16(tag->kernel), htole16(permissions), htole32(static_cast<std::uint32_t>(*id))});
  return true;
}

// Returns Linux's encoding, or an empty string if the text is malformed.
std::string parse_acl(std::string_view text, Notes& notes) {
  std::vector<posix_acl_xattr_entry> entries;
  for (std::string_view line : split(text, ",\n")) {
    line = trimmed(line.substr(0, line.find('#')));
    if (!line.empty() && !add_acl_entry(line, entries, notes)) return {};
  }
  std::ranges::stable_sort(entries, {}, [](const auto& entry) { return le16toh(entry.e_tag); });
  const posix_acl_xattr_header header{htole32(POSIX_ACL_XATTR_VERSION)};
  std::string bytes(reinterpret_cast<const char*>(&header), sizeof header);
  for (const auto& entry : entries)
    bytes.append(reinterpret_cast<const char*>(&entry), sizeof entry);
  return bytes;
}

// libarchive writes all unusual bytes of a name as %XX. GNU tar does so only for '%' and '='.
std::string decode_name(std::string_view text, bool all_bytes) {
  std::string name;
  for (std::size_t i = 0; i < text.size(); ++i) {
    unsigned char byte = 0;
    const char* digits = text.data() + i + 1;
    const bool escaped = text[i] == '%' && i + 2 < text.size() &&
                         std::from_chars(digits, digits + 2, byte, 16).ptr == digits + 2 &&
                         (all_bytes || byte == '%' || byte == '=');
    name += escaped ? static_cast<char>(byte) : text[i];
    if (escaped) i += 2;
  }
  return name;
}

std::string encode_name(std::string_view name) {
  std::string text;
  for (const char byte : name)
    text += byte == '%' ? "%25" : byte == '=' ? "%3D" : std::string{byte};
  return text;
}

std::optional<std::string> decode_base64(std::string text) {
  text.erase(text.find_last_not_of('=') + 1);
  const std::size_t size = text.size() * 3 / 4;
  text.resize((text.size() + 3) / 4 * 4, 'A');  // libarchive omits the padding
  std::string bytes(text.size(), '\0');
  if (EVP_DecodeBlock(reinterpret_cast<unsigned char*>(bytes.data()),
                      reinterpret_cast<const unsigned char*>(text.data()),
                      static_cast<int>(text.size())) < 0)
    return std::nullopt;
  bytes.resize(size);
  return bytes;
}

Xattrs collect_xattrs(const PaxRecords& records, Notes& notes) {
  // bsdtar writes each attribute in both forms.
  const bool base64 = std::ranges::any_of(
      records, [&](const auto& record) { return record.first.starts_with(kBase64); });
  Xattrs xattrs;
  for (const auto& [keyword, value] : records) {
    if (keyword.starts_with(kBase64)) {
      if (const auto bytes = decode_base64(value))
        xattrs[decode_name(keyword.substr(kBase64.size()), true)] = *bytes;
      else
        notes.push_back("left out the malformed record " + in_quotes(keyword));
    } else if (keyword.starts_with(kRaw) && !base64) {
      xattrs[decode_name(keyword.substr(kRaw.size()), false)] = value;
    } else if (keyword == "RHT.security.selinux") {
      xattrs.try_emplace("security.selinux", value);
    } else if (keyword == "SCHILY.acl.ace") {
      notes.emplace_back("left out the NFSv4 ACL");
    }
  }
  for (const auto& [keyword, name] : {std::pair{"SCHILY.acl.access", fs::kAccessAcl},
                                      std::pair{"SCHILY.acl.default", fs::kDefaultAcl}}) {
    const std::string* text = find_record(records, keyword);
    if (text && !text->empty() && !xattrs.contains(name))
      xattrs.emplace(name, parse_acl(*text, notes));
  }
  return xattrs;
}

// Why setxattr would refuse the attribute, or null.
const char* xattr_obstacle(std::uint32_t mode, const std::string& name, const std::string& value) {
  if (name.size() > XATTR_NAME_MAX || name.find('\0') != std::string::npos)
    return "its name is invalid";
  if (value.size() > XATTR_SIZE_MAX) return "it is larger than 64 KiB";
  if (name == fs::kDefaultAcl && !S_ISDIR(mode)) return "only a directory can have a default ACL";
  if (fs::is_acl_name(name) && S_ISLNK(mode)) return "a symbolic link cannot have an ACL";
  if (fs::is_acl_name(name)) return fs::Acl::decode(value) ? nullptr : "the ACL is invalid";
  if (name.starts_with("user."))
    return S_ISREG(mode) || S_ISDIR(mode) ? nullptr : "only files and directories can have it";
  if (name.starts_with("trusted.") || name.starts_with("security.")) return nullptr;
  return "EtcFS does not support its namespace";
}

// The ACLs and security labels come first, because they sort before the others.
void take_xattrs(const Xattrs& xattrs, meta::Inode& inode, Notes& notes) {
  // A new directory inherits a default ACL twice, whatever its size.
  const bool inherited = S_ISDIR(inode.mode) && xattrs.contains(fs::kDefaultAcl);
  std::size_t bytes = 0;
  for (const auto& [name, value] : xattrs) {
    const char* obstacle = xattr_obstacle(inode.mode, name, value);
    const bool access_acl = name == fs::kAccessAcl;
    if (!obstacle && access_acl) {
      const auto acl = fs::Acl::decode(value);
      inode.mode = (inode.mode & ~std::uint32_t{ACCESSPERMS}) | acl->mode();
      if (!acl->extended()) continue;
    }
    const std::size_t total = bytes + (inherited && access_acl ? 0 : name.size() + value.size());
    if (!obstacle && total > kMaxXattrBytes &&
        total + (inode.xattrs.size() + 1) * kXattrOverhead > kMaxXattrRecordBytes)
      obstacle = "the file has no room for more attributes";
    if (obstacle) {
      notes.push_back(
          fmt::format("left out the extended attribute {}: {}", in_quotes(name), obstacle));
    } else {
      bytes = total;
      inode.xattrs.emplace_back(name, value);
    }
  }
}

// An ID that Linux lacks becomes 0, as with tar. The file must not run as root for that.
std::uint32_t take_id(la_int64_t id, std::uint32_t set_id_bit, meta::Inode& inode, Notes& notes) {
  if (id >= 0 && id < kNoId) return static_cast<std::uint32_t>(id);
  inode.mode &= ~set_id_bit;
  notes.push_back(fmt::format("the {} {} is out of range and became 0",
                              set_id_bit == S_ISUID ? "owner" : "group", id));
  return 0;
}

Result<void> take_type(archive_entry* entry, const PaxRecords& records, meta::Inode& inode) {
  if (S_ISREG(inode.mode) || S_ISDIR(inode.mode)) {
    unsigned long set = 0, clear = 0;
    archive_entry_fflags(entry, &set, &clear);
    inode.flags = static_cast<std::uint32_t>(set) & fs::permissions::kSupportedFlags;
    if (S_ISREG(inode.mode)) inode.size = static_cast<std::uint64_t>(archive_entry_size(entry));
    if (inode.size > kMaxFileBytes) return invalid("the size is negative");
    return {};
  }
  if (S_ISLNK(inode.mode)) {
    const std::string* raw = find_record(records, "linkpath");
    const char* target = archive_entry_symlink(entry);
    inode.symlink = raw ? raw->substr(0, raw->find('\0')) : std::string(target ? target : "");
    inode.mode = S_IFLNK | ACCESSPERMS;
    if (!inode.symlink.empty() && inode.symlink.size() < PATH_MAX) return {};
    return invalid("the target of a symbolic link must have 1 to 4095 bytes");
  }
  if (S_ISCHR(inode.mode) || S_ISBLK(inode.mode)) {
    const auto number = [&records](std::string_view keyword, std::uint64_t otherwise) {
      const std::string* text = find_record(records, keyword);
      return text ? parse_number(*text).value_or(UINT64_MAX) : otherwise;
    };
    const std::uint64_t high = number("SCHILY.devmajor", archive_entry_rdevmajor(entry));
    const std::uint64_t low = number("SCHILY.devminor", archive_entry_rdevminor(entry));
    inode.rdev = makedev(static_cast<unsigned>(high), static_cast<unsigned>(low));
    if (high <= kMaxMajor && low <= kMaxMinor) return {};
    return invalid("the device number is out of range");
  }
  if (S_ISFIFO(inode.mode)) return {};
  return invalid("the file type is unknown");
}

}  // namespace

std::optional<std::uint64_t> parse_number(std::string_view text) {
  std::uint64_t value = 0;
  const auto [end, error] = std::from_chars(text.data(), text.data() + text.size(), value);
  if (error != std::errc() || end != text.data() + text.size()) return std::nullopt;
  return value;
}

bool parse_pax_records(std::string_view body, PaxRecords& records) {
  while (!body.empty()) {
    const std::size_t space = body.find(' '), equals = body.find('=');
    const auto length = parse_number(body.substr(0, space));
    if (!length || *length > body.size() || space >= *length || equals >= *length ||
        equals <= space + 1 || body[*length - 1] != '\n')
      return false;
    records.emplace_back(body.substr(space + 1, equals - space - 1),
                         body.substr(equals + 1, *length - equals - 2));
    body.remove_prefix(*length);
  }
  return true;
}

std::string pax_record(std::string_view keyword, std::string_view value) {
  // The length counts its own digits.
  const std::size_t rest = keyword.size() + value.size() + 3;
  const std::size_t estimate = rest + std::to_string(rest).size();
  return fmt::format("{} {}={}\n", rest + std::to_string(estimate).size(), keyword, value);
}

void set_checksum(std::string& block) {
  block.replace(kChecksumField, 8, 8, ' ');
  unsigned sum = 0;
  for (const char byte : block) sum += static_cast<unsigned char>(byte);
  block.replace(kChecksumField, 7, fmt::format("{:06o}", sum) + '\0');
}

std::string extended_header(char type, std::string_view records) {
  std::string block(kTarBlock, '\0');
  const auto put = [&block](std::size_t offset, std::string_view text) {
    block.replace(offset, text.size(), text);
  };
  put(0, type == 'g' ? "pax_global_header" : "PaxHeader");
  // The mode, owner, group, size, time, a blank checksum and the type.
  put(100,
      fmt::format("0000644 0000000 0000000 {:011o} 00000000000 {:8}{}", records.size(), "", type));
  put(257, "ustar");
  put(263, "00");
  set_checksum(block);
  block += records;
  block.resize((block.size() + kTarBlock - 1) / kTarBlock * kTarBlock);
  return block;
}

const std::string* find_record(const PaxRecords& records, std::string_view keyword) {
  const std::string* last = nullptr;
  for (const auto& record : records)
    if (record.first == keyword) last = &record.second;
  return last;
}

void describe(const meta::Inode& inode, archive_entry* entry) {
  archive_entry_set_mode(entry, inode.mode);
  archive_entry_set_uid(entry, inode.uid);
  archive_entry_set_gid(entry, inode.gid);
  archive_entry_set_size(entry, static_cast<la_int64_t>(inode.size));
  archive_entry_set_rdev(entry, inode.rdev);
  archive_entry_set_fflags(entry, inode.flags, 0);
  if (S_ISLNK(inode.mode)) archive_entry_copy_symlink(entry, inode.symlink.c_str());
  archive_entry_set_atime(entry, inode.atime.sec, inode.atime.nsec);
  archive_entry_set_mtime(entry, inode.mtime.sec, inode.mtime.nsec);
  for (const auto& [name, value] : inode.xattrs) {
    if (name == fs::kAccessAcl)
      add_acl(entry, ARCHIVE_ENTRY_ACL_TYPE_ACCESS, value);
    else if (name == fs::kDefaultAcl)
      add_acl(entry, ARCHIVE_ENTRY_ACL_TYPE_DEFAULT, value);
    else
      archive_entry_xattr_add_entry(entry, name.c_str(), value.data(), value.size());
  }
}

std::string corrected_records(std::string_view body, std::string_view path,
                              const meta::Inode& inode) {
  PaxRecords records;
  const bool parsed = parse_pax_records(body, records);
  ETCFS_ASSERT(parsed);
  std::string corrected;
  for (auto& [keyword, value] : records) {
    if (keyword == "GNU.sparse.name") value = path;
    if (keyword == "atime" && inode.atime.sec < 0) value = negative_time_text(inode.atime);
    if (keyword == "mtime" && inode.mtime.sec < 0) value = negative_time_text(inode.mtime);
    if (keyword.starts_with(kRaw)) keyword = encode_name(decode_name(keyword, true));
    corrected += pax_record(keyword, value);
  }
  return corrected;
}

const std::string* recorded_path(const PaxRecords& records) {
  const std::string* path = find_record(records, "path");
  // For a sparse file, GNU tar has a placeholder in `path`, and bsdtar 3.6 may garble the other.
  if (path && path->find("GNUSparseFile.") == std::string::npos) return path;
  const std::string* sparse = find_record(records, "GNU.sparse.name");
  return sparse ? sparse : path;
}

std::string header_for_libarchive(const PaxRecords& records) {
  constexpr std::array kPassed{"size",         "uid", "gid", "SCHILY.fflags", "SCHILY.realsize",
                               "SUN.holesdata"};
  std::string body;
  // A final slash makes a directory, and the shortened path in the tar header may end with one.
  if (const std::string* path = recorded_path(records); path && !path->empty())
    body += pax_record("path", path->ends_with('/') ? "x/" : "x");
  for (const auto& [keyword, value] : records) {
    if (keyword == "linkpath") body += pax_record(keyword, "x");
    if (std::ranges::find(kPassed, keyword) != kPassed.end() ||
        (keyword.starts_with("GNU.sparse.") && keyword != "GNU.sparse.name"))
      body += pax_record(keyword, value);
  }
  return body.empty() ? body : extended_header('x', body);
}

Result<meta::Inode> inode_of(archive_entry* entry, const PaxRecords& records, bool from_dump,
                             std::vector<std::string>& warnings) {
  meta::Inode inode{.mode = archive_entry_mode(entry) & (S_IFMT | ALLPERMS)};
  inode.uid = take_id(archive_entry_uid(entry), S_ISUID, inode, warnings);
  inode.gid = take_id(archive_entry_gid(entry), S_ISGID, inode, warnings);
  ETCFS_CHECK(take_type(entry, records, inode));

  const auto time = [&](std::string_view keyword, WallTime otherwise) {
    const std::string* text = find_record(records, keyword);
    const auto parsed = text && !text->empty() ? parse_time(*text) : otherwise;
    if (!parsed) warnings.push_back("left out the malformed record " + in_quotes(keyword));
    return parsed.value_or(otherwise);
  };
  inode.mtime = time("mtime", {.sec = archive_entry_mtime(entry)});
  // libarchive omits an access time of 0.
  inode.atime = time("atime", from_dump ? WallTime() : inode.mtime);
  take_xattrs(collect_xattrs(records, warnings), inode, warnings);
  return inode;
}

}  // namespace etcfs::ctl::dump
