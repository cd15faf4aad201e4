#include "fs/permissions/permissions.h"

#include <fcntl.h>
#include <gtest/gtest.h>
#include <linux/capability.h>
#include <linux/posix_acl.h>
#include <linux/posix_acl_xattr.h>
#include <sys/stat.h>

#include "meta/schema/xattrs.h"

namespace etcfs::fs::permissions {
namespace {

std::string acl_bytes(const std::vector<posix_acl_xattr_entry>& entries) {
  return std::string("\2\0\0\0", 4)
      .append(reinterpret_cast<const char*>(entries.data()), entries.size() * sizeof entries[0]);
}

constexpr posix_acl_xattr_entry kOwner{ACL_USER_OBJ, 6}, kGroup{ACL_GROUP_OBJ, 4},
    kMask{ACL_MASK, 6}, kOther{ACL_OTHER, 4};

Caller user(std::uint32_t uid, Credentials credentials = {}) {
  return {.uid = uid, .gid = uid, .credentials = [c = std::move(credentials)] { return &c; }};
}

TEST(Acl, RejectsWhatIsNotAValidList) {
  EXPECT_TRUE(Acl::decode(acl_bytes({kOwner, kGroup, kOther})));
  for (const std::string& bytes :
       {std::string(), acl_bytes({}), acl_bytes({kOwner, kOther}),
        acl_bytes({kGroup, kOwner, kOther}), acl_bytes({kOwner, kOwner, kGroup, kOther}),
        acl_bytes({kOwner, {ACL_USER, 4, 7}, kGroup, kOther}),
        acl_bytes({kOwner, kGroup, {ACL_OTHER, 8}}), acl_bytes({{0, 0}, kOwner, kGroup, kOther}),
        acl_bytes({kOwner, {3, 0}, kGroup, kMask, kOther}),
        acl_bytes({kOwner, kGroup, kOther}) + "x",
        acl_bytes({kOwner, kGroup, kOther}).replace(0, 1, "\1")})
    EXPECT_FALSE(Acl::decode(bytes)) << testing::PrintToString(bytes);
}

TEST(Permissions, AnOpenThatTheKernelDidNotCheckHonoursTheAcl) {
  const meta::Inode directory{.mode = S_IFDIR | 0777};
  meta::Inode file{.mode = S_IFREG | 0664, .uid = 1, .gid = 1};
  meta::put_xattr(file, kAccessAcl,
                  acl_bytes({kOwner, {ACL_USER, 0, 7}, kGroup, {ACL_GROUP, 2, 8}, kMask, kOther}));
  EXPECT_FALSE(certainly_may_open(user(7), directory, file, O_RDONLY));
  EXPECT_TRUE(certainly_may_open(user(9), directory, file, O_RDONLY));
  EXPECT_FALSE(certainly_may_open(user(9), directory, file, O_RDONLY | O_TRUNC));
  EXPECT_FALSE(certainly_may_open(Caller{.uid = 9, .gid = 9}, directory, file, O_RDONLY));
  const Caller member = user(9, {.groups = {1, 8}});
  EXPECT_TRUE(certainly_may_open(member, directory, file, O_WRONLY));
  EXPECT_FALSE(certainly_may_open(member, directory, file, O_RDWR));  // no single entry has both
  set_mode_and_owner(user(1), file, {.mode = 0644});
  EXPECT_FALSE(certainly_may_open(member, directory, file, O_WRONLY));
}

TEST(Permissions, ACapabilityCountsForTheIdsThatItsNamespaceMaps) {
  const Caller root = user(100, {.capabilities = 1 << CAP_FOWNER | 1 << CAP_LINUX_IMMUTABLE,
                                 .user_namespace = UserNamespace{{{100, 10}}, {{100, 10}}}});
  EXPECT_TRUE(acts_as_owner(root, {.uid = 109}));
  EXPECT_FALSE(acts_as_owner(root, {.uid = 110}));
  EXPECT_FALSE(acts_as_owner(root, {.uid = 99}));
  EXPECT_TRUE(may_set_flags(root, {.uid = 109}, kNoDump));
  EXPECT_FALSE(may_set_flags(root, {.uid = 109}, kImmutable));
}

TEST(Permissions, AFormerOwnerCannotSetAnAcl) {
  EXPECT_TRUE(may_change_xattr(user(1), {.uid = 1}, kAccessAcl));
  EXPECT_FALSE(may_change_xattr(user(1), {.uid = 2}, kAccessAcl));
  EXPECT_FALSE(may_change_xattr(user(1), {.uid = 2}, kDefaultAcl));
}

TEST(Permissions, OrdinaryRequestsDoNotLoadCredentials) {
  int loads = 0;
  const Caller owner{.uid = 1, .gid = 1, .umask = 022, .credentials = [&loads] {
                       ++loads;
                       return nullptr;
                     }};
  const meta::Inode directory{.mode = S_IFDIR | 03777, .gid = 5};
  meta::Inode file = *new_inode(owner, directory, S_IFREG | 0666);
  EXPECT_EQ(file.mode, S_IFREG | 0644U);
  EXPECT_FALSE(write_clears_set_id(owner, file));
  EXPECT_FALSE(remove_privileges(owner, file, true));
  EXPECT_TRUE(may_set_attributes(owner, file, {.mode = 0600}, false));
  EXPECT_TRUE(may_remove(owner, directory, file));
  EXPECT_EQ(loads, 0);
}

}  // namespace
}  // namespace etcfs::fs::permissions
