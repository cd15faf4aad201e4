#include "os/kernel_stack.h"

#include <gtest/gtest.h>

namespace etcfs::os {
namespace {

KernelStack stack_of(std::initializer_list<std::string> functions) {
  std::string text = "[<0>] request_wait_answer+0x16/0x2b0 [fuse]\n";
  for (const std::string& name : functions) text += "[<0>] " + name + "+0x1c/0x80\n";
  return KernelStack(text);
}

TEST(KernelStack, TheCheckOfAFileIsKnownWhateverIsInlined) {
  for (const char* caller : {"may_open", "path_openat", "__x64_sys_access"})
    EXPECT_TRUE(stack_of({"fuse_permission", caller}).checks_target(false)) << caller;
  EXPECT_FALSE(stack_of({"fuse_permission", "ovl_permission", "may_open"}).checks_target(false));
  EXPECT_FALSE(stack_of({"fuse_getattr", "may_open"}).checks_target(false));
  EXPECT_FALSE(KernelStack("").checks_target(false));
}

TEST(KernelStack, ASearchIsNeverTakenForTheCheckOfADirectory) {
  for (const char* caller : {"lookup_open.isra.0", "may_delete", "do_faccessat"})
    EXPECT_TRUE(stack_of({"fuse_permission", "inode_permission", caller}).checks_target(true));
  for (const char* caller : {"link_path_walk.part.0", "path_openat", "path_lookupat"})
    EXPECT_FALSE(stack_of({"fuse_permission", caller, "do_faccessat"}).checks_target(true));
}

TEST(KernelStack, OnlyAPermissionCheckCountsAsOne) {
  EXPECT_TRUE(stack_of({"fuse_do_getattr", "fuse_permission", "vfs_statx"}).checks_permissions());
  EXPECT_FALSE(stack_of({"fuse_do_getattr", "fuse_getattr", "vfs_statx"}).checks_permissions());
  EXPECT_FALSE(KernelStack("").checks_permissions());
}

TEST(KernelStack, AnyFunctionOfTheWalkExcludesTheLastName) {
  EXPECT_TRUE(stack_of({"fuse_lookup", "do_unlinkat"}).looks_up_last_name());
  for (const char* caller : {"link_path_walk", "path_parentat", "__filename_parentat"})
    EXPECT_FALSE(stack_of({"fuse_lookup", caller, "do_unlinkat"}).looks_up_last_name()) << caller;
}

}  // namespace
}  // namespace etcfs::os
