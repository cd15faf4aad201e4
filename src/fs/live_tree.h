// LiveTree connects Tree to the operation classes in Components. It refuses the inodes of a
// volume that a rollback has replaced.
#pragma once

#include "fs/components.h"
#include "fs/tree.h"
#include "fs/volumes/volume_statfs.h"

namespace etcfs::fs {

class LiveTree final : public Tree {
 public:
  LiveTree(Components& components, VolumeUsage& usage) : c_(components), usage_(usage) {}

  Result<Entry> lookup(const Caller& caller, Ino parent, std::string_view name) override {
    ETCFS_CHECK(c_.access.may_use(parent));
    return c_.lookup_ops.lookup(caller, parent, name);
  }
  Result<Entry> lookup_handle(Ino ino) override {
    ETCFS_CHECK(c_.access.may_use(ino));
    return c_.lookup_ops.lookup_handle(ino);
  }
  Result<Entry> lookup_parent(Ino ino) override {
    ETCFS_CHECK(c_.access.may_use(ino));
    return c_.lookup_ops.lookup_parent(ino);
  }
  void add_reference(Ino ino, Ino parent) override { c_.coherence.add_reference(ino, parent); }

  Result<AttrReply> getattr(Ino ino) override {
    ETCFS_CHECK(c_.access.may_use(ino));
    return c_.attribute_ops.getattr(ino);
  }
  Result<std::uint32_t> flags(Ino ino) override {
    ETCFS_CHECK(c_.access.may_use(ino));
    return c_.attribute_ops.flags(ino);
  }
  Result<std::string> readlink(Ino ino) override {
    ETCFS_CHECK(c_.access.may_use(ino));
    return c_.attribute_ops.readlink(ino);
  }
  Result<std::string> getxattr(Ino ino, std::string_view name) override {
    ETCFS_CHECK(c_.access.may_use(ino));
    return c_.xattr_ops.getxattr(ino, name);
  }
  Result<std::string> listxattr(const Caller& caller, Ino ino) override {
    ETCFS_CHECK(c_.access.may_use(ino));
    return c_.xattr_ops.listxattr(caller, ino);
  }
  Result<StatFs> statfs(Ino ino) override {
    ETCFS_TRY(const StatFs whole, c_.status.statfs());
    return ino == kRootIno ? whole : narrow_to_volume(whole, ino, usage_);
  }

  Result<OpenReply> open(const Caller& caller, Ino ino, int open_flags) override {
    ETCFS_CHECK(c_.access.may_use(ino));
    Result<OpenReply> reply = c_.handle_ops.open(caller, ino, open_flags);
    if (reply) c_.access_times.note_open(ino, open_flags);
    return reply;
  }
  Result<ReadReply> read(Ino ino, Handle handle, std::uint64_t offset, std::size_t size,
                         bool direct) override {
    ETCFS_CHECK(c_.access.may_use(ino));
    Result<ReadReply> data = c_.read_op.read(ino, handle, offset, size, direct);
    ETCFS_CHECK(c_.access.may_use(ino));  // or the kernel would cache it after the invalidation
    ETCFS_CHECK(c_.shared_memory.check_read(ino));  // the read may have waited for the dead node
    if (data) c_.access_times.note_read(handle);
    return data;
  }
  Result<std::uint64_t> lseek(Ino ino, std::uint64_t offset, SeekWhat what) override {
    ETCFS_CHECK(c_.access.may_use(ino));
    return c_.range_ops.lseek(ino, offset, what);
  }
  Result<void> fsync(Ino ino, Handle handle, bool data_only) override {
    ETCFS_CHECK(c_.access.may_use(ino));
    return c_.syncer.fsync(ino, handle, data_only);
  }

  Result<OpenReply> opendir(Ino ino) override {
    ETCFS_CHECK(c_.access.may_use(ino));
    return c_.listing_ops.opendir(ino);
  }
  Result<void> readdir(Ino ino, std::uint64_t offset, bool plus, const DirFiller& fill) override {
    return c_.listing_ops.readdir(ino, offset, plus, fill);
  }
  Result<void> fsyncdir(Handle handle) override { return c_.syncer.fsyncdir(handle); }
  Result<void> releasedir(Handle handle) override { return c_.opener.close(handle); }

 private:
  Components& c_;
  VolumeUsage& usage_;
};

}  // namespace etcfs::fs
