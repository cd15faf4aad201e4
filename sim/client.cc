#include "sim/client.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <utility>

#include "fs/lifecycle/request_context.h"

namespace etcfs::sim {
namespace {

template <class T>
Outcome failed(const Result<T>& r) {
  Outcome out;
  out.error = r.error();
  return out;
}
template <class T>
Outcome plain(const Result<T>& r) {
  return r ? Outcome{} : failed(r);
}

// What no state can change, what concerns the mount as such, and that something is given up which
// has gone with the epoch.
bool right_in_every_state(const Op& op, const Outcome& out) {
  return op.kind == OpKind::kUnlock || op.kind == OpKind::kRelease ||
         out.error == Reason::kNotSupported || out.error == Reason::kNameTooLong ||
         op.kind == OpKind::kStatfs || (op.kind == OpKind::kGetattr && op.ino == kRootIno);
}

bool may_resize(const SimKernelCache& kernel, const Op& op) {
  if (op.kind == OpKind::kFallocate) return (op.flags & FALLOC_FL_KEEP_SIZE) == 0;
  return op.kind != OpKind::kWrite || op.append || op.offset + op.size > kernel.size(op.ino);
}

bool serves_no_more(const Outcome& out) {
  return out.error && (*out.error == Reason::kFenced || *out.error == Reason::kShutdown);
}

}  // namespace

Client::Client(Deps deps, std::uint64_t seed)
    : d_(deps), random_(seed), owner_(random_.next() | 1) {
  caller_.pid = static_cast<std::int32_t>(owner_ & INT32_MAX);
}

std::optional<Outcome> Client::run(Op op) {
  fs::RequestContext request_context;
  if (!alive_) return std::nullopt;
  op.node = d_.node;
  if (d_.use_cache && (op.kind == OpKind::kLookup || ModelFs::changes_names(op))) {
    for (const Ino directory : {op.ino, op.ino2})
      if (!check_permission(directory)) return std::nullopt;
  }
  std::optional<Outcome> out = d_.use_cache && !d_.just_woken() ? from_cache(op) : std::nullopt;
  Record& record = d_.history.call(op);
  if (!out) {
    struct Changing {
      Changing(SimKernelCache& k, const Op& op, bool direct)
          : k(k),
            ino(op.ino),
            on(ModelFs::changes_data(op)),
            // During a write past the page cache the kernel goes on learning the size.
            resizes(on && may_resize(k, op) && !(direct && op.kind == OpKind::kWrite)) {
        if (on) k.begin_change(ino, resizes);
      }
      ~Changing() {
        if (on) k.end_change(ino, resizes);
      }
      SimKernelCache& k;
      const Ino ino;
      const bool on, resizes;
    };
    std::unique_ptr<SimKernelCache::DirectoryLock> lock;
    if (d_.use_cache && ModelFs::changes_names(record.op))
      lock =
          std::make_unique<SimKernelCache::DirectoryLock>(d_.kernel, record.op.ino, record.op.ino2);
    const std::uint64_t unanswered = d_.daemon->fs().stats().unanswered_changes;
    {
      Changing changing(d_.kernel, record.op, is_direct(record.op.ino));
      drops_ = d_.kernel.drops(record.op.ino);
      end_ = d_.kernel.size(record.op.ino);
      asked_ = d_.kernel.learned();
      const std::uint64_t sent = d_.daemon->fs().stats().forwarded_changes;
      out = ask(record.op);
      record.forwarded = d_.daemon->fs().stats().forwarded_changes != sent;
    }
    if (serves_no_more(*out)) {
      alive_ = false;
      return std::nullopt;
    }
    learn(record.op, *out);
    // After a lost reply, the sender reads the attributes later than the change has taken effect.
    if (record.forwarded && ModelFs::changes_tree(record.op) &&
        d_.daemon->fs().stats().unanswered_changes != unanswered)
      out->attr.reset();
  }
  if (d_.over()) {
    alive_ = false;
    if (!right_in_every_state(record.op, *out)) d_.answered_late(record.op, *out);
    return std::nullopt;
  }
  if (d_.memory) d_.memory->commit();
  d_.daemon->fs().answered(0);
  // That answers in every state, then with what was known last: there is as little to judge as of a
  // statfs.
  if (op.kind == OpKind::kGetattr && op.ino == kRootIno && !op.cached && attr_timeout_ == Nanos{0})
    record.op.kind = OpKind::kStatfs;
  if (std::exchange(old_end_, false)) record.op.kind = OpKind::kStatfs;
  record.op.device_failed = d_.device_failed();
  d_.history.returned(record, *out, d_.daemon->stream().last_appended());
  if (closing_dir_) {
    const auto [ino, handle] = *std::exchange(closing_dir_, std::nullopt);
    (void)d_.daemon->fs().releasedir(ino, handle);
  }
  return out;
}

// A path walk needs a directory's attributes before it uses a cached name. False if the node serves
// no more. If they are unavailable for another reason, no cached name of the directory is used.
bool Client::check_permission(Ino directory) {
  if (directory == Ino{} || !directory.is_directory() || d_.kernel.find_attr(directory))
    return true;
  if (!d_.kernel.has_names(directory)) return true;
  const std::uint64_t asked = d_.kernel.learned();
  const auto reply = d_.daemon->fs().getattr(directory);
  if (reply) {
    d_.kernel.took_attr(reply->attr, reply->attr_timeout, asked);
  } else {
    d_.kernel.forget_names(directory);
    alive_ = !serves_no_more(failed(reply));
  }
  return alive_;
}

// What the kernel would answer by itself.
std::optional<Outcome> Client::from_cache(Op& op) {
  Outcome out;
  switch (op.kind) {
    case OpKind::kLookup: {
      auto ino = d_.kernel.find_name(op.ino, op.name);
      if (!ino) return std::nullopt;
      out.ino = *ino;
      break;
    }
    case OpKind::kGetattr: {
      out.attr = d_.kernel.find_attr(op.ino);
      if (!out.attr) return std::nullopt;
      break;
    }
    case OpKind::kRead: {
      if (is_direct(op.ino)) return std::nullopt;
      auto bytes = d_.kernel.find_bytes(op.ino, op.offset, op.size);
      if (!bytes) return std::nullopt;
      out.bytes = std::move(*bytes);
      break;
    }
    default:
      return std::nullopt;
  }
  op.cached = true;
  return out;
}

bool Client::is_direct(Ino ino) const {
  const auto it = open_.find(handle_of(ino));
  return it != open_.end() && it->second.direct;
}

fs::Handle Client::handle_of(Ino ino) const {
  for (auto& [handle, open] : open_)
    if (open.ino == ino) return handle;
  return 0;
}

Ino Client::readable_past_us() const {
  for (const auto& [handle, open] : open_)
    if (!open.direct && d_.kernel.has_pages(open.ino)) return open.ino;
  return {};
}

// What the kernel looks at before a rename, which it does not ask for if both names are of one
// file.
bool Client::is_one_file(const Op& op) {
  using Step = fs::KernelCache::LookupStep;
  const auto look = [&](Step step, Ino directory, const std::string& name) {
    d_.kernel.begin_rename(caller_.pid, step);
    auto found = d_.daemon->fs().lookup(caller_, directory, name);
    d_.kernel.end_rename(caller_.pid);
    return found;
  };
  Ino old{};
  bool old_stands_in = false;
  if (d_.use_cache) old = d_.kernel.find_name(op.ino, op.name).value_or(Ino{});
  for (bool again : {false, true}) {
    if (old == Ino{}) {
      const auto found = look(Step::kLookup, op.ino, op.name);
      if (!found && found.error() == Reason::kStale && !again) continue;
      if (!found || found->ino == Ino{}) return false;
      old_stands_in = found->stand_in;
      old = found->ino;
    }
    // Perhaps it knows something under the new name, and sees that this has changed: whatever the
    // answer was, it asks once more.
    if (rt::Runtime::current().random_below(2) == 0)
      (void)look(Step::kRevalidation, op.ino2, op.name2);
    const auto found = look(Step::kLookup, op.ino2, op.name2);
    if (found && !found->stand_in) victims_.push_back(found->ino);
    if (found && (found->stand_in || old_stands_in)) return false;
    // A directory has one name in the kernel: the old one has become the new one.
    if (found) return found->ino == old && (!old.is_directory() || op.ino == op.ino2);
    if (found.error() != Reason::kStale || again) return false;
    old = {};
  }
  return false;
}

// The kernel finds what is to go once more when it has the directory's lock: another thread of this
// node may have put something else there.
void Client::find_victim(const Op& op) {
  if (!d_.use_cache) return;
  std::optional<Ino> ino = d_.kernel.find_name(op.ino, op.name);
  if (!ino)
    if (const auto found = d_.daemon->fs().lookup(caller_, op.ino, op.name)) ino = found->ino;
  if (ino) victims_.push_back(*ino);
}

Outcome Client::ask(const Op& op) {
  fs::Filesystem& fs = d_.daemon->fs();
  entry_ = {};
  attr_timeout_ = {};
  auto entry = [&](Result<fs::Entry> r) {
    if (!r) return failed(r);
    entry_ = *r;
    Outcome out;
    out.ino = r->ino;
    if (r->ino != Ino{} && r->attr_timeout > Nanos::zero()) out.attr = r->attr;
    return out;
  };
  auto attributes = [&](Result<fs::AttrReply> r) {
    if (!r) return failed(r);
    Outcome out;
    out.attr = r->attr;
    attr_timeout_ = r->attr_timeout;
    return out;
  };
  switch (op.kind) {
    case OpKind::kLookup:
      return entry(fs.lookup(caller_, op.ino, op.name));
    case OpKind::kGetattr:
      return attributes(fs.getattr(op.ino));
    case OpKind::kSetattr:
      return attributes(fs.setattr(caller_, op.ino, op.set));
    case OpKind::kMknod:
      return entry(fs.mknod(caller_, op.ino, op.name, op.mode, 0));
    case OpKind::kMkdir:
      return entry(fs.mkdir(caller_, op.ino, op.name, op.mode));
    case OpKind::kSymlink:
      return entry(fs.symlink(caller_, op.ino, op.name, op.name2));
    case OpKind::kLink:
      return entry(fs.link(caller_, op.ino, op.ino2, op.name2));
    case OpKind::kUnlink:
      find_victim(op);
      return plain(fs.unlink(caller_, op.ino, op.name));
    case OpKind::kRmdir:
      find_victim(op);
      return plain(fs.rmdir(caller_, op.ino, op.name));
    case OpKind::kRename:
      if (op.rename == fs::RenameMode::kReplace && is_one_file(op)) return {};
      return plain(fs.rename(caller_, op.ino, op.name, op.ino2, op.name2, op.rename));
    case OpKind::kReadlink: {
      auto r = fs.readlink(op.ino);
      if (!r) return failed(r);
      Outcome out;
      out.bytes = *r;
      return out;
    }
    case OpKind::kCreate:
    case OpKind::kOpen:
    case OpKind::kFlush:
    case OpKind::kRelease:
    case OpKind::kFsync:
      return ask_open(op);
    case OpKind::kRead:
    case OpKind::kWrite:
    case OpKind::kLseek:
    case OpKind::kFallocate:
      return ask_data(op);
    case OpKind::kReaddir:
      return ask_readdir(op);
    case OpKind::kFsyncdir:
      return plain(fs.fsyncdir(op.ino, 0));
    case OpKind::kStatfs:
      return plain(fs.statfs());
    case OpKind::kSyncfs:
      return plain(fs.syncfs());
    default:
      return ask_xattr(op);
  }
}

Outcome Client::ask_open(const Op& op) {
  fs::Filesystem& fs = d_.daemon->fs();
  Outcome out;
  switch (op.kind) {
    case OpKind::kCreate: {
      auto r = fs.create(caller_, op.ino, op.name, op.mode, op.flags);
      if (!r) return failed(r);
      entry_ = r->entry;
      out.ino = r->entry.ino;
      if (r->entry.attr_timeout > Nanos::zero()) out.attr = r->entry.attr;
      open_reply_ = r->open;
      open_[r->open.handle] = {r->entry.ino, r->open.handle, op.flags, r->open.direct_io};
      return out;
    }
    case OpKind::kOpen: {
      auto r = fs.open(caller_, op.ino, op.flags);
      if (!r) return failed(r);
      open_reply_ = *r;
      open_[r->handle] = {op.ino, r->handle, op.flags, r->direct_io};
      return out;
    }
    case OpKind::kFlush:
      return plain(fs.flush(op.ino, handle_of(op.ino), op.owner));
    case OpKind::kFsync:
      return plain(fs.fsync(op.ino, handle_of(op.ino), false));
    default: {
      const fs::Handle handle = handle_of(op.ino);
      open_.erase(handle);
      return plain(fs.release(op.ino, handle, op.owner));
    }
  }
}

Outcome Client::read(const Op& op) {
  auto r = d_.daemon->fs().read(op.ino, handle_of(op.ino), op.offset, op.size, is_direct(op.ino));
  if (!r) return failed(r);
  Outcome out;
  for (auto piece : r->pieces)
    out.bytes.append(reinterpret_cast<const char*>(piece.data()), piece.size());
  return out;
}

// Through the kernel's pages: the size that it has decides where the read ends, not what came.
Outcome Client::read_by_size(const Op& op) {
  SimKernelCache& k = d_.kernel;
  for (;;) {
    old_end_ = false;
    std::uint64_t told = k.size(op.ino);
    if (op.offset + op.size > told && !k.find_attr(op.ino)) {
      const std::uint64_t asked = k.learned();
      const auto now = d_.daemon->fs().getattr(op.ino);
      if (!now) return failed(now);
      k.took_attr(now->attr, now->attr_timeout, asked);
      told = now->attr.size;
      // A call of this node that makes the file longer is under way (docs/semantics.md).
      if (k.size(op.ino) < told) old_end_ = true;
    }
    if (op.offset >= k.size(op.ino)) return {};
    const SimKernelCache::PageLock pages(k, op.ino, op.offset, op.size);
    const std::uint64_t asked = k.learned();
    Outcome out = read(op);
    if (out.error) return out;
    const std::uint64_t end = op.offset + out.bytes.size();
    if (out.bytes.size() < op.size) k.found_end(op.ino, end, asked);
    const std::uint64_t size = k.size(op.ino);
    // The file has grown between the two questions: new bytes up to the old end. That is how FUSE
    // reads, and no fault.
    if (size < end && size == told) continue;
    out.bytes.resize(std::min(op.size, std::max(size, op.offset) - op.offset));
    return out;
  }
}

Outcome Client::ask_data(const Op& op) {
  fs::Filesystem& fs = d_.daemon->fs();
  const fs::Handle handle = handle_of(op.ino);
  Outcome out;
  switch (op.kind) {
    case OpKind::kRead:
      if (d_.use_cache && !is_direct(op.ino)) return read_by_size(op);
      return read(op);
    case OpKind::kWrite: {
      std::string bytes(op.size, '\0');
      for (std::uint64_t i = 0; i < op.size; i++) bytes[i] = data_byte(op.number, op.offset + i);
      if (d_.use_cache && !is_direct(op.ino)) d_.kernel.wait_for_pages(op.ino, op.offset, op.size);
      fs::WriteFlags flags;
      flags.append = op.append;
      auto r = fs.write(caller_, op.ino, handle, op.offset,
                        std::as_bytes(std::span(bytes.data(), bytes.size())), flags);
      if (!r) return failed(r);
      out.number = *r;
      return out;
    }
    case OpKind::kLseek: {
      auto r = fs.lseek(op.ino, handle, op.offset, op.seek);
      if (!r) return failed(r);
      out.number = *r;
      return out;
    }
    default:
      return plain(fs.fallocate(caller_, op.ino, handle, op.flags, op.offset, op.size));
  }
}

Outcome Client::ask_xattr(const Op& op) {
  fs::Filesystem& fs = d_.daemon->fs();
  Outcome out;
  auto bytes = [&](const Result<std::string>& r) {
    if (!r) return failed(r);
    out.bytes = *r;
    return out;
  };
  switch (op.kind) {
    case OpKind::kGetxattr:
      return bytes(fs.getxattr(op.ino, op.name));
    case OpKind::kListxattr:
      return bytes(fs.listxattr(caller_, op.ino));
    case OpKind::kSetxattr:
      return plain(fs.setxattr(caller_, op.ino, op.name, op.name2, op.xattr));
    case OpKind::kRemovexattr:
      return plain(fs.removexattr(caller_, op.ino, op.name));
    default:
      return ask_lock(op);
  }
}

Outcome Client::ask_lock(const Op& op) {
  fs::LockRequest lock;
  lock.kind = op.flock ? fs::LockRequest::Kind::kFlock : fs::LockRequest::Kind::kPosix;
  lock.type = op.shared ? fs::LockRequest::Type::kRead : fs::LockRequest::Type::kWrite;
  if (op.kind == OpKind::kUnlock) lock.type = fs::LockRequest::Type::kUnlock;
  lock.start = op.offset;
  lock.end = op.size == 0 ? UINT64_MAX : op.offset + op.size - 1;
  lock.owner = op.owner;
  lock.pid = static_cast<std::int32_t>(op.owner & 0xffff);
  // A signal comes sooner or later; at times only after a dead node has been noticed.
  fs::Caller caller = caller_;
  const Time until = rt::now() + Nanos(random_.below(4) == 0 ? random_.below(8'000'000'000)
                                                             : random_.below(400'000'000));
  caller.interrupted = [until] { return rt::now() >= until; };
  return plain(d_.daemon->fs().setlk(caller, op.ino, handle_of(op.ino), lock, op.wait));
}

// opendir, one readdir to the end, releasedir. Only the middle one is judged.
Outcome Client::ask_readdir(const Op& op) {
  fs::Filesystem& fs = d_.daemon->fs();
  auto opened = fs.opendir(op.ino);
  if (!opened) return failed(opened);
  closing_dir_ = {op.ino, opened->handle};
  Outcome out;
  const SimKernelCache::Listing* cached = d_.kernel.find_listing(op.ino);
  if (cached && opened->keep_cache && d_.use_cache) {
    out.listing = *cached;
    return out;
  }
  d_.kernel.forget_listing(op.ino);
  auto filled = fs.readdir(op.ino, opened->handle, 0, op.flags != 0, [&](const fs::DirItem& item) {
    if (item.name != "." && item.name != "..")
      out.listing[std::string(item.name)] = {item.ino, item.type};
    return true;
  });
  if (filled && opened->cache_readdir) d_.kernel.took_listing(op.ino, out.listing);
  return filled ? out : failed(filled);
}

// What the kernel keeps of an answer, and what it drops after a change of its own.
void Client::learn(const Op& op, const Outcome& out) {
  SimKernelCache& k = d_.kernel;
  auto changed_dir = [&](Ino dir) {
    k.forget_attr(dir);
    k.forget_listing(dir);
  };
  switch (op.kind) {
    case OpKind::kLookup:
      if (!out.error) k.took_entry(op.ino, op.name, entry_, asked_);
      return;
    case OpKind::kGetattr:
    case OpKind::kSetattr:
      if (op.set.size) k.forget_pages(op.ino);
      if (!out.error)
        k.took_attr(*out.attr, attr_timeout_, op.kind == OpKind::kGetattr ? asked_ : k.kAlways);
      return;
    case OpKind::kMknod:
    case OpKind::kMkdir:
    case OpKind::kSymlink:
    case OpKind::kCreate:
      changed_dir(op.ino);
      if (!out.error)
        k.took_entry(op.ino, op.name, entry_);
      else
        k.forget_name(op.ino, op.name);
      if (!out.error && op.kind == OpKind::kCreate && !open_reply_.keep_cache)
        k.forget_pages(out.ino);
      return;
    case OpKind::kLink:
      changed_dir(op.ino2);
      k.forget_attr(op.ino);
      if (!out.error)
        k.took_entry(op.ino2, op.name2, entry_);
      else
        k.forget_name(op.ino2, op.name2);
      return;
    case OpKind::kUnlink:
    case OpKind::kRmdir:
      changed_dir(op.ino);
      for (Ino ino : std::exchange(victims_, {})) k.forget_attr(ino);
      k.forget_name(op.ino, op.name);
      return;
    case OpKind::kRename:
      changed_dir(op.ino);
      changed_dir(op.ino2);
      for (Ino ino : std::exchange(victims_, {})) k.forget_attr(ino);
      k.forget_name(op.ino, op.name);
      k.forget_name(op.ino2, op.name2);
      return;
    case OpKind::kOpen:
      if (!out.error && (!open_reply_.keep_cache || (op.flags & O_TRUNC))) k.forget_pages(op.ino);
      if (op.flags & O_TRUNC) k.forget_attr(op.ino);
      if (!out.error && (op.flags & O_TRUNC)) k.cut(op.ino);
      return;
    case OpKind::kRead:
      if (!out.error && !is_direct(op.ino))
        k.took_pages(op.ino, op.offset, out.bytes, out.bytes.size() < op.size);
      return;
    case OpKind::kWrite: {
      k.forget_attr(op.ino);
      if (out.error) return k.forget_pages(op.ino);
      k.grew(op.ino, (op.append ? end_ : op.offset) + out.number);
      if (is_direct(op.ino)) return;  // what the kernel drops by itself fs does not rely on
      if (op.append) return k.forget_pages(op.ino);
      // They were there before the answer, and what was dropped since does not come back.
      if (k.drops(op.ino) != drops_) return k.forget_pages(op.ino);
      std::string bytes(out.number, '\0');
      for (std::uint64_t i = 0; i < out.number; i++) bytes[i] = data_byte(op.number, op.offset + i);
      return k.wrote_pages(op.ino, op.offset, bytes);
    }
    case OpKind::kFallocate:
      if (!out.error && may_resize(k, op)) k.grew(op.ino, op.offset + op.size);
      k.forget_attr(op.ino);
      return k.forget_pages(op.ino);
    case OpKind::kSetxattr:
    case OpKind::kRemovexattr:
      return k.forget_attr(op.ino);
    default:
      return;
  }
}

std::optional<bool> Client::syncfs() {
  Op op;
  op.kind = OpKind::kSyncfs;
  const auto out = run(op);
  if (!out) return std::nullopt;
  return !out->error;
}

}  // namespace etcfs::sim
