// The random part of Client: few names, so that everything collides with everything.
#include <fcntl.h>
#include <sys/stat.h>

#include <algorithm>

#include "sim/client.h"

namespace etcfs::sim {
namespace {

constexpr const char* kNames[] = {"a", "b", "c", "d"};
constexpr std::uint64_t kMostOffset = 12 * 1024;
constexpr std::uint64_t kMostSize = 6 * 1024;
constexpr std::size_t kMostOpen = 3;

}  // namespace

Op Client::make(OpKind kind, Ino ino, std::string name) const {
  Op op;
  op.kind = kind;
  op.ino = ino;
  op.name = std::move(name);
  return op;
}

std::string Client::random_name() {
  if (random_.below(200) == 0) return std::string(255 + random_.below(2), 'n');
  return kNames[random_.below(std::size(kNames))];
}

std::optional<Ino> Client::find_child(Ino parent, const std::string& name) {
  auto out = run(make(OpKind::kLookup, parent, name));
  if (!out || out->error) return std::nullopt;
  return out->ino;
}

// Walks down a random path; nullopt where it ends at something that is not there.
std::optional<Ino> Client::random_directory() {
  Ino at = kRootIno;
  for (std::uint64_t depth = random_.below(3); depth > 0; depth--) {
    auto child = find_child(at, kNames[random_.below(std::size(kNames))]);
    if (!child || *child == Ino{}) return at;
    if (!child->is_directory()) return at;
    at = *child;
  }
  return at;
}

std::optional<Client::Place> Client::random_place() {
  auto parent = random_directory();
  if (!parent) return std::nullopt;
  return Place{*parent, random_name()};
}

std::optional<Ino> Client::random_child() {
  auto place = random_place();
  if (!place) return std::nullopt;
  auto child = find_child(place->parent, place->name);
  if (!child || *child == Ino{}) return std::nullopt;
  return child;
}

// As the kernel does: every close flushes, which drops the process's locks, and the last one
// releases.
bool Client::close_file(Ino ino) {
  Op flush = make(OpKind::kFlush, ino);
  flush.owner = owner_;
  Op release = make(OpKind::kRelease, ino);
  release.owner = owner_;
  return run(flush) && run(release);
}

bool Client::births() {
  auto place = random_place();
  if (!place) return alive_;
  // As the kernel does: a birth follows a lookup that found nothing, mostly.
  if (pick(80)) {
    auto there = find_child(place->parent, place->name);
    if (!there || *there != Ino{}) return alive_;
  }
  Op op = make(OpKind::kMkdir, place->parent, place->name);
  op.mode = 0700 + static_cast<std::uint32_t>(random_.below(64));
  switch (random_.below(8)) {
    case 0:
    case 1:
    case 2:
      op.kind = OpKind::kCreate;
      op.flags = O_RDWR | (pick(50) ? O_EXCL : 0);
      break;
    case 3:
      op.kind = OpKind::kMknod;
      op.mode |= pick(50) ? S_IFREG : S_IFIFO;
      break;
    case 4:
      op.kind = OpKind::kSymlink;
      op.mode = 0;
      op.name2 = "target-" + std::to_string(random_.below(100));
      break;
    case 5:
      if (pick(30)) op.mode |= S_ISGID;
      break;
    default:
      break;
  }
  auto out = run(op);
  if (out && !out->error && op.kind == OpKind::kCreate && open_.size() > kMostOpen)
    return close_file(out->ino);
  return alive_;
}

bool Client::removals() {
  auto place = random_place();
  if (!place) return alive_;
  auto child = find_child(place->parent, place->name);
  if (!child || (*child == Ino{} && pick(90))) return alive_;
  const bool dir = *child != Ino{} && child->is_directory();
  const bool other_call = pick(3);
  return alive(
      run(make(dir != other_call ? OpKind::kRmdir : OpKind::kUnlink, place->parent, place->name)));
}

bool Client::renames() {
  auto from = random_place();
  if (!from) return alive_;
  auto moved = find_child(from->parent, from->name);
  if (!moved || (*moved == Ino{} && pick(90))) return alive_;
  auto to = pick(40) ? std::optional(Place{from->parent, random_name()}) : random_place();
  if (!to) return alive_;
  auto there = find_child(to->parent, to->name);
  if (!there) return alive_;
  if (pick(25) && *moved != Ino{} && !moved->is_directory()) {
    Op op = make(OpKind::kLink, *moved);
    op.ino2 = to->parent;
    op.name2 = to->name;
    return alive(run(op));
  }
  Op op = make(OpKind::kRename, from->parent, from->name);
  op.ino2 = to->parent;
  op.name2 = to->name;
  const std::uint64_t how = random_.below(10);
  if (how == 0) op.rename = fs::RenameMode::kNoReplace;
  if (how <= 2 && how > 0) op.rename = fs::RenameMode::kExchange;
  victims_ = {*moved, *there};
  return alive(run(op));
}

bool Client::attributes() {
  auto ino = pick(10) ? random_directory() : random_child();
  if (!ino) return alive_;
  Op op = make(OpKind::kGetattr, *ino);
  switch (random_.below(8)) {
    case 0:
      op.kind = OpKind::kSetattr;
      op.set.mode = 0600 + static_cast<std::uint32_t>(random_.below(64));
      break;
    case 1:
      op.kind = OpKind::kSetattr;
      op.set.uid = static_cast<std::uint32_t>(random_.below(3));
      op.set.gid = static_cast<std::uint32_t>(random_.below(3));
      break;
    case 2:
      op.kind = OpKind::kSetattr;
      op.set.mtime = fs::SetAttr::When{
          false, {1'000'000 + static_cast<std::int64_t>(random_.below(1000)), 123'456'789}};
      break;
    case 3:
      op.kind = ino->is_directory() ? OpKind::kReaddir : OpKind::kReadlink;
      break;
    case 4:
      op.kind = OpKind::kStatfs;
      break;
    default:
      break;
  }
  if (op.kind == OpKind::kStatfs) op.ino = Ino{};
  return alive(run(op));
}

bool Client::xattrs() {
  auto ino = random_child();
  if (!ino) return alive_;
  Op op = make(OpKind::kGetxattr, *ino, pick(50) ? "user.one" : "user.two");
  switch (random_.below(6)) {
    case 0:
    case 1:
      op.kind = OpKind::kSetxattr;
      op.name2 = std::string(1 + random_.below(40), static_cast<char>('A' + random_.below(26)));
      op.xattr = static_cast<fs::XattrMode>(random_.below(3));
      break;
    case 2:
      op.kind = OpKind::kRemovexattr;
      break;
    case 3:
      op.kind = OpKind::kListxattr;
      op.name.clear();
      break;
    default:
      break;
  }
  return alive(run(op));
}

bool Client::opens() {
  auto ino = random_child();
  if (!ino || ino->is_directory()) return alive_;
  auto attr = run(make(OpKind::kGetattr, *ino));
  if (!attr) return false;
  if (attr->error || !S_ISREG(attr->attr->mode)) return alive_;
  Op op = make(OpKind::kOpen, *ino);
  op.flags = O_RDWR;
  if (pick(15)) op.flags |= O_TRUNC;
  if (!run(op)) return false;
  return open_.empty() || with_open_file();
}

bool Client::with_open_file() {
  if (open_.empty()) return alive_;
  auto it = open_.begin();
  std::advance(it, static_cast<std::ptrdiff_t>(random_.below(open_.size())));
  const Ino ino = it->second.ino;
  Op op = make(OpKind::kWrite, ino);
  op.offset = random_.below(kMostOffset);
  op.size = 1 + random_.below(kMostSize);
  if (pick(30)) op.offset &= ~(kBlockBytes - 1);
  if (pick(30)) op.size = kBlockBytes * (1 + random_.below(2));
  if (d_.preallocation_bytes > 0 && pick(25)) {
    op.kind = OpKind::kFallocate;
    op.flags = FALLOC_FL_KEEP_SIZE;
    if (pick(50)) op.size = 1 + random_.below(d_.preallocation_bytes);
    return alive(run(op));
  }
  switch (open_.size() > kMostOpen ? 13 : random_.below(20)) {
    case 0:
    case 1:
    case 2:
    case 3:
      break;
    case 4:
      op.append = true;
      break;
    case 5:
      op = make(OpKind::kSetattr, ino);
      op.set.size = random_.below(kMostOffset);
      break;
    case 6:
      op.kind = OpKind::kFallocate;
      op.flags = std::array{0, FALLOC_FL_KEEP_SIZE, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE,
                            FALLOC_FL_ZERO_RANGE}[random_.below(4)];
      break;
    case 7:
      op.kind = OpKind::kLseek;
      op.size = 0;
      op.seek = pick(50) ? fs::SeekWhat::kData : fs::SeekWhat::kHole;
      break;
    case 8:
      op = make(OpKind::kFsync, ino);
      break;
    case 9:
    case 18:
    case 19:
      return locks(ino);
    case 10:
    case 11:
    case 12:
    case 13:
      if (!close_file(ino)) return false;
      return true;
    default:
      op.kind = OpKind::kRead;
      op.size = pick(50) ? 64 * 1024 : op.size;
      if (op.size == 64 * 1024) op.offset = 0;
  }
  return alive(run(op));
}

// Advisory locks: ranges of a few bytes, or all of it.
bool Client::locks(Ino ino) {
  Op op = make(pick(60) ? OpKind::kLock : OpKind::kUnlock, ino);
  op.owner = owner_;
  op.flock = pick(30);
  op.shared = op.kind == OpKind::kLock && pick(40);
  op.wait = op.kind == OpKind::kLock && pick(50);
  if (!op.flock && pick(80)) {
    op.offset = random_.below(ModelLocks::kBytes - 1);
    op.size = random_.below(ModelLocks::kBytes - op.offset);
  }
  if (op.flock && op.kind == OpKind::kLock) {
    Op unlock = op;
    unlock.kind = OpKind::kUnlock;
    unlock.shared = unlock.wait = false;
    if (!run(unlock)) return false;
  }
  return alive(run(op));
}

bool Client::listings() {
  auto ino = random_directory();
  if (!ino) return alive_;
  Op op = make(OpKind::kReaddir, *ino);
  op.flags = pick(50);
  if (pick(10)) op = make(OpKind::kFsyncdir, *ino);
  return alive(run(op));
}

bool Client::forwardable_io() {
  const Ino ino = std::next(open_.begin(), std::ptrdiff_t(random_.below(open_.size())))->second.ino;
  if (open_.size() > kMostOpen || pick(20)) return close_file(ino);
  if (pick(15)) return locks(ino);
  Op op = make(pick(60) ? OpKind::kWrite : OpKind::kRead, ino);
  op.offset = random_.below(kMostOffset);
  op.size = 1 + random_.below(kMostSize);
  op.append = op.kind == OpKind::kWrite && pick(50);
  if (op.append) op.size = 1 + op.size / 8;
  return alive(run(op));
}

// The root, or the subdirectory "a" if there is one.
Ino Client::shared_directory() {
  const Ino directory = pick(50) ? find_child(kRootIno, "a").value_or(Ino{}) : Ino{};
  return directory != Ino{} && directory.is_directory() ? directory : kRootIno;
}

// The lookups and GETATTRs follow each other closely enough for attribute leases.
bool Client::forwardable_directory_step(Ino directory) {
  if (pick(30)) return alive(run(make(OpKind::kReaddir, directory)));
  if (pick(80)) {
    const std::string name = random_name();
    for (std::uint64_t n = 1 + random_.below(4); n > 0 && alive_; n--) {
      const Ino child = find_child(directory, name).value_or(Ino{});
      (void)run(make(OpKind::kGetattr, child == Ino{} || pick(40) ? directory : child));
    }
    return alive_;
  }
  Op op = make(OpKind::kSetattr, directory);
  op.set.mode = 0700 + static_cast<std::uint32_t>(random_.below(64));
  return alive(run(op));
}

bool Client::forwardable_step() {
  if (!open_.empty() && pick(40)) return forwardable_io();
  const Ino directory = shared_directory();
  if (pick(20)) return forwardable_directory_step(directory);
  Op op = make(OpKind::kCreate, directory, random_name());
  const std::optional<Ino> child = find_child(directory, op.name);
  if (!child) return alive_;
  const std::uint64_t n = random_.below(10);
  if (*child == Ino{} && (n == 0 || (op.name == "a" && directory == kRootIno))) {
    op.kind = OpKind::kMkdir;
    op.mode = 0755;
  } else if (*child != Ino{} && child->is_directory()) {
    if (op.name == "a" && n > 0) return alive_;
    op.kind = OpKind::kRmdir;
  } else if (*child == Ino{}) {
    op.mode = 0644;
    op.flags = pick(70) ? O_WRONLY : O_RDWR;
    if (pick(50)) op.flags |= O_EXCL;
  } else if (n < 2) {
    op.kind = OpKind::kUnlink;
  } else if (n < 4) {
    op.kind = OpKind::kRename;
    if (pick(25)) op = make(OpKind::kLink, *child);
    op.ino2 = shared_directory();
    op.name2 = random_name();
    if (op.kind == OpKind::kRename && pick(30))
      op.rename = pick(50) ? fs::RenameMode::kNoReplace : fs::RenameMode::kExchange;
    victims_ = {*child, find_child(op.ino2, op.name2).value_or(Ino{})};
  } else {
    const auto attr = run(make(OpKind::kGetattr, *child));
    if (!attr || attr->error || !S_ISREG(attr->attr->mode) || n < 5) return alive_;
    // It opens the file for reading, and reads it through the page cache.
    if (n == 5 && handle_of(*child) == 0) return walk_file(*child, fs::FileType::kRegular);
    op = make(OpKind::kOpen, *child);
    op.flags = pick(50) ? O_WRONLY : O_RDWR;
  }
  return alive(run(op));
}

bool Client::step() {
  if (d_.forwardable && pick(80)) return forwardable_step();
  const std::uint64_t n = random_.below(100);
  if (n < 22) return births();
  if (n < 34) return removals();
  if (n < 48) return renames();
  if (n < 58) return attributes();
  if (n < 65) return xattrs();
  if (n < 72) return listings();
  if (n < 73) return syncfs().has_value();
  if (n < 84 || open_.empty()) return opens();
  return with_open_file();
}

bool Client::walk() {
  std::vector<Ino> directories{kRootIno};
  for (std::size_t i = 0; i < directories.size(); i++)
    if (!walk_directory(directories[i], directories)) return false;
  return alive_;
}

bool Client::walk_directory(Ino dir, std::vector<Ino>& directories) {
  if (!run(make(OpKind::kGetattr, dir))) return false;
  auto listed = run(make(OpKind::kReaddir, dir));
  if (!listed) return false;
  for (auto& [name, item] : listed->listing) {
    if (!run(make(OpKind::kLookup, dir, name))) return false;
    if (item.second == fs::FileType::kDirectory) {
      directories.push_back(item.first);
    } else if (!walk_file(item.first, item.second)) {
      return false;
    }
  }
  return true;
}

bool Client::walk_file(Ino ino, fs::FileType type) {
  auto attr = run(make(OpKind::kGetattr, ino));
  if (!attr) return false;
  if (type == fs::FileType::kSymlink) return alive(run(make(OpKind::kReadlink, ino)));
  if (type != fs::FileType::kRegular) return true;
  Op open = make(OpKind::kOpen, ino);
  open.flags = O_RDONLY;
  auto opened = run(open);
  if (!opened) return false;
  if (opened->error) return true;
  Op read = make(OpKind::kRead, ino);
  read.size = 64 * 1024;
  if (!run(read)) return false;
  auto names = run(make(OpKind::kListxattr, ino));
  if (!names) return false;
  for (const char* name : {"user.one", "user.two"})
    if (!run(make(OpKind::kGetxattr, ino, name))) return false;
  return close_file(ino);
}

}  // namespace etcfs::sim
