// The attributes that stat(2) reports of a cached inode.
#pragma once

#include "fs/file/file_io.h"

namespace etcfs::fs {

inline Attr attributes_of(Ino ino, const meta::Inode& rec, std::uint64_t size) {
  return {.ino = ino,
          .mode = rec.mode,
          .uid = rec.uid,
          .gid = rec.gid,
          .nlink = rec.nlink,
          .size = size,
          .rdev = rec.rdev,
          .atime = rec.atime,
          .mtime = rec.mtime,
          .ctime = rec.ctime,
          .btime = rec.btime};
}

inline Attr attributes_of(const InodeState& inode, const FileIo& io) {
  const meta::Inode& rec = inode.rec();
  if (!inode.is_regular())
    return attributes_of(inode.ino, rec, inode.is_dir() ? kBlockBytes : rec.symlink.size());
  Attr attributes = attributes_of(inode.ino, rec, inode.size());
  attributes.blocks512 = io.blocks512(inode);
  return attributes;
}

}  // namespace etcfs::fs
