#include "fs/forward/activity.h"

#include "tests/fixtures/fs_fixture.h"

namespace etcfs::fs::forward {
namespace {

TEST(Activity, RecordsAChangeThatHasWaitedLongerThanAnEntryLasts) {
  test::with_fs([](test::Fs&) {
    const Family used{5}, idle{6};
    Activity activity;
    activity.usage(used);
    activity.usage(idle);
    {
      const Activity::Scope change(activity, used, Use::kChange);
      rt::sleep_for(10s);
      activity.note_grant(used, /*of_directory=*/true);
    }
    EXPECT_EQ(activity.usage(used).changed, rt::now());
    EXPECT_EQ(activity.usage(used).other_grants, 0U);
    EXPECT_EQ(activity.find(idle), nullptr);
  });
}

}  // namespace
}  // namespace etcfs::fs::forward
