#include "replica/stream_sender.h"

#include <fmt/format.h>

#include "base/text.h"
#include "block/extent_reader.h"
#include "volume/changes/writer.h"

namespace etcfs::replica {
namespace {

class StreamSender {
 public:
  StreamSender(const StreamSource& source, Channel& channel, const OnProgress& progress)
      : source_(source), reader_(source.device), channel_(channel), progress_(progress) {}

  Result<SentStream> run() {
    const auto sink = [this](std::string_view bytes) {
      progress_("comparing snapshots", 0, 0);
      return send(bytes);
    };
    ETCFS_TRY(const volume::WrittenChanges changes,
              volume::write_changes(source_.base, source_.snapshot, sink, source_.cloned));
    ETCFS_CHECK(send(std::string(-position_ % kBlockBytes, '\0')));
    total_ = position_ + changes.data_blocks * kBlockBytes;
    const meta::replication::Commit commit{changes.bytes, total_};
    if (source_.announce_size) ETCFS_CHECK(channel_.write(FrameKind::kSize, encode(commit)));
    for (const auto& [ino, extent] : changes.data) ETCFS_CHECK(add_blocks(ino, extent));
    ETCFS_CHECK(send_batch());
    return SentStream{commit, changes.inodes, changes.data_blocks * kBlockBytes};
  }

 private:
  static constexpr std::uint64_t kRequestBlocks = kMiB / kBlockBytes;
  static constexpr std::uint64_t kBatchBlocks = 4 * kRequestBlocks;
  static constexpr std::size_t kReaders = 16;

  struct Request {
    std::uint64_t buffer_block = 0;
    std::vector<meta::Extent> extents;  // adjacent on the device
    std::vector<Ino> files;             // of each extent
    std::uint64_t device_end() const { return extents.back().device_block + extents.back().blocks; }
  };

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

  Result<void> add_blocks(Ino ino, const meta::Extent& extent) {
    const std::uint64_t skipped =
        batch_.empty() ? std::min(extent.blocks, unwanted_bytes() / kBlockBytes) : 0;
    position_ += skipped * kBlockBytes;
    for (std::uint64_t block = extent.file_block + skipped; block < extent.file_end();) {
      const std::uint64_t blocks =
          std::min({extent.file_end() - block, kRequestBlocks, kBatchBlocks - batch_blocks_});
      meta::Extent part = extent.slice(block, blocks);
      if (batch_.empty() || batch_.back().device_end() != part.device_block ||
          batch_blocks_ + blocks - batch_.back().buffer_block > kRequestBlocks)
        batch_.push_back({batch_blocks_});
      batch_.back().files.push_back(ino);
      batch_.back().extents.push_back(std::move(part));
      batch_blocks_ += blocks;
      block += blocks;
      if (batch_blocks_ == kBatchBlocks) ETCFS_CHECK(send_batch());
    }
    return {};
  }

  // Reads the extents of a failed request one by one, so that the error names its file.
  Result<void> read_singly(const Request& request) {
    std::uint64_t block = request.buffer_block;
    for (std::size_t i = 0; i < request.extents.size(); block += request.extents[i++].blocks) {
      const Result<void> read =
          reader_.read(request.extents[i], buffer_.span().subspan(block * kBlockBytes));
      if (read) continue;
      const std::string path = in_quotes(source_.snapshot.path_of(request.files[i]).substr(1));
      if (read.error() == Reason::kChecksum) return read.context("cannot read " + path);
      return Err(Reason::kIo, fmt::format("cannot read block {} of the device, which {} uses: {}",
                                          request.extents[i].device_block, path, read.message()));
    }
    return {};
  }

  Result<void> send_batch() {
    std::vector<const Request*> failed;
    std::size_t next = 0;
    const auto read_some = [&] {
      while (next < batch_.size()) {
        const Request& request = batch_[next++];
        const auto into = buffer_.span().subspan(request.buffer_block * kBlockBytes);
        if (!failed.empty() || !reader_.read_adjacent(request.extents, into))
          failed.push_back(&request);
      }
    };
    rt::Group readers{rt::Runtime::current(), "replicate"};
    for (std::size_t i = 0; i < std::min(kReaders, batch_.size()); ++i) readers.spawn(read_some);
    readers.wait();
    for (const Request* request : failed) ETCFS_CHECK(read_singly(*request));
    batch_.clear();
    progress_("sending (MiB)", position_ / kMiB, total_ / kMiB);
    return send({reinterpret_cast<const char*>(buffer_.data()),
                 std::exchange(batch_blocks_, 0) * kBlockBytes});
  }

  const StreamSource& source_;
  const block::ExtentReader reader_;
  Channel& channel_;
  const OnProgress& progress_;
  std::uint64_t position_ = 0, total_ = 0;  // in the stream
  block::Buffer buffer_ = block::Buffer::scratch(kBatchBlocks * kBlockBytes);
  std::vector<Request> batch_;
  std::uint64_t batch_blocks_ = 0;
};

}  // namespace

Result<SentStream> send_stream(const StreamSource& source, Channel& channel,
                               const OnProgress& progress) {
  return StreamSender(source, channel, progress).run();
}

}  // namespace etcfs::replica
