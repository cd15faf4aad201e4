// Linked into every GoogleTest program: a skipped test fails if the variable CI is set.
#include <gtest/gtest.h>

#include <cstdlib>

namespace {

class FailOnSkip : public testing::EmptyTestEventListener {
  // Listeners get this event in reverse order, so the default printer already sees the failure.
  void OnTestEnd(const testing::TestInfo& test) override {
    const char* const ci = std::getenv("CI");
    if (ci && *ci && test.result()->Skipped()) ADD_FAILURE() << "tests must not skip in CI";
  }
};

[[maybe_unused]] const bool kRegistered = [] {
  testing::UnitTest::GetInstance()->listeners().Append(new FailOnSkip);
  return true;
}();

}  // namespace
