// Forwarded reads and writes of a file that a process on the serving node has mapped.
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/scenarios/forward_fixture.h"

namespace etcfs::sim {
namespace {

// Maps the first page of the log on the serving node, and stores `page` into it.
File map_and_store(Served& s, const std::string& page) {
  SimKernelCache& kernel = s.server->kernel();
  kernel.on_writeback([&s](Ino ino, std::uint64_t offset, const std::string& bytes) {
    EXPECT_EQ(s.server->write({ino}, offset, bytes, {.writeback = true}), 0);
  });
  EXPECT_EQ(s.append(std::string(kBlockBytes, 'o')), 0);
  const File file = s.server->open("log", O_RDWR | O_APPEND);
  kernel.took_pages(file.ino, 0, s.server->read({file.ino, file.handle}, 0, kBlockBytes), false);
  EXPECT_TRUE(kernel.store(file.ino, 0, page));
  return file;
}

TEST(Forwarding, AReadSeesAStoreWhileALoanWritesItBack) {
  with_service([](Served& s) {
    const std::string page(kBlockBytes, 'm');
    map_and_store(s, page);
    bool delayed = false;
    s.server->kernel().on_call([&](const SimKernelCache::Call& call) {
      if (call.type == SimKernelCache::Call::Type::kInvalidate && !std::exchange(delayed, true))
        rt::sleep_for(30ms);
    });
    rt::Group borrower(rt::Runtime::current(), "borrower");
    borrower.spawn([&] { s.sender->close(s.sender->open("log", O_RDONLY)); });
    while (!delayed) rt::sleep_for(100us);
    const std::uint64_t before = forwarded();
    EXPECT_EQ(s.sender->read(s.log, 0, 4), "mmmm");
    EXPECT_EQ(forwarded(), before + 1);
    borrower.wait();
    s.server->kernel().on_call({});
  });
}

TEST(Forwarding, ATruncatePassesAWriteThatWaitsForAWriteback) {
  with_service([](Served& s) {
    const std::string page(kBlockBytes, 'm');
    const File mapped = map_and_store(s, page);
    const std::uint64_t before = forwarded();
    s.server->kernel().begin_truncate(mapped.ino);
    rt::Group writer(rt::Runtime::current(), "writer");
    writer.spawn([&] { EXPECT_EQ(s.append("line"), 0); });
    rt::sleep_for(20ms);
    EXPECT_EQ(s.server->truncate(mapped, kBlockBytes + 8), 0);
    s.server->kernel().end_truncate(mapped.ino);
    writer.wait();
    EXPECT_EQ(forwarded(), before + 1);
    EXPECT_EQ(s.sender->get("log").substr(kBlockBytes - 2), "mmooooooli");
  });
}

TEST(Forwarding, AnAppendThatATruncateMovesSurvivesADirtyPage) {
  with_service([](Served& s) {
    const File mapped = map_and_store(s, std::string(kBlockBytes, 'm'));
    bool truncated = false;
    s.server->kernel().on_call([&](const SimKernelCache::Call& call) {
      if (call.type != SimKernelCache::Call::Type::kInvalidate || std::exchange(truncated, true))
        return;
      EXPECT_EQ(s.server->truncate(mapped, 4), 0);
      s.server->kernel().begin_truncate(mapped.ino);
    });
    rt::Group writer(rt::Runtime::current(), "writer");
    writer.spawn([&] { EXPECT_EQ(s.append("line"), 0); });
    rt::sleep_for(20ms);
    const std::string page = "mmmm" + std::string(8, '\0');  // after both truncates
    EXPECT_EQ(s.server->truncate(mapped, page.size()), 0);
    EXPECT_TRUE(s.server->kernel().store(mapped.ino, 0, page));
    s.server->kernel().end_truncate(mapped.ino);
    writer.wait();
    EXPECT_EQ(s.sender->get("log"), page + "line");
    s.server->kernel().on_call({});
  });
}

}  // namespace
}  // namespace etcfs::sim
