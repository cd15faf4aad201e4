#include "fs/durability/processes.h"

#include <gtest/gtest.h>

namespace etcfs::fs {
namespace {

// Processes start in the order of their ids.
ProcessRef child_of(const ProcessRef& parent, std::int32_t pid, std::uint64_t cgroup = 0) {
  Process process = parent ? *parent : Process{};
  process.lineage.insert(process.lineage.begin(),
                         Process::Member{{pid, Time(Nanos(pid))}, cgroup, id_of(parent).pid == 1});
  return std::make_shared<Process>(process);
}

TEST(Processes, AnOrphanMayDescendFromAnOlderProcessOfItsCgroup) {
  const ProcessRef init = child_of(nullptr, 1), shell = child_of(init, 5);
  const ProcessRef holder = child_of(shell, 10), orphan = child_of(init, 11);
  EXPECT_TRUE(may_descend(child_of(child_of(holder, 12), 13), holder));
  EXPECT_TRUE(may_descend(child_of(orphan, 12), holder));
  EXPECT_TRUE(may_descend(nullptr, holder));
  EXPECT_FALSE(may_descend(orphan, holder, /*parents=*/{1}));
  EXPECT_FALSE(may_descend(shell, holder));
  EXPECT_FALSE(may_descend(child_of(shell, 12), holder));
  EXPECT_FALSE(may_descend(child_of(child_of(init, 9), 12), holder));
  EXPECT_FALSE(may_descend(child_of(init, 12, /*cgroup=*/7), holder));
}

TEST(Processes, ThreadsAreOneAuthorAndTooManyAuthorsAreUnidentified) {
  Authors threads, processes;
  for (int i = 1; i <= 129; ++i) {
    threads.add(child_of(nullptr, 7), Time(Nanos(i)), Time(Nanos(i)));
    processes.add(child_of(nullptr, i), Time(Nanos(i)), Time(Nanos(i)));
  }
  EXPECT_EQ(threads.all().size(), 1U);
  ASSERT_EQ(processes.all().size(), 65U);
  const Authors::Author& rest = processes.all().back();
  EXPECT_FALSE(is_identified(rest.process));
  EXPECT_TRUE(rest.first == Time(Nanos(65)) && rest.last == Time(Nanos(129)));
}

TEST(Processes, TooManyAuthorsKeepTheirSessions) {
  const auto sessions_of_excess = [](int sessions) {
    Authors authors;
    for (int i = 0; i <= 128; ++i) {
      const Process process{.session = std::make_shared<std::int32_t>(100 + i % sessions)};
      authors.add(std::make_shared<Process>(process), Time(Nanos(i)), Time(Nanos(i)));
    }
    std::set<std::int32_t> found;
    for (const Authors::Author& author : authors.all().subspan(64))
      found.insert(*author.process->session);
    return found;
  };
  EXPECT_EQ(sessions_of_excess(2), (std::set{100, 101}));
  EXPECT_TRUE(sessions_of_excess(129).contains(kEverySession));
}

}  // namespace
}  // namespace etcfs::fs
