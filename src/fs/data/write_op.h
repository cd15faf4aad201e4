// WriteOp: serves WRITE, and keeps the kernel's page cache consistent with the result.
//
// A buffered write is in the page cache before it arrives here. A direct write bypasses that cache.
// A writeback carries the dirty pages of a mapping.
#pragma once

#include <cstdint>
#include <span>

#include "fs/cache/kernel_cache.h"
#include "fs/cache/metadata_cache.h"
#include "fs/data/refused_pages.h"
#include "fs/data/split_appends.h"
#include "fs/durability/loss_ledger.h"
#include "fs/file/file_io.h"
#include "fs/handoff/release_gate.h"
#include "fs/kernel/kernel_copies.h"
#include "fs/kernel/page_invalidator.h"
#include "fs/kernel/pending_io.h"
#include "fs/kernel/reply_builder.h"
#include "fs/kernel/size_refresher.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/open/open_file_table.h"
#include "fs/request/inode_writer.h"
#include "fs/request/operation_runner.h"
#include "fs/request/reply_cache.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

class WriteOp {
 public:
  struct Deps {
    const meta::CommitStream& stream;
    KernelCache& kernel;
    LossLedger* losses;  // may be null
    FileIo& io;
    LeaseMonitor& lease;
    MetadataCache& cache;
    OpenFileTable& opens;
    PendingIo& pending;
    PageInvalidator& pages;
    SizeRefresher& sizes;
    KernelCopies& copies;
    ReplyBuilder& replies;
    ReplyCache& reply_cache;
    SnapshotCut& cut;
    OperationRunner& runner;
    InodeWriter& writer;
    ReleaseGate& release_gate;
    RefusedPages& refused;
    SplitAppends& split_appends;
  };
  explicit WriteOp(const Deps& deps) : d_(deps) {}

  Result<std::size_t> write(const Caller& caller, Ino ino, Handle handle, std::uint64_t offset,
                            std::span<const std::byte> data, WriteFlags flags,
                            block::Buffer* buffer);

 private:
  struct Write {
    const Ino ino;
    const std::uint64_t offset;
    const std::span<const std::byte> data;
    const bool writeback, direct, append;
    InodeRef file;                    // once it is locked
    std::uint64_t expected = offset;  // where a direct write will probably land
    bool hidden = false;              // by hide_pages()

    bool buffered() const { return !writeback && !direct; }
    std::uint64_t expected_end() const { return expected + data.size(); }
  };

  Result<void> check_descriptor(Ino ino, Handle handle, std::uint64_t offset, std::size_t size);
  void hide_pages(Write& w);
  Result<void> acquire(Write& w);
  Result<void> wait_for_earlier_reads(Write& w, PendingIo::Scope& pending);
  void flush_page_cache(const Write& w);
  Result<std::size_t> refuse(const Write& w, Reason cause);
  Result<void> correct_kernel_cache(const Write& w, std::uint64_t at);

  const Deps d_;
};

}  // namespace etcfs::fs
