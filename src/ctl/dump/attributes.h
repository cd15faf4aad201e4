// Converts an inode's attributes to and from those of a pax member.
#pragma once

#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/result.h"
#include "ctl/dump/stream.h"

struct archive_entry;

namespace etcfs::ctl::dump {

inline constexpr std::size_t kSizeField = 124, kChecksumField = 148, kTypeField = 156;

// The keywords and values of an extended header, in their order.
using PaxRecords = std::vector<std::pair<std::string, std::string>>;

// Appends the records of `body`. Returns false if it is malformed.
bool parse_pax_records(std::string_view body, PaxRecords& records);
std::string pax_record(std::string_view keyword, std::string_view value);
// The blocks of a header with encoded records. `type` is 'x', or 'g' for a global one.
std::string extended_header(char type, std::string_view records);
// Stores the checksum in a header block.
void set_checksum(std::string& block);
// The last value of the keyword, or null.
const std::string* find_record(const PaxRecords& records, std::string_view keyword);

void describe(const meta::Inode& inode, archive_entry* entry);

// Returns the body of the extended header that libarchive wrote for describe(), with its errors
// corrected. Version 3.6 garbles negative times and the long names of sparse files, and encodes
// the names of extended attributes in a way that no program decodes.
std::string corrected_records(std::string_view body, std::string_view path,
                              const meta::Inode& inode);

// The extended header from which libarchive reads a member. It has only the records that inode_of()
// takes from the entry. libarchive would change or refuse valid names, times and ACLs.
std::string header_for_libarchive(const PaxRecords& records);
// The member's path, or null if only its tar header has it.
const std::string* recorded_path(const PaxRecords& records);

// Leaves out the attributes that EtcFS cannot store, and says so in `warnings`. Fails if the file
// itself cannot be stored. `from_dump`: describe() made the member.
Result<meta::Inode> inode_of(archive_entry* entry, const PaxRecords& records, bool from_dump,
                             std::vector<std::string>& warnings);

// A decimal number that is the whole of `text`.
std::optional<std::uint64_t> parse_number(std::string_view text);

}  // namespace etcfs::ctl::dump
