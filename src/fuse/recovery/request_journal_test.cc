#include "fuse/recovery/request_journal.h"

#include <gtest/gtest.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cstring>
#include <set>
#include <string>

#include "fuse/protocol.h"

namespace etcfs::fuse {
namespace {

class Journal : public ::testing::Test {
 protected:
  ~Journal() override { ::close(file_); }

  // Like the kernel, the lookup ignores the interrupt bit.
  RequestJournal open() {
    return {file_, [this](std::uint64_t unique) { return waiting_.contains(unique & ~1ull); }};
  }
  void deliver(RequestJournal::Slot slot, std::uint64_t unique, std::uint32_t opcode = FUSE_WRITE) {
    const fuse_in_header header{.len = kWriteHead + 4, .opcode = opcode, .unique = unique};
    std::memcpy(slot.data(), &header, sizeof header);
    waiting_.insert(unique);
  }
  std::vector<std::uint64_t> unanswered() {
    std::vector<std::uint64_t> ids;
    RequestJournal journal = open();
    for (const auto slot : journal.take_unanswered()) ids.push_back(slot.header().unique);
    return ids;
  }

  const int file_ = ::memfd_create("journal", MFD_CLOEXEC);
  std::set<std::uint64_t> waiting_;
};

TEST_F(Journal, ReplaysOnlyWaitingRequestsOldestFirst) {
  {
    RequestJournal journal = open();
    for (std::uint64_t unique : {8, 4, 6}) deliver(journal.acquire(), unique);
    deliver(journal.acquire(), 9, FUSE_INTERRUPT);
  }
  waiting_.erase(6);
  EXPECT_EQ(unanswered(), (std::vector<std::uint64_t>{4, 8}));
}

TEST_F(Journal, KeepsARequestOverManyRestartsWhileItGrows) {
  for (std::uint64_t unique = 2; unique <= 200; unique += 2) deliver(open().acquire(), unique);
  EXPECT_EQ(unanswered(), std::vector(waiting_.begin(), waiting_.end()));
}

TEST_F(Journal, RecoversAPayloadOnce) {
  {
    RequestJournal journal = open();
    const auto slot = journal.acquire();
    slot.set_payload_position(0);
    deliver(slot, 2);
  }
  for (const std::string buffers : {"data", "next"})
    open().recover_payloads(std::as_bytes(std::span(buffers)));
  EXPECT_EQ(std::memcmp(open().take_unanswered().at(0).data() + kWriteHead, "data", 4), 0);
}

TEST_F(Journal, FreesMemoryAfterABurst) {
  RequestJournal journal = open();
  std::vector<RequestJournal::Slot> slots;
  for (int i = 0; i < 1000; i++) deliver(slots.emplace_back(journal.acquire()), 2);
  for (const auto slot : slots) journal.release(slot);
  struct stat status {};
  ASSERT_EQ(::fstat(file_, &status), 0);
  EXPECT_EQ(status.st_blocks * 512, 64 * ::getpagesize());
}

}  // namespace
}  // namespace etcfs::fuse
