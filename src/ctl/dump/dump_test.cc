// Dumps and restores trees in memory. tests/e2e/test_dump.py covers real mounts and other programs.
#include <fmt/format.h>
#include <gtest/gtest.h>
#include <sys/stat.h>

#include <algorithm>
#include <cstring>
#include <map>
#include <random>
#include <set>

#include "check/check.h"
#include "ctl/dump/attributes.h"
#include "ctl/dump/dumper.h"
#include "ctl/dump/restorer.h"
#include "ctl/session.h"
#include "tests/fixtures/tar_header.h"

namespace etcfs::ctl::dump {
namespace {

using Listing = std::map<std::string, std::string>;  // a description of each path

class MemoryDevice final : public block::Device {
 public:
  Result<void> read(std::uint64_t offset, std::span<std::byte> into) override {
    if (offset + into.size() > bytes.size()) return Reason::kIo;
    std::memcpy(into.data(), bytes.data() + offset, into.size());
    return {};
  }
  Result<void> write(std::uint64_t, std::span<const std::span<const std::byte>>,
                     const block::WriteOptions&) override {
    return Reason::kReadOnly;
  }
  Result<void> flush() override { return {}; }
  std::uint64_t failed_flushes() const override { return 0; }
  Result<void> discard(std::uint64_t, std::uint64_t) override { return Reason::kReadOnly; }
  std::uint64_t size_bytes() const override { return bytes.size(); }
  Result<std::uint64_t> poll_size() override { return size_bytes(); }
  std::size_t requests_in_flight() const override { return 0; }

  std::string bytes;
};

std::unique_ptr<volume::Manifest> open_manifest(const std::string& bytes) {
  const auto source = [bytes](std::uint64_t offset, std::size_t length) -> Result<std::string> {
    return bytes.substr(offset, length);
  };
  return volume::Manifest::open(source, bytes.size()).value();
}

// Also checks the rules of the stored format.
Listing list(volume::Manifest& manifest, const std::string& data, const std::string& borrowed) {
  Listing listing;
  std::map<Ino, std::string> first_path;
  std::map<Ino, std::uint32_t> links{{manifest.root(), 1}};
  const std::function<void(Ino, const std::string&)> visit = [&](Ino ino, const std::string& path) {
    const meta::Inode i = manifest.inode(ino).value().value();
    check::Findings findings;
    check::check_inode_shape(volume::manifest_keys(), ino, i, findings);
    for (const check::Finding& finding : findings) ADD_FAILURE() << path << finding.message;
    std::string& text = listing[path];
    text = fmt::format("{:o} {}:{} {} {}.{} {}.{} {} {:x} -> {} = {}", i.mode, i.uid, i.gid, i.size,
                       i.atime.sec, i.atime.nsec, i.mtime.sec, i.mtime.nsec, i.rdev, i.flags,
                       i.symlink, first_path.try_emplace(ino, path).first->second);
    for (const auto& [name, value] : i.xattrs) text += fmt::format(" {}={}", name, value);
    for (const meta::Extent& e : i.extents)
      for (std::uint64_t b = 0; b < e.blocks; ++b) {
        const std::string_view all = e.borrowed() ? borrowed : data;
        const auto bytes = all.substr((e.device_block + b) * kBlockBytes,
                                      std::min(kBlockBytes, i.size - (e.file_block + b) * 4096));
        text += fmt::format(" {}:{:x}", e.file_block + b, std::hash<std::string_view>{}(bytes));
      }
    if (!ino.is_directory()) return;
    ++links[ino];
    const auto on_entry = [&](const volume::Manifest::Entry& entry) -> Result<bool> {
      const Ino child = entry.dirent.ino;
      ++links[child];
      if (child.is_directory()) ++links[ino];
      visit(child, path + "/" + std::string(entry.name));
      return true;
    };
    EXPECT_TRUE(manifest.list(ino, on_entry));
  };
  visit(manifest.root(), "");
  EXPECT_TRUE(manifest.for_each_inode([&](Ino ino, const meta::Inode& inode) -> Result<void> {
    EXPECT_EQ(inode.nlink, links[ino]);
    return {};
  }));
  return listing;
}

Listing difference(const Listing& a, const Listing& b) {
  Listing only_in_one;
  std::ranges::set_symmetric_difference(a, b, std::inserter(only_in_one, only_in_one.end()));
  return only_in_one;
}

struct Restored {
  std::string error;
  Listing listing;
  std::vector<std::string> warnings;
};

struct RestoreSetup {
  volume::Manifest* base = nullptr;
  std::string base_id, base_data;
  meta::Amount limit;
};

// Also checks that the files use each block of the data file exactly once.
Restored restore(std::string_view stream, const RestoreSetup& setup = {}) {
  std::string data, table;
  std::vector<int> unused;  // by block
  const auto append = [&](std::string_view bytes) -> Result<void> {
    EXPECT_EQ(bytes.size() % kBlockBytes, 0U);
    data += bytes;
    unused.resize(data.size() / kBlockBytes, 1);
    return {};
  };
  const auto punch = [&](meta::DeviceRange range) -> Result<void> {
    for (std::uint64_t b = range.block; b < range.end(); ++b) unused.at(b) = 0;
    return {};
  };
  Warnings warnings;
  const auto skip = [&](std::uint64_t bytes) -> Result<void> {
    data.resize(data.size() + bytes);
    unused.resize(data.size() / kBlockBytes, 0);
    return {};
  };
  Restorer restorer({append, punch, skip}, {}, warnings);
  if (setup.base && !restorer.load_base(*setup.base, {setup.base_id})) return {"bad base"};
  restorer.enforce(setup.limit);
  const auto source = [&stream](std::span<char> buffer) -> Result<std::size_t> {
    const std::size_t size = stream.copy(buffer.data(), std::min<std::size_t>(buffer.size(), 7000));
    stream.remove_prefix(size);
    return size;
  };
  if (const Result<void> read = read_streams(source, restorer, warnings); !read) {
    EXPECT_TRUE(read.failure().has_message());
    return {read.message()};
  }
  EXPECT_TRUE(restorer.write_manifest(
      [&](std::string_view part) { return table += part, Result<void>(); }));
  const auto manifest = open_manifest(table);
  EXPECT_TRUE(manifest->for_each_inode([&](Ino, const meta::Inode& inode) -> Result<void> {
    for (const meta::Extent& e : inode.extents)
      for (std::uint64_t b = 0; b < e.blocks && !e.borrowed(); ++b) --unused.at(e.device_block + b);
    return {};
  }));
  EXPECT_EQ(unused, std::vector<int>(unused.size()));
  return {"", list(*manifest, data, setup.base_data), warnings.lines()};
}

// A volume that changes at random, and never overwrites a block.
class Model {
 public:
  explicit Model(unsigned seed) : random_(seed) { inodes_[kRootIno] = {.mode = S_IFDIR | 0750}; }

  void change(int steps) {
    for (int i = 0; i < steps; ++i) {
      const Ino ino = std::next(inodes_.begin(), pick(inodes_.size()))->first;
      const std::ptrdiff_t kind = pick(10);
      if (kind < 3) create();
      if (kind == 3) set_attribute(inodes_[ino]);
      if (kind >= 4 && kind <= 5 && S_ISREG(inodes_[ino].mode)) write(inodes_[ino]);
      if (kind == 6 && !ino.is_directory()) entries_.try_emplace(new_place(), ino);
      if (kind >= 7 && !entries_.empty()) move_or_remove(kind == 9 && pick(2) == 0);
      collect_garbage();
    }
  }

  void lose_an_entry() {
    const auto has_one_name = [this](const auto& entry) {
      return inodes_[entry.second].nlink == 1;
    };
    entries_.erase(std::ranges::find_if(entries_, has_one_name));
  }

  std::unique_ptr<volume::Manifest> snapshot() {
    std::string table;
    volume::ManifestWriter writer(
        [&](std::string_view part) { return table += part, Result<void>(); });
    const meta::Keys& keys = volume::manifest_keys();
    for (auto& [ino, inode] : inodes_) inode.nlink = ino.is_directory() ? 2 : 0;
    for (const auto& [place, ino] : entries_) {
      ++inodes_[ino.is_directory() ? place.first : ino].nlink;
      EXPECT_TRUE(writer.add(keys.dirent(place.first, place.second),
                             meta::encode(meta::Dirent{ino, inodes_[ino].mode >> 12, 16})));
    }
    for (auto& [ino, inode] : inodes_) {
      if (ino.is_directory()) inode.birth_family = ino.family();
      if (ino.is_directory()) inode.next_cookie = meta::kFirstCookie + 1;
      EXPECT_TRUE(writer.add_inode(ino, inode));
    }
    EXPECT_TRUE(writer.finish());
    return open_manifest(table);
  }

  MemoryDevice device;

 private:
  using Place = std::pair<Ino, std::string>;

  std::ptrdiff_t pick(std::size_t count) { return static_cast<std::ptrdiff_t>(random_() % count); }
  template <class T>
  T one_of(std::vector<T> values) {
    return values[random_() % values.size()];
  }

  Place new_place() {
    std::vector<Ino> directories;
    for (const auto& [ino, inode] : inodes_)
      if (ino.is_directory()) directories.push_back(ino);
    return {one_of(directories),
            one_of<std::string>({"a", "b", "c", "d e\n", "\xff\xfe", "e\xcc\x81", "\xe2\x84\xaa",
                                 std::string(255, 'n')})};
  }

  void create() {
    meta::Inode inode{.mode = one_of<std::uint32_t>({S_IFREG, S_IFREG, S_IFREG, S_IFDIR, S_IFDIR,
                                                     S_IFLNK | 0777, S_IFCHR, S_IFIFO})};
    if (S_ISLNK(inode.mode)) inode.symlink = one_of<std::string>({"/x", std::string(4095, '\x80')});
    if (S_ISCHR(inode.mode)) inode.rdev = one_of<std::uint64_t>({0, 0x103, 0xffffffff});
    if (S_ISREG(inode.mode)) write(inode);
    set_attribute(inode);
    ++serial_;
    const Ino ino = S_ISDIR(inode.mode) ? Ino(Family{serial_}, 0) : Ino(kRootFamily, serial_);
    entries_[new_place()] = ino;
    inodes_[ino] = inode;
  }

  void set_attribute(meta::Inode& inode) {
    const std::vector<WallTime> times{{},      {1700000000, 1}, {-1, 250},
                                      {-5, 1}, {-5, 0},         {1L << 40, 7}};
    inode.atime = one_of(times);
    inode.mtime = one_of(times);
    inode.uid = one_of<std::uint32_t>({0, 1000, UINT32_MAX - 1});
    if (!S_ISREG(inode.mode) && !S_ISDIR(inode.mode)) return;
    inode.mode = (inode.mode & S_IFMT) | one_of<std::uint32_t>({0640, 07640});
    inode.flags = one_of<std::uint32_t>({0, 0, 0x10, 0xe0});
    // user::rw-,user:4294967294:rwx,group::rw-,mask::r--,other::---
    const std::string acl(
        "\2\0\0\0\1\0\6\0\xff\xff\xff\xff\2\0\7\0\xfe\xff\xff\xff"
        "\4\0\6\0\xff\xff\xff\xff\x10\0\4\0\xff\xff\xff\xff"
        "\x20\0\0\0\xff\xff\xff\xff",
        44);
    inode.xattrs.clear();
    if (pick(3) == 0) inode.xattrs.emplace_back("system.posix_acl_access", acl);
    if (pick(3) == 0 && S_ISDIR(inode.mode))
      inode.xattrs.emplace_back("system.posix_acl_default", acl);
    if (pick(3) == 0) inode.xattrs.emplace_back("user.a b=%41\xff", std::string("\0\n=", 3));
    if (pick(3) == 0) inode.xattrs.emplace_back("user.empty", "");
  }

  // Sets the size, and replaces or punches a few blocks. It leaves the times alone.
  void write(meta::Inode& inode) {
    std::map<std::uint64_t, std::uint64_t> blocks;
    for (const meta::Extent& e : inode.extents)
      for (std::uint64_t b = 0; b < e.blocks; ++b) blocks[e.file_block + b] = e.device_block + b;
    if (pick(2) == 0)
      inode.size = one_of<std::uint64_t>({0, 1, 600, 4096, 5000, 20000, 30000, 1ULL << 40});
    const std::uint64_t end = blocks_of(inode.size);
    std::uint64_t at = pick(3) == 0 ? end - 1 : random_() % 3;
    for (std::ptrdiff_t n = pick(4); n > 0; --n, ++at) {
      blocks[at] = device.bytes.size() / kBlockBytes;
      device.bytes += std::to_string(random_());
      device.bytes.resize((blocks[at] + 1) * kBlockBytes, static_cast<char>('a' + pick(26)));
    }
    blocks.erase(random_() % 8);
    inode.extents.clear();
    for (const auto& [file, disk] : blocks) {
      if (file >= end) break;
      meta::Extent* last = inode.extents.empty() ? nullptr : &inode.extents.back();
      if (last && last->file_end() == file && last->device_block + last->blocks == disk)
        ++last->blocks;
      else
        inode.extents.push_back({file, disk, 1});
    }
  }

  void move_or_remove(bool remove) {
    const auto entry = entries_.extract(std::next(entries_.begin(), pick(entries_.size())));
    if (remove) return;
    const auto [target, added] = entries_.try_emplace(new_place(), entry.mapped());
    if (!added) entries_[entry.key()] = std::exchange(target->second, entry.mapped());
  }

  // A directory that was moved into itself disappears too.
  void collect_garbage() {
    std::set<Ino> reached{kRootIno};
    for (std::size_t before = 0; std::exchange(before, reached.size()) != reached.size();)
      for (const auto& [place, ino] : entries_)
        if (reached.contains(place.first)) reached.insert(ino);
    std::erase_if(inodes_, [&](const auto& item) { return !reached.contains(item.first); });
    std::erase_if(entries_, [&](const auto& item) { return !reached.contains(item.first.first); });
  }

  std::mt19937 random_;  // layout: the seed is fixed
  std::uint32_t serial_ = 1;
  std::map<Ino, meta::Inode> inodes_;
  std::map<Place, Ino> entries_;
};

std::string dump(Model& model, volume::Manifest& snapshot, int number,
                 volume::Manifest* base = nullptr, std::string* error = nullptr) {
  const auto name = [](int n) { return SnapshotName{std::to_string(n), fmt::format("s{}", n)}; };
  std::string stream;
  StreamWriter writer([&](std::string_view part) { return stream += part, Result<void>(); });
  const DumpSource source{model.device,
                          snapshot,
                          base,
                          {},
                          {name(number), base ? name(number - 1) : SnapshotName()},
                          [](auto, auto) { return Result<void>(); }};
  Result<void> done;
  in_runtime([&] {
    const Result<DumpTotals> totals = write_dump(source, writer);
    done = totals ? writer.finish() : totals.failure();
    return 0;
  });
  const std::string message = done ? "" : done.message();
  EXPECT_EQ(done.has_value(), error == nullptr) << message;
  if (error) *error = message;
  return stream;
}

// A full dump and an incremental one.
struct Sample {
  explicit Sample(unsigned seed) : model(seed) {
    model.change(20);
    const auto first = model.snapshot();
    model.change(20);
    const auto second = model.snapshot();
    full = dump(model, *first, 1);
    changes = dump(model, *second, 2, first.get());
    expected = list(*second, model.device.bytes, "");
  }
  Model model;
  std::string full, changes;
  Listing expected;
};

// One ustar member, after an extended header with `records`.
std::string member(const std::string& path, char type, const std::string& link = "",
                   std::string data = "", const PaxRecords& records = {}) {
  std::string body;
  for (const auto& [keyword, value] : records) body += pax_record(keyword, value);
  std::string head(kTarBlock, '\0');
  const auto put = [&head](std::size_t at, const std::string& s) { head.replace(at, s.size(), s); };
  put(0, path);
  put(100, fmt::format("0000644 0000000 0000000 {:011o} 00000000001 {:8}{}{}", data.size(), "",
                       type, link));
  put(257, std::string("ustar") + '\0' + "00");
  set_header_checksum(head, 0);
  data.resize((data.size() + kTarBlock - 1) / kTarBlock * kTarBlock);
  return (records.empty() ? "" : member("pax", 'x', "", body)) + head + data;
}

std::string archive(const std::string& members) { return members + std::string(1024, '\0'); }

TEST(Dump, RestoresChainsOfRandomChanges) {
  for (unsigned seed = 1; seed <= 40; ++seed) {
    SCOPED_TRACE(fmt::format("seed {}", seed));
    Model model(seed);
    std::string chain;
    std::unique_ptr<volume::Manifest> base;
    for (int number = 1; number <= 4; ++number) {
      model.change(number == 1 ? 80 : 25);
      auto snapshot = model.snapshot();
      const Listing expected = list(*snapshot, model.device.bytes, "");
      const std::string stream = dump(model, *snapshot, number, base.get());
      const Restored restored = restore(chain += stream);
      ASSERT_EQ(restored.error, "");
      ASSERT_EQ(restored.warnings, std::vector<std::string>());
      ASSERT_EQ(difference(restored.listing, expected), Listing());
      const RestoreSetup clone{base.get(), std::to_string(number - 1), model.device.bytes};
      ASSERT_EQ(difference(restore(stream, clone).listing, expected), Listing());
      base = std::move(snapshot);
    }
    // The header, the root, the trailer, the root again and the end.
    EXPECT_LE(dump(model, *base, 5, base.get()).size(), 20 * kTarBlock);
  }
}

// The base may have been received from another filesystem.
TEST(Dump, ContinuesAChainWhoseNumbersMeanOtherInodes) {
  for (unsigned seed = 1; seed <= 10; ++seed) {
    SCOPED_TRACE(fmt::format("seed {}", seed));
    Model first(seed), second(100 + seed);
    first.change(80);
    second.device.bytes = first.device.bytes;
    second.change(80);
    const auto base = first.snapshot(), snapshot = second.snapshot();
    const Restored restored =
        restore(dump(first, *base, 1) + dump(second, *snapshot, 2, base.get()));
    ASSERT_EQ(restored.error, "");
    ASSERT_EQ(difference(restored.listing, list(*snapshot, second.device.bytes, "")), Listing());
  }
}

TEST(Dump, FailsForAVolumeThatHasLostAnEntry) {
  Sample sample(1);
  sample.model.lose_an_entry();
  std::string error;
  dump(sample.model, *sample.model.snapshot(), 3, nullptr, &error);
  EXPECT_TRUE(error.starts_with("the volume is damaged")) << error;
}

TEST(Dump, IsRefusedIfAnyPartHasBecomeZeros) {
  const std::string full = Sample(2).full;
  for (std::size_t at = 0; at < full.size(); at += kTarBlock)
    for (const std::size_t length : {2 * kTarBlock, full.size()}) {
      const std::size_t count = std::min(length, full.size() - at);
      const std::string damaged = std::string(full).replace(at, count, count, '\0');
      ASSERT_EQ(restore(damaged).error.empty(), damaged == full) << at << ' ' << length;
    }
}

TEST(Dump, RefusesStreamsInTheWrongOrder) {
  const Sample sample(1);
  const std::string changes = "this dump has the changes from snapshot 's1' to 's2'";
  EXPECT_EQ(restore(sample.changes).error, changes + "; a dump of 's1' must come before it");
  EXPECT_EQ(restore(sample.full + sample.changes + sample.changes).error,
            changes + ", but it follows snapshot 's2'");
  EXPECT_EQ(restore(sample.full + sample.full).error,
            "only an incremental dump can follow a stream or --base");
}

TEST(Dump, RefusesEveryTruncation) {
  const Sample sample(2);
  const std::string chain = sample.full + sample.changes;
  for (std::size_t size = 0; size < chain.size(); size += kTarBlock / 2) {
    if (size == sample.full.size()) continue;
    const std::string cut = chain.substr(0, size);
    ASSERT_NE(restore(cut).error.find(size == 0 ? "empty" : "truncated"), std::string::npos)
        << size;
    // An end marker does not make it complete either, unless nothing else is missing.
    if (size > 0 && !(size < sample.full.size() ? sample.full : chain)
                         .starts_with(archive(cut).substr(0, size + 256))) {
      ASSERT_NE(restore(archive(cut)).error, "") << size;
    }
  }
}

// Overwrites a few bytes. The header checksums stay right, so that the parsers see the change.
std::string mutate(std::string stream, std::mt19937& random) {  // layout: the seed is fixed
  for (auto n = 1 + random() % 3; n > 0; --n) {
    const std::size_t start = random() % (stream.size() / kTarBlock) * kTarBlock;
    const std::string block = stream.substr(start, kTarBlock);
    const std::size_t used = std::min(block.find_last_not_of('\0') + 2, kTarBlock);
    const auto kind = random() % 12;
    if (kind == 0) stream.erase(start, kTarBlock);
    if (kind == 1) stream.insert(start, block);
    if (kind < 2) continue;
    const std::string_view likely = "0123456789-./ \nxgS";
    stream[start + random() % used] =
        kind < 8 ? likely[random() % likely.size()] : static_cast<char>(random());
    if (block.substr(257, 5) == "ustar") set_header_checksum(stream, start);
  }
  return stream;
}

TEST(Dump, MutatedDumpIsRefusedOrRestoresTheSame) {
  for (unsigned seed = 1; seed <= 10; ++seed) {
    const Sample sample(seed);
    std::mt19937 random(seed);  // layout: the seed is fixed
    for (int round = 0; round < 200; ++round) {
      const Restored restored = restore(mutate(sample.full + sample.changes, random));
      ASSERT_TRUE(!restored.error.empty() || restored.listing == sample.expected)
          << "seed " << seed << ", round " << round;
    }
  }
}

// Without the dump's own records nothing detects the damage. restore() checks the result.
TEST(Dump, MutatedArchiveIsRefusedOrGivesAValidVolume) {
  int accepted = 0;
  for (unsigned seed = 1; seed <= 10; ++seed) {
    std::string plain = Sample(seed).full;
    for (std::size_t at = 0; (at = plain.find("comment=E", at)) != std::string::npos;)
      plain[at] = 'k';
    std::mt19937 random(seed);  // layout: the seed is fixed
    for (int round = 0; round < 200; ++round) {
      SCOPED_TRACE(fmt::format("seed {}, round {}", seed, round));
      accepted += restore(mutate(plain, random)).error.empty() ? 1 : 0;
    }
  }
  EXPECT_GT(accepted, 200);
}

TEST(Restore, RefusesWhatLeavesTheVolumeOrCannotBeStored) {
  const auto with = [](const std::string& keyword, const std::string& value, char type = '0') {
    return member("f", type, type == '2' ? "t" : "", "", {{keyword, value}});
  };
  const std::string file = member("f", '0');
  std::string links = file;
  for (int i = 0; i < 65000; ++i) links += member(std::to_string(i), '1', "f");
  const std::vector<std::pair<std::string, std::string>> cases{
      {member("a/../../x", '0'), "contains '..'"},
      {member("l", '2', "/etc") + member("l/x", '0'), "through the symbolic link 'l'"},
      {member("l", '2', "..") + member("l/x", '0'), "through the symbolic link 'l'"},
      {member("l", '2', "l") + member("l/x", '0'), "through the symbolic link 'l'"},
      {file + member("f/x", '0'), "through the file 'f'"},
      {member("h", '1', "gone"), "target 'gone' is missing"},
      {member("d", '5') + member("h", '1', "d"), "is a directory"},
      {member("d/x", '0') + member("d", '0'), "not empty"},
      {member(".", '0'), "root must be a directory"},
      {member("f", 'M'), "multi-volume"},
      {with("path", "g").substr(0, 2 * kTarBlock), "truncated or damaged"},
      {member("", 'L', "", "g"), "truncated or damaged"},
      {member("l", '2'), "1 to 4095 bytes"},
      {links, "more than 65000 hard links"},
      {with("path", std::string(256, 'n')), "longer than 255"},
      {with("linkpath", std::string(4096, 't'), '2'), "1 to 4095 bytes"},
      {with("SCHILY.devmajor", "4096", '3'), "out of range"},
      {member("f", '0', "", "data", {{"GNU.sparse.size", "9"}, {"GNU.sparse.map", "4,2,0,2"}}),
       "does not match its header"},
      {file + std::string(kTarBlock, 'x'), "header is damaged"},
      {archive("") + file, "not a dump or a tar archive"}};
  for (const auto& [members, message] : cases) {
    const std::string error = restore(archive(members)).error;
    EXPECT_NE(error.find(message), std::string::npos) << message << " <> " << error;
  }
  EXPECT_EQ(restore(file + file.substr(0, 200)).error,
            "the stream is truncated: it ends after 712 bytes");
}

// Each case gives the tree of a plain archive, and the warning if there is one.
TEST(Restore, AcceptsWhatGnuTarExtracts) {
  const auto with = [](const std::string& keyword, const std::string& value, char type = '0') {
    return archive(member("f", type, type == '2' ? "t" : "", "", {{keyword, value}}));
  };
  const auto global = [](const std::string& keyword, const std::string& value) {
    return extended_header('g', pax_record(keyword, value));
  };
  const std::string file = member("f", '0'), link = member("f", '2', "t"), big(40000, 'v');
  const std::string acl = "user::rw-,group::---,mask::r--,other::---";
  const std::string dense = member("f", '0', "", "data");
  std::string gnu_with_times = dense;  // in the place where star has them
  gnu_with_times.replace(257, 8, "ustar  \0", 8).replace(476, 11, "12130404200");
  set_header_checksum(gnu_with_times, 0);
  struct Case {
    std::string input, same_as, warning;
  };
  const std::vector<Case> cases{
      {file, file, "no end marker"},
      {file + std::string(kTarBlock, '\0'), file, "no end marker"},
      {archive(file) + "garbage", file, "ends at byte 512; the last 7 bytes"},
      {archive(""), "", "no members"},
      {archive(member("label", 'V')) + std::string(kTarBlock, '\0'), "", "no members"},
      {archive(global("comment", "git")) + std::string(kTarBlock, '\0'), "", "no members"},
      {archive(member("label", 'V') + file), file, ""},
      {archive(member("//f", '0') + member("h", '1', "/f")), file + member("h", '1', "f"),
       "'//f': removed the leading '/'"},
      {archive(file + member("h", '1', "a/../f")), file + member("h", '1', "f"), "removed '..'"},
      {archive(file + member("h", '1', "f", "size").substr(0, kTarBlock)),
       file + member("h", '1', "f"), ""},
      {archive(member("a/b/f", '0') + member("l", '2', "./a/b/") + member("l/g", '0')),
       member("a/b/f", '0') + member("l", '2', "./a/b/") + member("a/b/g", '0'), ""},
      {archive(member(".snapshots/a", '0') + member("./.snapshots/b", '0')),
       member(".snapshots-from-archive/a", '0') + member(".snapshots-from-archive/b", '0'),
       "'.snapshots/a' and 1 more: a volume's root reserves"},
      {archive(member("f", 'Q', "", "data")), dense, "unknown type 'Q'"},
      {archive(member("", 'L', "", "e") + member("", 'L', "", "f") + member("g", '0')), file, ""},
      {archive(global("mtime", "7") + file + global("comment", "") + member("g", '0')),
       member("f", '0', "", "", {{"mtime", "7"}}) + member("g", '0'), ""},
      {archive(member("f", '0', "", "data", {{"GNU.sparse.size", "4"}, {"GNU.sparse.map", "0,4"}})),
       dense, ""},
      {with("path", std::string("f\0b", 3)), file, "cut at a NUL"},
      {with("mtime", "soon"), file, "malformed record 'mtime'"},
      {archive(gnu_with_times), dense, ""},
      {with("uid", "4294967295"), file, "the owner 4294967295 is out of range"},
      {with("SCHILY.xattr.com.apple.x", ""), file,
       "'f': left out the extended attribute 'com.apple.x': EtcFS does not support its namespace"},
      {with("SCHILY.xattr.user.x", "", '2'), link, "only files and directories"},
      {with("SCHILY.xattr.user." + std::string(251, 'n'), ""), file, "name is invalid"},
      {with("SCHILY.xattr.user.x", std::string(65537, 'v')), file, "larger than 64 KiB"},
      {archive(
           member("f", '0', "", "", {{"SCHILY.xattr.user.x", big}, {"SCHILY.xattr.user.y", big}})),
       with("SCHILY.xattr.user.x", big), "'user.y': the file has no room"},
      {with("LIBARCHIVE.xattr.user.x", "*"), file, "malformed record"},
      {with("SCHILY.xattr.system.posix_acl_access", "x"), file, "ACL is invalid"},
      {with("SCHILY.acl.access", "user::rw-,user:5:r--,group::r--,other::---"), file, "is invalid"},
      {with("SCHILY.acl.access", acl + ",user:no-such-user:r--"), with("SCHILY.acl.access", acl),
       "user 'no-such-user', which this host does not know"},
      {with("SCHILY.acl.default", acl), file, "only a directory"},
      {with("SCHILY.acl.ace", "owner@:rw::allow"), file, "NFSv4 ACL"}};
  for (const Case& c : cases) {
    SCOPED_TRACE(fmt::format("case {}: {}", &c - cases.data(), c.warning));
    const Restored restored = restore(c.input);
    ASSERT_EQ(restored.error, "");
    EXPECT_EQ(restored.listing, restore(archive(c.same_as)).listing);
    ASSERT_EQ(restored.warnings.size(), c.warning.empty() ? 0U : 1U);
    for (const std::string& line : restored.warnings)
      EXPECT_NE(line.find(c.warning), std::string::npos) << line;
  }
}

TEST(Restore, AnOwnerThatBecomesRootLosesTheSetUserIdBit) {
  std::string program = member("f", '0', "", "", {{"uid", "4294967296"}});
  program.replace(2 * kTarBlock + 100, 7, "0006755");
  set_header_checksum(program, 2 * kTarBlock);
  EXPECT_TRUE(restore(archive(program)).listing.at("/f").starts_with("102755 0:0 "));
}

TEST(Restore, LaterMembersReplaceEarlierOnes) {
  const std::string last = member("d/f", '0', "", "new");
  EXPECT_EQ(restore(archive(member("d/f", '0', "", "old") + member("d//./g", '1', "./d/f") +
                            member("d/f", '0', "", std::string(9000, 'x')) + last))
                .listing,
            restore(archive(member("d/g", '0', "", "old") + last)).listing);
}

TEST(Restore, TakesNamesAndAttributesFromTheExtendedHeader) {
  const PaxRecords bsdtar{{"path", "d/e\xcc\x81"},
                          {"mtime", "-0.25"},
                          {"SCHILY.xattr.user.a%20b", "hi"},
                          {"LIBARCHIVE.xattr.user.a%20b", "aGk"}};
  const Listing listing = restore(archive(member("d/", '0', "", "", bsdtar))).listing;
  EXPECT_EQ(listing.at("/d/e\xcc\x81"),
            "100644 0:0 0 -1.750000000 -1.750000000 0 0 ->  = /d/e\xcc\x81 user.a b=hi");
}

TEST(Restore, FillsTheBlocksAroundUnalignedSparseData) {
  std::string dense(9000, '\0');
  dense.replace(10, 2, "ab").replace(4095, 2, "cd").replace(8500, 1, "e");
  const PaxRecords map{{"GNU.sparse.size", "9000"}, {"GNU.sparse.map", "10,2,4095,2,8500,1"}};
  const Restored sparse = restore(archive(member("f", '0', "", "abcde", map)));
  EXPECT_EQ(sparse.error, "");
  EXPECT_EQ(sparse.listing, restore(archive(member("f", '0', "", dense))).listing);
}

TEST(Restore, ChecksLimitsBeforeTheEnd) {
  EXPECT_NE(
      restore(Sample(3).full.substr(0, 1024), {.limit = {.inodes = 1}}).error.find("--inodes"),
      std::string::npos);
  const std::string a = member("a", '0', "", "1"), b = member("b", '0', "", "2");
  EXPECT_EQ(restore(a + b, {.limit = {.blocks = 1}}).error,
            "the files need at least 8 KiB, which is more than --size");
  EXPECT_EQ(restore(archive(a + a + a), {.limit = {1, 2}}).error, "");
}

}  // namespace
}  // namespace etcfs::ctl::dump
