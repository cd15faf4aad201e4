// InheritedReceipts: completes the receipts of forwarded writes that a previous process had
// buffered. This process restores the data without knowing which of it was forwarded, and a sender
// that found such a receipt unchanged would repeat its write (docs/architecture/forwarding.md).
// Both members block.
#pragma once

#include <string>
#include <vector>

#include "fs/cache/metadata_cache.h"
#include "fs/file/file_io.h"
#include "fs/legacy.h"
#include "fs/open/open_file_table.h"
#include "fs/store/record_reader.h"
#include "meta/schema/forwarding.h"

namespace etcfs::fs::forward {

class InheritedReceipts {
 public:
  struct Deps {
    const meta::Keys& keys;
    const meta::Guard& guard;
    meta::CommitStream& stream;
    FileIo& io;
    const RecordReader& reader;
    MetadataCache& cache;
    OpenFileTable& opens;
  };
  explicit InheritedReceipts(const Deps& deps) : d_(deps) {}

  // Precedes the restore, whose writeback may store a part of a write.
  Result<void> mark_partial(const Legacy& legacy);
  // Follows it without a blocking call in between, so that no lock has been released.
  Result<void> complete();

 private:
  struct Stored {
    std::string key, value;
    meta::Receipt receipt;
  };
  void advance(Stored& stored, meta::Receipt::State state);

  const Deps d_;
  std::vector<Stored> receipts_;
};

}  // namespace etcfs::fs::forward
