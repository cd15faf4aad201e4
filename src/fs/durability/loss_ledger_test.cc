#include "fs/durability/loss_ledger.h"

#include <gtest/gtest.h>
#include <sys/mman.h>
#include <unistd.h>

namespace etcfs::fs {
namespace {

std::unique_ptr<MemoryFile> new_file() {
  const int fd = ::memfd_create("ledger", MFD_CLOEXEC);
  auto file = MemoryFile::create(fd, 1);
  ::close(fd);
  return file;
}

bool unreported_after_restart(MemoryFile& file) {
  file.commit();
  return LossLedger(*new_file(), &file).has_unreported();
}

TEST(LossLedger, AFenceWithoutUnsyncedFilesIsNoLoss) {
  const auto file = new_file();
  LossLedger ledger(*file, nullptr);
  ledger.record_fence(0);
  EXPECT_FALSE(ledger.take_unreported());
}

TEST(LossLedger, AReportCountsOnlyOnceItsReplyWasSent) {
  const auto file = new_file();
  LossLedger ledger(*file, nullptr);
  ledger.record(2);
  EXPECT_TRUE(ledger.take_unreported());
  EXPECT_FALSE(ledger.take_unreported());
  EXPECT_TRUE(unreported_after_restart(*file));
  ledger.reply_sent();
  EXPECT_FALSE(unreported_after_restart(*file));
}

TEST(LossLedger, TotalsContinueInTheNextProcess) {
  const auto first = new_file(), second = new_file();
  LossLedger(*first, nullptr).record_fence(3);
  first->commit();
  LossLedger(*second, first.get()).record(2);
  second->commit();
  EXPECT_EQ(second->get(MemoryFile::kFences), 1u);
  EXPECT_EQ(second->get(MemoryFile::kLosses), 2u);
  EXPECT_EQ(second->get(MemoryFile::kLostFiles), 5u);
}

}  // namespace
}  // namespace etcfs::fs
