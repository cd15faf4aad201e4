// KernelParts: constructs the classes behind KernelCoherence and connects them. Outside this
// folder, only components.h includes it.
#pragma once

#include <utility>

#include "fs/kernel/cached_replies.h"
#include "fs/kernel/inherited_copies.h"
#include "fs/kernel/kernel_attributes.h"
#include "fs/kernel/mapped_holes.h"
#include "fs/kernel/refused_pages.h"
#include "fs/kernel/release_gate.h"
#include "fs/kernel/reply_builder.h"
#include "fs/kernel/second_walks.h"
#include "fs/kernel/shared_files.h"
#include "fs/kernel/split_appends.h"
#include "fs/kernel/split_writes.h"
#include "fs/options.h"

namespace etcfs::fs {

struct KernelParts {
  struct Deps {
    const meta::Keys& keys;
    const meta::CommitStream& stream;
    const cluster::Membership& membership;
    cluster::LockService& locks;
    KernelCache& kernel;
    MemoryFile* memory;  // may be null
    LossLedger* losses;  // may be null
    FileIo& io;
    Lifecycle& lifecycle;
    LeaseMonitor& lease;
    const cluster::Sharing& sharing;
    MetadataCache& cache;
    const RecordReader& reader;
    OpenFileTable& opens;
    const FsOptions& options;
  };
  KernelParts(const Deps& deps, InodeRetainer::Files files)
      : d(deps), retainer(d.kernel, references, std::move(files)) {}

  const Deps d;
  KernelReferences references;
  KernelAttributes attributes{d.kernel, d.opens};
  InodeRetainer retainer;
  FoundNames found_names;
  SecondWalks second_walks;
  StaleNames stale_names{d.memory};
  UnconfirmedReplies unconfirmed;
  PendingIo pending;
  PinnedBuffers buffers{d.kernel, d.opens};
  PageInvalidator pages{{d.kernel, d.lifecycle, d.lease, d.cache, pending, buffers}};
  SizeRefresher sizes{{d.kernel, d.cache, d.opens}};
  KernelCopies copies{{d.kernel, d.memory, d.lifecycle, d.lease, d.cache, pending, pages, sizes}};
  CachedReplies cached{
      {d.locks, d.kernel, found_names, stale_names, unconfirmed, d.lifecycle, d.cache}};
  ReplyBuilder replies{{d.membership, d.locks, d.kernel, stale_names, cached, d.sharing, d.io,
                        d.cache, d.options.name_timeout}};
  InheritedCopies inherited{{d.keys, d.kernel, retainer, d.lifecycle, d.reader, d.cache, d.opens,
                             pages, copies, d.options.name_timeout, d.options.generation,
                             d.options.copies_last}};
  RefusedPages refused{{d.stream, d.losses, d.io, d.lifecycle, d.opens, pages}};
  SharedFiles shared{d.opens, d.sharing.tuning(), d.options.direct_rdwr};
  SplitAppends split_appends{{d.lifecycle, d.cache}};
  SplitWrites split_writes;
  MappedHoles holes{{d.stream, d.kernel, d.io, d.lifecycle, d.cache, d.opens, pages, copies}};
  ReleaseGate gate{{d.stream, d.locks, d.kernel, d.cache, d.opens, pending, pages, copies, cached,
                    retainer, shared}};
};

}  // namespace etcfs::fs
