// Tree: the operations that change no file. A mount has two trees: CopyTree, which wraps LiveTree,
// and SnapshotTree for everything in `.snapshots`. Filesystem documents the operations and chooses
// the tree.
#pragma once

#include "fs/types.h"

namespace etcfs::fs {

class Tree {
 public:
  virtual Result<Entry> lookup(const Caller& caller, Ino parent, std::string_view name) = 0;
  virtual Result<Entry> lookup_handle(Ino ino) = 0;
  virtual Result<Entry> lookup_parent(Ino directory) = 0;
  virtual void add_reference(Ino ino, Ino parent) = 0;

  virtual Result<AttrReply> getattr(Ino ino) = 0;
  virtual Result<std::uint32_t> flags(Ino ino) = 0;
  virtual Result<std::string> readlink(Ino ino) = 0;
  virtual Result<std::string> getxattr(Ino ino, std::string_view name) = 0;
  virtual Result<std::string> listxattr(const Caller& caller, Ino ino) = 0;
  virtual Result<StatFs> statfs(Ino ino) = 0;

  // HandleOps locks and closes the open files of both trees.
  virtual Result<OpenReply> open(const Caller& caller, Ino ino, int open_flags) = 0;
  virtual Result<ReadReply> read(Ino ino, Handle handle, std::uint64_t offset, std::size_t size,
                                 bool direct) = 0;
  virtual Result<std::uint64_t> lseek(Ino ino, std::uint64_t offset, SeekWhat what) = 0;
  virtual Result<void> fsync(Ino ino, Handle handle, bool data_only) = 0;

  virtual Result<OpenReply> opendir(Ino ino) = 0;
  virtual Result<void> readdir(Ino ino, std::uint64_t offset, bool plus, const DirFiller& fill) = 0;
  virtual Result<void> fsyncdir(Handle handle) = 0;
  virtual Result<void> releasedir(Handle handle) = 0;

 protected:
  ~Tree() = default;
};

}  // namespace etcfs::fs
