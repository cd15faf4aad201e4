// Small files that are read at once when one of them is wanted and the others will be next: with
// few requests of the device, as they mostly lie side by side. Their bytes are kept until somebody
// changes the file, its lock goes, or other files need the room (FileData::whole).
//
// While they are read nothing is locked: what has changed meanwhile is not kept.
#include <algorithm>
#include <cstring>
#include <utility>

#include "fs/file/file_io_impl.h"

namespace etcfs::fs {
namespace {

constexpr std::uint64_t kSmallBlocks = 8;       // of one file
constexpr std::uint64_t kTogetherBlocks = 128;  // of all that are read at once
constexpr std::uint64_t kMostBetween = 8;       // blocks that nobody wants, in one request
constexpr std::size_t kLeastFiles = 8, kMostFiles = 64;

// Where the file stands, if all of it lies in one piece on the device and nowhere else.
std::optional<block::DeviceRange> whole_on_device(const InodeState& inode) {
  const std::uint64_t blocks = blocks_of(inode.size);
  if (!inode.is_regular() || inode.gone || blocks == 0 || blocks > kSmallBlocks) return {};
  if (inode.rec.external_extents || inode.size != inode.rec.size) return {};
  if (const FileData* data = inode.data.get())
    if (!data->dirty.empty() || !data->sets.empty() || data->void_from() != kNoCut || data->whole)
      return {};
  const MapRun run = published_at(inode, 0, blocks);
  if (run.kind != MapRun::Kind::kData || run.blocks < blocks) return {};
  return block::DeviceRange{run.device_block, blocks};
}

}  // namespace

std::size_t FileIo::Impl::worth_reading_with(const InodeState& inode) const {
  return whole_on_device(inode) ? together.most : 0;
}

void FileIo::Impl::read_together(const InodeRef& wanted, std::span<const InodeRef> next) {
  struct File {
    InodeRef inode;
    DataUse data;
    block::DeviceRange at;
    std::uint64_t changes;
  };
  struct Request {
    std::size_t first = 0, end = 0;  // files
    block::DeviceRange at;
  };
  struct Shared {
    std::vector<File> files;
    std::vector<Request> requests;
  };
  const block::Space::ReadGuard guard(d.space);
  auto shared = std::make_shared<Shared>();
  auto& [files, requests] = *shared;
  std::uint64_t blocks = 0;
  const auto add = [&](const InodeRef& inode) {
    const auto at = whole_on_device(*inode);
    if (!at || blocks + at->blocks > kTogetherBlocks) return;
    blocks += at->blocks;
    DataUse data(inode);
    const std::uint64_t changes = data->changes;
    files.push_back({inode, std::move(data), *at, changes});
  };
  add(wanted);
  if (files.empty()) return;
  for (const InodeRef& inode : next) add(inode);
  if (files.size() == 1) return;
  // How many of the last ones were wanted tells how many to take the next time.
  const bool worth = 2 * together.used >= together.read;
  together.most =
      std::clamp(worth ? 2 * together.most : together.most / 2, kLeastFiles, kMostFiles);
  together.used = 0;
  together.read = files.size();

  std::sort(files.begin(), files.end(),
            [](const File& a, const File& b) { return a.at.block < b.at.block; });
  for (std::size_t i = 0; i < files.size(); ++i) {
    const block::DeviceRange at = files[i].at;
    if (requests.empty() || at.block > requests.back().at.end() + kMostBetween)
      requests.push_back({i, i, at});
    Request& r = requests.back();
    r.end = i + 1;
    r.at.blocks = at.end() - r.at.block;
  }
  fan_out(fibers.get(), requests.size(), kRequestsInFlight, [this, shared](std::size_t n) {
    const Request& r = shared->requests[n];
    block::Buffer buffer = block::Buffer::scratch(r.at.blocks << kBlockShift);
    if (!d.device.read(r.at.block, buffer.span())) return;  // each reader learns of his own bytes
    for (std::size_t i = r.first; i < r.end; ++i) {
      File& file = shared->files[i];
      FileData& data = *file.data;
      if (file.inode->gone || data.changes != file.changes || data.whole) continue;
      data.whole = block::Buffer::scratch(file.at.blocks << kBlockShift);
      std::memcpy(data.whole.data(), buffer.data() + ((file.at.block - r.at.block) << kBlockShift),
                  data.whole.size());
      remember_copies(file.inode);
    }
  });
}

// Bounds what copies take, by dropping the oldest.
void FileIo::Impl::remember_copies(const InodeRef& inode) {
  if (std::exchange(inode->data->copied, true)) return;
  copied.push_back(inode);
  while (copied.size() > kFilesWithCopies) {
    if (const InodeRef old = copied.front().lock(); old && old != inode && old->data) {
      old->data->copied = false;
      old->data->forget_copies();
      if (old->data->idle()) old->data.reset();
    }
    copied.pop_front();
  }
}

}  // namespace etcfs::fs
