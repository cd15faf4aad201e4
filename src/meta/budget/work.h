// The kinds of work that write to etcd. A later kind may use more of its quota (see Budget).
#pragma once

namespace etcfs::meta {

enum class Work {
  kCreation,   // of records. The caller refuses it once etcd is full.
  kRewrite,    // of names and attributes. It is refused once the reserve is used up.
  kOverwrite,  // and other changes that are never refused
  kDeletion,
  kAccepted,  // writeback, and the rest of an operation that has begun
  kCommit,    // any transaction, including those for locks
};

// Parts of etcd's quota that live records may take.
inline constexpr double kFullFill = 0.80;     // no new files, and no more fragments of large ones
inline constexpr double kResumeFill = 0.72;   // ends that state
inline constexpr double kReserveFill = 0.86;  // no new extents, except for mapped pages
inline constexpr double kMappedFill = 0.89;   // nor for those

}  // namespace etcfs::meta
