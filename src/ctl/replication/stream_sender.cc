#include "ctl/replication/stream_sender.h"

#include <fmt/format.h>

#include "block/extent_reader.h"
#include "volume/changes/writer.h"

namespace etcfs::ctl::replication {
namespace {

class StreamSender {
 public:
  StreamSender(const StreamSource& source, Channel& channel, Progress& progress)
      : source_(source), reader_(source.device), channel_(channel), progress_(progress) {}

  Result<SentStream> run() {
    const auto sink = [this](std::string_view bytes) {
      progress_.show("comparing snapshots", 0, 0);
      return send(bytes);
    };
    ETCFS_TRY(const volume::WrittenChanges changes,
              volume::write_changes(source_.base, source_.snapshot, sink, source_.cloned));
    ETCFS_CHECK(send(std::string(-position_ % kBlockBytes, '\0')));
    total_ = position_ + changes.data_blocks * kBlockBytes;
    for (const meta::DeviceRange range : changes.data) ETCFS_CHECK(add_blocks(range));
    ETCFS_CHECK(send_batch());
    return SentStream{{changes.bytes, total_}, changes.inodes, changes.data_blocks * kBlockBytes};
  }

 private:
  static constexpr std::uint64_t kRequestBlocks = kMiB / kBlockBytes;
  static constexpr std::uint64_t kBatchBlocks = 4 * kRequestBlocks;
  static constexpr std::size_t kReaders = 16;

  std::uint64_t unwanted_bytes() const {
    return source_.offset - std::min(source_.offset, position_);
  }

  Result<void> send(std::string_view bytes) {
    const std::size_t skipped = std::min<std::uint64_t>(bytes.size(), unwanted_bytes());
    position_ += bytes.size();
    for (std::size_t at = skipped; at < bytes.size(); at += kMaxFrameBytes)
      ETCFS_CHECK(channel_.write(FrameKind::kData, bytes.substr(at, kMaxFrameBytes)));
    return {};
  }

  Result<void> add_blocks(meta::DeviceRange range) {
    const std::uint64_t skipped =
        batch_.empty() ? std::min(range.blocks, unwanted_bytes() / kBlockBytes) : 0;
    position_ += skipped * kBlockBytes;
    for (std::uint64_t block = range.block + skipped; block < range.end();) {
      const std::uint64_t blocks =
          std::min({range.end() - block, kRequestBlocks, kBatchBlocks - batch_blocks_});
      batch_.push_back({batch_blocks_, block, blocks});
      batch_blocks_ += blocks;
      block += blocks;
      if (batch_blocks_ == kBatchBlocks) ETCFS_CHECK(send_batch());
    }
    return {};
  }

  Result<void> send_batch() {
    Result<void> result;
    std::size_t next = 0;
    const auto read_some = [&] {
      while (result && next < batch_.size()) {
        const meta::Extent& extent = batch_[next++];
        const auto into =
            buffer_.span().subspan(extent.file_block * kBlockBytes, extent.blocks * kBlockBytes);
        if (const Result<void> read = reader_.read(extent, into); !read)
          result = Err(Reason::kIo, fmt::format("cannot read block {} of the device: {}",
                                                extent.device_block, reason_text(read.error())));
      }
    };
    rt::Group readers{rt::Runtime::current(), "replicate"};
    for (std::size_t i = 0; i < std::min(kReaders, batch_.size()); ++i) readers.spawn(read_some);
    readers.wait();
    ETCFS_CHECK(result);
    batch_.clear();
    progress_.show("sending (MiB)", position_ / kMiB, total_ / kMiB);
    return send({reinterpret_cast<const char*>(buffer_.data()),
                 std::exchange(batch_blocks_, 0) * kBlockBytes});
  }

  const StreamSource& source_;
  const block::ExtentReader reader_;
  Channel& channel_;
  Progress& progress_;
  std::uint64_t position_ = 0, total_ = 0;  // in the stream
  block::Buffer buffer_ = block::Buffer::scratch(kBatchBlocks * kBlockBytes);
  std::vector<meta::Extent> batch_;  // their file blocks are those of the buffer
  std::uint64_t batch_blocks_ = 0;
};

}  // namespace

Result<SentStream> send_stream(const StreamSource& source, Channel& channel, Progress& progress) {
  return StreamSender(source, channel, progress).run();
}

}  // namespace etcfs::ctl::replication
