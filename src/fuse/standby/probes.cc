#include "fuse/standby/probes.h"

#include <cerrno>
#include <type_traits>

#include "fs/permissions/acl.h"
#include "fuse/reply.h"

namespace etcfs::fuse {
namespace {

template <class T>
ProbeReply reply_with(const T& out) {
  return {0, std::string(reinterpret_cast<const char*>(&out), sizeof out)};
}

ProbeReply reply_with_acl(const fuse_in_header& request, const std::string& acl) {
  const std::uint32_t room = reinterpret_cast<const fuse_getxattr_in*>(&request + 1)->size;
  if (acl.empty()) return {ENODATA};
  if (room == 0)
    return reply_with(fuse_getxattr_out{.size = static_cast<std::uint32_t>(acl.size())});
  return room < acl.size() ? ProbeReply{ERANGE} : ProbeReply{0, acl};
}

// Calls visit(word, field) for each field. The order is part of the journal's layout.
template <class Summary, class Flag, class Visit>
void for_each_word(Summary& summary, Flag& has_acl, Visit visit) {
  const auto all = [&visit](auto&... fields) {
    static_assert(MemoryFile::kSummary + sizeof...(fields) == MemoryFile::kSummaryEnd);
    std::size_t word = MemoryFile::kSummary;
    (visit(word++, fields), ...);
  };
  auto& u = summary.usage;
  auto& r = summary.root;
  all(r.mode, r.uid, r.gid, r.nlink, r.atime.sec, r.atime.nsec, r.mtime.sec, r.mtime.nsec,
      r.ctime.sec, r.ctime.nsec, r.btime.sec, r.btime.nsec, has_acl, u.blocks, u.free_blocks,
      u.available_blocks, u.files, u.free_files);
}

}  // namespace

bool is_probe(const fuse_in_header& request) {
  if (request.opcode == FUSE_STATFS) return true;
  if (request.nodeid != FUSE_ROOT_ID) return false;
  if (request.opcode == FUSE_GETXATTR)
    return reinterpret_cast<const char*>(&request + 1) + sizeof(fuse_getxattr_in) == fs::kAccessAcl;
  return request.opcode == FUSE_GETATTR || request.opcode == kOpStatx ||
         request.opcode == FUSE_OPENDIR;
}

std::optional<ProbeReply> reply_to_probe(const fuse_in_header& request,
                                         const fs::MountSummary& summary) {
  if (!is_probe(request)) return std::nullopt;
  switch (request.opcode) {
    case FUSE_STATFS:
      return reply_with(fuse_statfs_out{to_statfs(summary.usage)});
    case FUSE_GETATTR:
      return reply_with(to_attr_out({summary.root}));
    case kOpStatx:
      return reply_with(to_statx_out({summary.root}));
    case FUSE_OPENDIR:
      return reply_with(fuse_open_out{});  // handle 0: see fsyncdir in ops_dir.cc
    default:
      if (!summary.root_acl) return std::nullopt;
      return reply_with_acl(request, *summary.root_acl);
  }
}

void store_summary(MemoryFile& journal, const fs::MountSummary& summary) {
  const bool has_acl = summary.root_acl != "";
  for_each_word(summary, has_acl, [&journal](std::size_t word, auto field) {
    journal.set(word, static_cast<std::uint64_t>(field));
  });
}

std::optional<fs::MountSummary> load_summary(const MemoryFile& journal) {
  fs::MountSummary summary{.root = {.ino = kRootIno, .size = kBlockBytes}};
  bool has_acl = false;
  for_each_word(summary, has_acl, [&journal](std::size_t word, auto& field) {
    field = static_cast<std::remove_reference_t<decltype(field)>>(journal.get(word));
  });
  if (summary.root.mode == 0) return std::nullopt;  // written by release 0.1
  if (!has_acl) summary.root_acl = "";
  return summary;
}

}  // namespace etcfs::fuse
