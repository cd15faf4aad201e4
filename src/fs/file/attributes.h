// The attributes that stat(2) reports of a cached inode.
#pragma once

#include "fs/file/file_io.h"

namespace etcfs::fs {

inline Attr attributes_of(const InodeState& inode, const FileIo& io) {
  const meta::Inode& rec = inode.rec();
  const std::uint64_t fixed_size = inode.is_dir() ? kBlockBytes : rec.symlink.size();
  return {.ino = inode.ino,
          .mode = rec.mode,
          .uid = rec.uid,
          .gid = rec.gid,
          .nlink = rec.nlink,
          .size = inode.is_regular() ? inode.size() : fixed_size,
          .blocks512 = inode.is_regular() ? io.blocks512(inode) : 0,
          .rdev = rec.rdev,
          .atime = rec.atime,
          .mtime = rec.mtime,
          .ctime = rec.ctime,
          .btime = rec.btime};
}

}  // namespace etcfs::fs
