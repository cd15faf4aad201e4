// Spelling and parsing of keys. A parser accepts exactly what the speller writes: lower-case digits
// of the full width, non-empty names, nothing behind. So a key has one meaning, and what does not
// parse is reported by check/ as unknown.
#include "meta/schema/keys.h"

#include <charconv>

#include "base/assert.h"
#include "meta/kv.h"
#include "meta/schema/extent_records.h"
#include "meta/schema/key_syntax.h"
#include "meta/schema/stamps.h"

namespace etcfs::meta {
namespace {

constexpr std::size_t kIndexDigits = 6, kInoDigits = 16, kSerialDigits = 16, kChunkDigits = 8,
                      kBlockDigits = 16;

using key_syntax::append_hex;
using key_syntax::Cursor;
using key_syntax::kArenaDigits;
using key_syntax::kEpochDigits;
using key_syntax::kFamilyDigits;
using key_syntax::open;

bool valid_name(std::string_view name) {
  if (name.empty() || name.size() > 63) return false;
  for (char c : name)
    if (!((c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '.' ||
          c == '_' || c == '-'))
      return false;
  return true;
}

std::optional<Keys::HolderKey> parse_holder(const std::string& prefix, std::string_view kind,
                                            std::string_view key, bool grants) {
  Cursor c = open(prefix, kind, key);
  Keys::HolderKey out;
  out.family = Family{c.hex(kFamilyDigits)};
  c.literal("/");
  out.node = NodeName(c.until_slash());
  c.require(valid_name(out.node));
  c.literal("/");
  out.epoch = Epoch{c.hex(kEpochDigits)};
  if (grants && !c.done()) {
    c.literal("/");
    out.serial = c.hex(kSerialDigits);
    c.require(out.serial != 0);
  }
  return c.done() ? std::optional(std::move(out)) : std::nullopt;
}

std::optional<std::uint64_t> parse_number(const std::string& prefix, std::string_view kind,
                                          std::size_t digits, std::string_view key) {
  Cursor c = open(prefix, kind, key);
  std::uint64_t value = c.hex(digits);
  return c.done() ? std::optional(value) : std::nullopt;
}

}  // namespace

bool valid_node_name(std::string_view name) { return valid_name(name); }
bool valid_fs_name(std::string_view name) { return valid_name(name); }

Keys::Keys(std::string_view fs_name) : prefix_("/etcfs/" + std::string(fs_name) + "/") {
  ETCFS_ASSERT(valid_fs_name(fs_name));
}

std::string Keys::all(std::string_view kind) const {
  std::string out;
  out.reserve(prefix_.size() + 64);
  out += prefix_;
  out += kind;
  out += '/';
  return out;
}

std::string stamp_key(const Keys& keys) { return keys.prefix() + "stamp"; }
std::string Keys::super() const { return prefix_ + "super"; }
std::string Keys::beat(std::string_view node) const { return all("beat") += node; }
std::string Keys::live(std::string_view node) const { return all("live") += node; }
std::string Keys::epoch(std::string_view node) const { return all("epoch") += node; }
std::string Keys::seq(std::string_view node) const { return all("seq") += node; }
std::string Keys::fence(std::string_view node) const { return all("fence") += node; }
std::string Keys::space_want(std::string_view node) const { return all("give") += node; }
std::string Keys::space_answer(std::string_view node) const { return all("gave") += node; }
std::string Keys::space_news() const { return all("freed"); }
std::string Keys::space_news_end() const { return prefix_end(all("give")); }
std::string Keys::family_counter() const { return prefix_ + "counter/family"; }

std::string Keys::ballast(std::uint32_t n) const {
  std::string out = all("ballast");
  append_hex(out, n, kArenaDigits);
  return out;
}

std::string Keys::family_inodes(Family family) const {
  std::string out = all("i");
  append_hex(out, family.v, kFamilyDigits);
  out += '/';
  return out;
}
std::string Keys::inode(Ino ino) const {
  std::string out = family_inodes(ino.family());
  append_hex(out, ino.index(), kIndexDigits);
  return out;
}
std::string Keys::entries(Ino directory) const {
  std::string out = all("d");
  append_hex(out, directory.v, kInoDigits);
  out += '/';
  return out;
}
std::string Keys::dirent(Ino directory, std::string_view name) const {
  std::string out = entries(directory);
  out += name;
  return out;
}
std::string Keys::extents_of(Ino ino) const {
  std::string out = all("x");
  append_hex(out, ino.v, kInoDigits);
  out += '/';
  return out;
}
std::string Keys::extents(Ino ino, std::uint32_t chunk) const {
  std::string out = extents_of(ino);
  append_hex(out, chunk, kChunkDigits);
  return out;
}

std::string extents_key(const Keys& keys, Ino ino, RecordStart start) {
  std::string out = keys.extents(ino, extent_chunk(start.block));
  if (start.is_range) append_hex(out += '/', start.block, kBlockDigits);
  return out;
}
RecordStart record_start(std::string_view key) {
  const std::string_view digits = key.substr(key.rfind('/') + 1);
  std::uint64_t number = 0;
  (void)std::from_chars(digits.data(), digits.data() + digits.size(), number, 16);
  if (digits.size() == kBlockDigits) return {number, true};
  return {number << kExtentChunkShift, false};
}

std::string Keys::family_locks(Family family) const {
  std::string out = all("lock");
  append_hex(out, family.v, kFamilyDigits);
  out += '/';
  return out;
}
std::string Keys::family_wants(Family family) const {
  std::string out = all("want");
  append_hex(out, family.v, kFamilyDigits);
  out += '/';
  return out;
}
std::string Keys::lock(Family family, std::string_view node, Epoch epoch) const {
  std::string out = family_locks(family);
  out += node;
  out += '/';
  append_hex(out, epoch.v, kEpochDigits);
  return out;
}
std::string Keys::grant(Family family, std::string_view node, Epoch epoch,
                        std::uint64_t serial) const {
  std::string out = lock(family, node, epoch);
  out += '/';
  append_hex(out, serial, kSerialDigits);
  return out;
}
std::string Keys::want(Family family, std::string_view node, Epoch epoch) const {
  std::string out = family_wants(family);
  out += node;
  out += '/';
  append_hex(out, epoch.v, kEpochDigits);
  return out;
}

std::string Keys::holds(Ino ino) const {
  std::string out = all("hold");
  append_hex(out, ino.v, kInoDigits);
  out += '/';
  return out;
}
std::string Keys::hold(Ino ino, std::string_view node) const { return holds(ino) += node; }
std::string Keys::family_holds_first(Family family) const {
  std::string out = all("hold");
  append_hex(out, Ino(family, 0).v, kInoDigits);
  return out;
}
std::string Keys::family_holds_end(Family family) const {
  if (family.v + 1 >= std::uint64_t{1} << 40) return prefix_end(all("hold"));
  return family_holds_first(Family{family.v + 1});
}
std::string Keys::plock(Ino ino) const {
  std::string out = all("plock");
  append_hex(out, ino.v, kInoDigits);
  return out;
}
std::string Keys::family_plocks_first(Family family) const { return plock(Ino(family, 0)); }
std::string Keys::family_plocks_end(Family family) const {
  if (family.v + 1 >= std::uint64_t{1} << 40) return prefix_end(all("plock"));
  return family_plocks_first(Family{family.v + 1});
}
std::string Keys::orphan(Ino ino) const {
  std::string out = all("orphan");
  append_hex(out, ino.v, kInoDigits);
  return out;
}

std::string Keys::arena(ArenaNo n) const {
  std::string out = all("arena");
  append_hex(out, n.v, kArenaDigits);
  return out;
}
std::string Keys::arena_map(ArenaNo n) const {
  std::string out = all("amap");
  append_hex(out, n.v, kArenaDigits);
  out += '/';
  return out;
}
std::string Keys::amap(ArenaNo n, std::uint32_t chunk) const {
  std::string out = arena_map(n);
  append_hex(out, chunk, kChunkDigits);
  return out;
}
std::string Keys::arena_freed(ArenaNo n) const {
  std::string out = all("freed");
  append_hex(out, n.v, kArenaDigits);
  out += '/';
  return out;
}
std::string Keys::freed(ArenaNo n, std::string_view unique) const {
  return arena_freed(n) += unique;
}

std::optional<Ino> Keys::parse_inode(std::string_view key) const {
  Cursor c = open(prefix_, "i", key);
  Family family{c.hex(kFamilyDigits)};
  c.literal("/");
  auto index = static_cast<std::uint32_t>(c.hex(kIndexDigits));
  return c.done() ? std::optional(Ino(family, index)) : std::nullopt;
}
std::optional<Keys::DirentKey> Keys::parse_dirent(std::string_view key) const {
  Cursor c = open(prefix_, "d", key);
  DirentKey out;
  out.directory = Ino{c.hex(kInoDigits)};
  c.literal("/");
  out.name = std::string(c.rest());
  c.require(!out.name.empty() && out.name.size() <= 255 && out.name != "." && out.name != ".." &&
            out.name.find('/') == std::string::npos && out.name.find('\0') == std::string::npos);
  return c.done() ? std::optional(std::move(out)) : std::nullopt;
}
std::optional<Keys::ExtentsKey> Keys::parse_extents(std::string_view key) const {
  Cursor c = open(prefix_, "x", key);
  ExtentsKey out;
  out.ino = Ino{c.hex(kInoDigits)};
  c.literal("/");
  out.chunk = static_cast<std::uint32_t>(c.hex(kChunkDigits));
  if (!c.done()) {
    c.literal("/");
    c.require(extent_chunk(c.hex(kBlockDigits)) == out.chunk);
  }
  return c.done() ? std::optional(out) : std::nullopt;
}
std::optional<Keys::HolderKey> Keys::parse_lock(std::string_view key) const {
  return parse_holder(prefix_, "lock", key, true);
}
std::optional<Keys::HolderKey> Keys::parse_want(std::string_view key) const {
  return parse_holder(prefix_, "want", key, false);
}
std::optional<Keys::HoldKey> Keys::parse_hold(std::string_view key) const {
  Cursor c = open(prefix_, "hold", key);
  HoldKey out;
  out.ino = Ino{c.hex(kInoDigits)};
  c.literal("/");
  out.node = NodeName(c.rest());
  c.require(valid_name(out.node));
  return c.done() ? std::optional(std::move(out)) : std::nullopt;
}
std::optional<Ino> Keys::parse_plock(std::string_view key) const {
  auto v = parse_number(prefix_, "plock", kInoDigits, key);
  return v ? std::optional(Ino{*v}) : std::nullopt;
}
std::optional<Ino> Keys::parse_orphan(std::string_view key) const {
  auto v = parse_number(prefix_, "orphan", kInoDigits, key);
  return v ? std::optional(Ino{*v}) : std::nullopt;
}
std::optional<ArenaNo> Keys::parse_arena(std::string_view key) const {
  auto v = parse_number(prefix_, "arena", kArenaDigits, key);
  return v ? std::optional(ArenaNo{static_cast<std::uint32_t>(*v)}) : std::nullopt;
}
std::optional<Keys::AmapKey> Keys::parse_amap(std::string_view key) const {
  Cursor c = open(prefix_, "amap", key);
  AmapKey out;
  out.arena = ArenaNo{static_cast<std::uint32_t>(c.hex(kArenaDigits))};
  c.literal("/");
  out.chunk = static_cast<std::uint32_t>(c.hex(kChunkDigits));
  return c.done() ? std::optional(out) : std::nullopt;
}
std::optional<Keys::FreedKey> Keys::parse_freed(std::string_view key) const {
  Cursor c = open(prefix_, "freed", key);
  FreedKey out;
  out.arena = ArenaNo{static_cast<std::uint32_t>(c.hex(kArenaDigits))};
  c.literal("/");
  out.unique = std::string(c.rest());
  c.require(!out.unique.empty());
  return c.done() ? std::optional(std::move(out)) : std::nullopt;
}
std::optional<NodeName> Keys::parse_node(std::string_view kind, std::string_view key) const {
  Cursor c = open(prefix_, kind, key);
  NodeName node(c.rest());
  c.require(valid_name(node));
  return c.done() ? std::optional(std::move(node)) : std::nullopt;
}

}  // namespace etcfs::meta
