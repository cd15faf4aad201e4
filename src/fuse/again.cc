// Requests that a dead process had done and not answered. They have had their effect once; what is
// answered is looked up as it is now, and nothing of it is to be cached.
#include <fcntl.h>
#include <sys/stat.h>
#include <sys/uio.h>

#include <cerrno>
#include <cstring>

#include "base/log.h"
#include "fuse/notifier.h"
#include "fuse/ops.h"
#include "fuse/reply.h"

namespace etcfs::fuse {
namespace {

struct Kernel {
  int fd;
  MemoryFile* memory;
};

void reply(const Kernel& to, std::uint64_t unique, std::span<const std::byte> payload,
           int error = 0) {
  if (to.memory) to.memory->commit();
  send_reply(to.fd, unique, error, payload);
}

template <class T>
void reply_pod(const Kernel& to, std::uint64_t unique, const T& pod) {
  reply(to, unique, std::as_bytes(std::span<const T, 1>(&pod, 1)));
}

// The kind of what was made, should it be gone again.
std::uint32_t mode_of(const fuse_in_header& header) {
  const void* arg = &header + 1;
  switch (header.opcode) {
    case FUSE_MKDIR:
      return S_IFDIR | (static_cast<const fuse_mkdir_in*>(arg)->mode & 07777);
    case FUSE_SYMLINK:
      return S_IFLNK | 0777;
    case FUSE_TMPFILE:
    case FUSE_CREATE:
      return S_IFREG | (static_cast<const fuse_create_in*>(arg)->mode & 07777);
    default:
      return static_cast<const fuse_mknod_in*>(arg)->mode;
  }
}

fuse_entry_out entry_again(fs::Filesystem& fs, const fuse_in_header& header, Ino ino) {
  fs::Entry entry{.ino = ino};
  if (const Result<fs::AttrReply> now = fs.getattr(ino)) {
    entry.attr = now->attr;
  } else {
    entry.attr.ino = ino;
    entry.attr.nlink = 1;
    entry.attr.mode = mode_of(header);
  }
  fs.add_reference(entry, to_ino(header.nodeid));
  return to_entry_out(entry);
}

// An open that had cut the file and got no further has no handle yet.
Result<fs::OpenReply> open_again(fs::Filesystem& fs, const fs::Effect& effect,
                                 std::uint32_t flags) {
  if (effect.handle != 0) return fs.open_reply(effect.handle);
  fs::Caller caller;
  caller.request = effect.request;
  return fs.open(caller, effect.ino,
                 static_cast<int>(flags & ~static_cast<std::uint32_t>(O_TRUNC)));
}

}  // namespace

// What cannot be looked up any more is an error, and not to be done again.
static void answer_done(fs::Filesystem& fs, const Kernel& to, const fuse_in_header& header,
                        const fs::Effect& effect) {
  const void* arg = &header + 1;
  const auto fail = [&](Reason reason) { reply(to, header.unique, {}, errno_of(reason)); };
  // It was lost with an epoch that is over.
  if (effect.ino == Ino{}) {
    const bool opens =
        header.opcode == FUSE_CREATE || header.opcode == FUSE_TMPFILE || header.opcode == FUSE_OPEN;
    if (opens && effect.handle != 0) fs.close_unanswered(effect.handle);
    return fail(Reason::kFenced);
  }
  switch (header.opcode) {
    case FUSE_MKNOD:
    case FUSE_MKDIR:
    case FUSE_SYMLINK:
    case FUSE_LINK:
      reply_pod(to, header.unique, entry_again(fs, header, effect.ino));
      break;
    case FUSE_TMPFILE:
    case FUSE_CREATE: {
      const auto open = open_again(fs, effect, static_cast<const fuse_create_in*>(arg)->flags);
      if (!open) return fail(open.error());
      struct {
        fuse_entry_out entry;
        fuse_open_out open;
      } out{entry_again(fs, header, effect.ino), to_open_out(*open)};
      reply_pod(to, header.unique, out);
      break;
    }
    case FUSE_OPEN: {
      const auto open = open_again(fs, effect, static_cast<const fuse_open_in*>(arg)->flags);
      if (!open) return fail(open.error());
      reply_pod(to, header.unique, to_open_out(*open));
      break;
    }
    case FUSE_WRITE: {
      const auto& in = *static_cast<const fuse_write_in*>(arg);
      const fs::WriteFlags flags = to_write_flags(in);
      fs.note_replayed_write(effect.ino);
      if ((flags.sync || flags.dsync) && !fs.fsync(effect.ino, in.fh, !flags.sync))
        return fail(Reason::kIo);
      fuse_write_out out{};
      out.size = static_cast<std::uint32_t>(effect.value);
      reply_pod(to, header.unique, out);
      break;
    }
    case FUSE_FALLOCATE:  // the descriptor may be synchronous
      if (!fs.fsync(effect.ino, static_cast<const fuse_fallocate_in*>(arg)->fh, false))
        return fail(Reason::kIo);
      reply(to, header.unique, {});
      break;
    case FUSE_COPY_FILE_RANGE: {
      fuse_write_out out{};
      out.size = static_cast<std::uint32_t>(effect.value);
      reply_pod(to, header.unique, out);
      break;
    }
    case FUSE_SETATTR: {
      const Result<fs::AttrReply> now = fs.getattr(effect.ino);
      if (!now) return fail(now.error());
      reply_pod(to, header.unique, to_attr_out({.attr = now->attr}));
      break;
    }
    case FUSE_IOCTL:
      reply_pod(to, header.unique, fuse_ioctl_out{});
      break;
    default:  // removals, renames, extended attributes: success says it all
      reply(to, header.unique, std::span<const std::byte>{});
      break;
  }
}

bool answer_again(fs::Filesystem& fs, MemoryFile* memory, int fd, const fuse_in_header& header) {
  const std::uint64_t request = header.unique & ~kResent;
  const fs::Effect* found = fs.effect_of(request);
  if (!found) return false;
  const fs::Effect effect = *found;
  fs.asked_again(request);
  ETCFS_LOG_INFO("replying to a request that the previous serving process had completed",
                 log::field("opcode", header.opcode), log::field("ino", effect.ino.v));
  fs.commit_if_forced();
  answer_done(fs, {fd, memory}, header, effect);
  fs.answered(request);
  return true;
}

}  // namespace etcfs::fuse
