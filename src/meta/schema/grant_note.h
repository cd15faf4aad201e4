// GrantNote: what a directory's exclusive holder tells the node that it grants the directory to.
// A note only saves work. The receiver is correct without it.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "meta/schema/records.h"

namespace etcfs::meta {

struct EntryChange {
  std::string name;
  std::optional<Dirent> entry;  // empty if the name was removed
};

// The entries that changed in the latest turns of an unbroken chain of grants.
struct EntryHistory {
  using Turn = std::vector<EntryChange>;

  std::uint64_t chain = 0;  // 0: there is no history
  std::uint64_t first_turn = 0;
  std::vector<Turn> turns;

  std::uint64_t end_turn() const { return first_turn + turns.size(); }
};

struct GrantNote {
  // The indices from here up to the directory's birth_bound belong to the receiver; 0: none.
  std::uint32_t first_reserved = 0;
  EntryHistory history;
};

std::string encode(const GrantNote& note);  // empty for a note without contents
Result<GrantNote> decode_grant_note(std::string_view bytes);

}  // namespace etcfs::meta
