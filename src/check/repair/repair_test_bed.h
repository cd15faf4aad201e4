// Random filesystems and random damage, for the tests of the repair.
#pragma once

#include <dirent.h>

#include "check/repair/draft.h"
#include "check/test_image.h"
#include "rt/random.h"

namespace etcfs::repair {

using KeyValues = std::map<std::string, std::string>;

// An unmounted filesystem, without `super`. Node "left" has unmounted and "dead" is fenced. An
// earlier epoch of "moved" may still write to the last arena.
class RandomFilesystem {
 public:
  static constexpr std::uint64_t kArenaBlocks = 8192, kDeviceBlocks = 4 * kArenaBlocks;
  static constexpr ArenaNo kUnsafeArena{3};
  struct Name {
    Ino ino;
    std::vector<std::string> keys;  // of the directories and entries on the path; the entry is last
  };

  explicit RandomFilesystem(rt::Random& random) : random_(random) {
    image_.kvs.clear();
    image_.put_dir(kRootIno, kRootIno, 2, kRootFamily, 1000, 16);
    directories_.push_back({kRootIno});
    for (std::uint64_t family = 2; family < 9; ++family) add_directory(Ino(Family{family}, 0));
    for (std::uint32_t index = 1; index < 25; ++index) add_file(index);
    add_nodes();
    add_space();
  }
  const KeyValues& kvs() const { return image_.kvs; }
  const std::vector<Name>& names() const { return names_; }
  const BlockSet& data() const { return data_; }

 private:
  const Name& some_directory() { return directories_[random_.below(directories_.size())]; }

  Name link(Name parent, Ino ino, std::uint32_t type) {
    const std::string name = "n\t\xff" + std::to_string(names_.size());
    image_.change(parent.ino, [&](meta::Inode& directory) {
      image_.put_entry(parent.ino, name, ino, type, directory.next_cookie++);
      directory.nlink += type == DT_DIR;
    });
    parent.keys.push_back(keys_.inode(parent.ino));
    parent.keys.push_back(keys_.dirent(parent.ino, name));
    return names_.emplace_back(Name{ino, parent.keys});
  }

  void add_directory(Ino ino) {
    const Name parent = some_directory();
    image_.put_dir(ino, parent.ino, 2, ino.family(), 1000, 16);
    directories_.push_back(link(parent, ino, DT_DIR));
  }

  meta::DeviceRange allocate(std::uint64_t blocks) {
    std::uint64_t& next = cursors_[random_.below(cursors_.size())];
    const meta::DeviceRange range{next + random_.below(2), blocks};
    next = range.end();
    used_.add(range);
    return range;
  }

  void add_extents(Ino ino, meta::Inode& inode, std::uint64_t count) {
    std::map<std::uint32_t, std::vector<meta::Extent>> chunks;
    std::uint64_t at = inode.external_extents ? 16384 - 1 - random_.below(count * 2) : 0;
    while (count-- > 0) {
      const meta::DeviceRange range = allocate(1 + random_.below(3));
      const meta::Extent e{at + random_.below(2), range.block, range.blocks, random_.below(8) == 0};
      (inode.external_extents ? chunks[meta::extent_chunk(e.file_block)] : inode.extents)
          .push_back(e);
      if (!e.unwritten()) data_.add(range);
      at = e.file_end();
      inode.size = at * kBlockBytes - random_.below(kBlockBytes);
    }
    for (const auto& [chunk, extents] : chunks)
      image_.kvs[keys_.extents(ino, chunk)] = meta::encode_extents(extents);
  }

  void add_file(std::uint32_t index) {
    const Ino ino(some_directory().ino.family(), index);
    const std::uint32_t type = index == 1 ? DT_LNK : index == 2 ? DT_FIFO : DT_REG;
    meta::Inode inode =
        check::TestImage::inode(DTTOIF(type) | 0644, index == 3 ? 0 : 1 + (index % 7 == 0));
    inode.uid = 1000 + index;
    inode.mtime = {index, index};
    inode.xattrs = {{"user.index", std::to_string(index)}};
    inode.external_extents = index % 5 == 0;
    if (type == DT_LNK) inode.symlink = "target";
    if (type == DT_REG)
      add_extents(ino, inode,
                  index == 24              ? meta::kInlineExtents
                  : inode.external_extents ? 6
                                           : index % 4);
    image_.put(ino, inode);
    if (inode.nlink == 0) image_.kvs[keys_.orphan(ino)] = meta::encode_orphan();
    for (std::uint32_t i = 0; i < inode.nlink; ++i) link(some_directory(), ino, type);
  }

  void add_nodes() {
    KeyValues& kvs = image_.kvs;
    kvs[keys_.family_counter()] = meta::encode_family_counter(Family{12});
    for (const char* node : {"left", "dead", "moved"}) {
      kvs[keys_.epoch(node)] = meta::encode_epoch(Epoch{5});
      kvs[keys_.seq(node)] = meta::encode_sequence(StepNo{7});
    }
    kvs[keys_.beat("dead")] = encode(meta::Beat{.epoch = Epoch{4}, .ended = true});
    image_.put_lock(kRootFamily, "dead", Epoch{4}, meta::LockMode::kExclusive, {});
    kvs[keys_.hold(names_.back().ino, "dead")] = meta::encode_hold(Epoch{4});
    kvs[keys_.plock(names_.back().ino)] = encode(meta::AdvisoryLocks{{{"dead", Epoch{4}}}});
    kvs[keys_.space_want("dead")] = encode(meta::SpaceWant{Epoch{4}, 1});
  }

  void add_space() {
    const meta::DeviceRange freed = allocate(3);
    image_.kvs[keys_.freed(ArenaNo(freed.block / kArenaBlocks), "x")] = meta::encode_freed({freed});
    for (ArenaNo n; n <= kUnsafeArena; ++n.v) {
      meta::Arena arena = n == kUnsafeArena ? meta::Arena{"moved", Epoch{2}} : meta::Arena{};
      arena.used_blocks = used_.count({n.v * kArenaBlocks, kArenaBlocks});
      image_.kvs[keys_.arena(n)] = encode(arena);
      for (const std::uint32_t chunk : {0, 1}) {
        const std::uint64_t first = n.v * kArenaBlocks + chunk * meta::kArenaChunkBlocks;
        auto runs = used_.inside({first, meta::kArenaChunkBlocks});
        for (meta::DeviceRange& run : runs) run.block -= first;
        if (!runs.empty()) image_.set_map(n, chunk, runs);
      }
    }
  }

  rt::Random& random_;
  check::TestImage image_;
  const meta::Keys& keys_ = image_.keys;
  std::vector<Name> directories_, names_;
  std::vector<std::uint64_t> cursors_{1, kArenaBlocks + 4050, 3 * kArenaBlocks};
  BlockSet used_, data_;
};

class Damage {
 public:
  Damage(rt::Random& random, const KeyValues& original) : random_(random), original_(original) {}

  const std::string& some_key() { return some_record("").first; }

  // Deleted, garbage, or a plausible wrong value.
  Value of(const std::string& key) {
    std::string value = original_.at(key);
    switch (random_.below(8)) {
      case 0:
      case 1:
        return std::nullopt;
      case 2:
        value.resize(random_.below(40));
        for (char& c : value) c = static_cast<char>(random_.next());
        return value;
      case 3:
        return value.substr(0, random_.below(value.size() + 1));
      case 4:
        return some_record(key.substr(0, key.find('/', keys_.prefix().size()) + 1)).second;
      case 5:
        return flip_bit(value);
      default:
        return change_field(key, value);
    }
  }

 private:
  const KeyValues::value_type& some_record(const std::string& prefix) {
    for (;;)
      if (const auto it = std::next(original_.begin(), random_.below(original_.size()));
          it->first.starts_with(prefix))
        return *it;
  }
  Ino some_inode() { return *keys_.parse_inode(some_record(keys_.all("i")).first); }

  std::string flip_bit(std::string value) {
    if (value.empty()) return "x";
    const std::uint64_t bit = random_.below(value.size() * 8);
    value[bit / 8] ^= static_cast<char>(1 << bit % 8);
    return value;
  }

  std::vector<meta::Extent> cross_link(std::vector<meta::Extent> extents) {
    for (meta::Extent& e : extents)
      if (random_.below(2) == 0) e.device_block = random_.below(100);
    return extents;
  }

  std::string change_field(const std::string& key, const std::string& value) {
    if (keys_.parse_extents(key))
      return meta::encode_extents(cross_link(*meta::decode_extents(value)));
    if (keys_.parse_dirent(key)) {
      meta::Dirent dirent = *meta::decode_dirent(value);
      dirent.ino = random_.below(2) == 0 ? some_inode() : Ino(some_inode().family(), 0);
      return encode(dirent);
    }
    if (!keys_.parse_inode(key)) return flip_bit(value);
    meta::Inode inode = *meta::decode_inode(value);
    const std::uint64_t field = random_.below(12), small = random_.below(14);
    if (field == 0) inode.nlink = small % 4;
    if (field == 1) inode.size = random_.below(inode.size + 2);
    if (field == 2) inode.mode = DTTOIF(small) | 0666;
    if (field == 3) inode.external_extents = !inode.external_extents;
    if (field == 4) inode.parent = some_inode();
    if (field == 5) inode.birth_family = Family{small};
    if (field == 6) inode.birth_bound = small;
    if (field == 7) inode.next_cookie = small + 8;
    if (field >= 8) inode.extents = cross_link(inode.extents);
    return encode(inode);
  }

  rt::Random& random_;
  const KeyValues& original_;
  const meta::Keys keys_{"t"};
};

}  // namespace etcfs::repair
