#include "meta/schema/grant_note.h"

#include <utility>

#include "etcfs.pb.h"

namespace etcfs::meta {

std::string encode(const GrantNote& note) {
  pb::GrantNote message;
  message.set_first_reserved(note.first_reserved);
  message.set_chain(note.history.chain);
  message.set_first_turn(note.history.first_turn);
  for (const EntryHistory::Turn& turn : note.history.turns) {
    pb::GrantNote::Turn& out = *message.add_turns();
    for (const EntryChange& change : turn) {
      pb::GrantNote::EntryChange& stored = *out.add_changes();
      stored.set_name(change.name);
      if (change.entry) stored.set_entry(encode(*change.entry));
    }
  }
  return message.SerializeAsString();
}

Result<GrantNote> decode_grant_note(std::string_view bytes) {
  pb::GrantNote message;
  if (!message.ParseFromString(std::string(bytes)) || message.first_reserved() > kMaxIndex)
    return Reason::kCorrupt;
  GrantNote note{message.first_reserved(), {message.chain(), message.first_turn(), {}}};
  for (const pb::GrantNote::Turn& turn : message.turns()) {
    EntryHistory::Turn& out = note.history.turns.emplace_back();
    for (const pb::GrantNote::EntryChange& stored : turn.changes()) {
      EntryChange& change = out.emplace_back(EntryChange{stored.name(), {}});
      if (stored.entry().empty()) continue;
      ETCFS_TRY(change.entry, decode_dirent(stored.entry()));
    }
  }
  return note;
}

}  // namespace etcfs::meta
