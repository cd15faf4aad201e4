#include "fs/cache/entry_log.h"

#include <gtest/gtest.h>

#include "rt/rt.h"

namespace etcfs::fs {
namespace {

const meta::Dirent kEntry{Ino(Family{2}, 1), 8, 16};

// The changes of each turn, after a trip through the encoding.
std::string text_of(const meta::EntryHistory& history) {
  const auto note = meta::decode_grant_note(meta::encode(meta::GrantNote{0, history}));
  std::string text;
  for (const auto& turn : note->history.turns) {
    for (const auto& [name, entry] : turn) text += (entry ? "+" : "-") + name;
    text += ";";
  }
  return text;
}

TEST(EntryLog, RecordsNetChangesOnlyInAChain) {
  const rt::Runtime runtime({.simulated = true});
  EntryLog first;
  first.record("before", false, kEntry);
  EXPECT_FALSE(first.position());
  EntryLog log(first.finish_turn(2));
  EXPECT_EQ(log.position()->chain, first.position()->chain);
  log.record("temporary", false, kEntry);
  log.record("temporary", true, std::nullopt);
  EXPECT_EQ(log.position()->turn, 0U);
  log.record("replaced", true, kEntry);
  log.record("replaced", true, std::nullopt);
  log.record("new", false, kEntry);
  EXPECT_FALSE(log.position());
  EXPECT_EQ(text_of(log.finish_turn(2)), "+new-replaced;");
  EXPECT_EQ(log.finish_turn(2).end_turn(), 1U) << "a turn without changes";
}

TEST(EntryLog, KeepsTheRequestedTurnsWithinALimit) {
  const rt::Runtime runtime({.simulated = true});
  EntryLog log({.chain = 1});
  const auto turn_with = [&](int changes) {
    for (int i = 0; i < changes; ++i) log.record(std::to_string(i), false, kEntry);
    return log.finish_turn(2);
  };
  for (int i = 0; i < 4; ++i) turn_with(1);
  EXPECT_EQ(turn_with(1).turns.size(), 5U) << "small turns stay";
  turn_with(1000);
  EXPECT_EQ(turn_with(1000).first_turn, 5U);
  EXPECT_EQ(turn_with(4096).first_turn, 7U);
  EXPECT_NE(turn_with(4097).chain, 1U);
  EXPECT_EQ(log.history().end_turn(), 0U);
}

TEST(GrantNote, DamagedNoteIsRejected) {
  EXPECT_EQ(meta::encode(meta::GrantNote{}), "");
  EXPECT_FALSE(meta::decode_grant_note("\xff\xff"));
  EXPECT_FALSE(meta::decode_grant_note(meta::encode(meta::GrantNote{kMaxIndex + 1, {}})));
  const meta::GrantNote no_inode{0, {1, 0, {{{"name", meta::Dirent{Ino{}, 8, 16}}}}}};
  EXPECT_FALSE(meta::decode_grant_note(meta::encode(no_inode)));
}

}  // namespace
}  // namespace etcfs::fs
