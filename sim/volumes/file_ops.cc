#include "sim/volumes/file_ops.h"

#include <fcntl.h>
#include <sys/stat.h>

#include "fs/filesystem.h"
#include "volume/manifest.h"

namespace etcfs::sim {
namespace {

using Kind = FileChange::Kind;

Result<void> write_all(fs::Filesystem& fs, const fs::Created& file, std::uint64_t offset,
                       std::string_view data, fs::WriteFlags flags = {}) {
  while (!data.empty()) {
    ETCFS_TRY(const std::size_t written, fs.write({}, file.entry.ino, file.open.handle, offset,
                                                  std::as_bytes(std::span(data)), flags));
    data.remove_prefix(written);
    offset += written;
  }
  return {};
}

Result<void> change_open_file(fs::Filesystem& fs, const fs::Created& file, const FileChange& change,
                              std::uint64_t tag) {
  const Ino ino = file.entry.ino;
  const std::uint64_t offset = change.first * kSectorBytes;
  if (change.kind == Kind::kWrite) {
    ETCFS_CHECK(write_all(fs, file, offset, FileHistory::bytes(tag, change.sectors),
                          {.writeback = change.mapped}));
  } else if (change.kind == Kind::kTruncate) {
    ETCFS_CHECK(fs.setattr({}, ino, {.size = offset}));
  } else {
    const int mode = change.kind == Kind::kZero    ? FALLOC_FL_ZERO_RANGE
                     : change.kind == Kind::kPunch ? FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE
                                                   : 0;
    ETCFS_CHECK(
        fs.fallocate({}, ino, file.open.handle, mode, offset, change.sectors * kSectorBytes));
  }
  return change.sync ? fs.fsync(ino, file.open.handle, false) : Result<void>();
}

// A fault may leave either name behind.
Result<void> annotate(fs::Filesystem& fs, Ino directory, Ino ino, const FileChange& change) {
  const std::string link = fmt::format("link{}", ino.v);
  const std::string renamed = link + std::string(change.first, '-');
  ETCFS_CHECK(fs.setxattr({}, ino, "user.note", std::string(8 * change.sectors, 'x'), {}));
  if (const auto made = fs.link({}, ino, directory, link); !made && made.error() != Reason::kExists)
    return made.error();
  ETCFS_CHECK(fs.rename({}, directory, link, directory, renamed, fs::RenameMode::kReplace, false));
  return fs.unlink({}, directory, renamed);
}

Result<void> read_file(fs::Filesystem& fs, Ino directory, std::size_t file,
                       const FileVisitor& visit) {
  ETCFS_TRY(const Ino ino, resolve(fs, directory, kFileNames[file]));
  ETCFS_TRY(const fs::OpenReply open, fs.open({}, ino, O_RDONLY));
  const auto reply = fs.read(ino, open.handle, 0, kMiB, false);
  if (reply) {
    std::string data;
    for (const auto piece : reply->pieces)
      data.append(reinterpret_cast<const char*>(piece.data()), piece.size());
    visit(file, data);
  }
  ETCFS_CHECK(fs.release(ino, open.handle, 0));
  return reply ? Result<void>() : reply.error();
}

// The directories are families 1 and 2. The data file has the files' blocks in order.
Result<std::string> manifest_of(const Contents& contents) {
  const Ino root{Family{1}, 0}, subdirectory{Family{2}, 0};
  std::map<std::string, std::string> entries;
  std::map<Ino, meta::Inode> inodes;
  inodes[root] = {.mode = S_IFDIR | 0755, .nlink = 3, .birth_family = root.family()};
  inodes[subdirectory] = {
      .mode = S_IFDIR | 0755, .nlink = 2, .parent = root, .birth_family = subdirectory.family()};
  for (auto& [ino, directory] : inodes) {
    directory.birth_bound = 1;
    directory.next_cookie = meta::kFirstCookie;
  }
  const auto link = [&](Ino directory, std::string_view name, Ino ino) {
    entries[volume::manifest_keys().dirent(directory, name)] =
        meta::encode(meta::Dirent{ino, inodes[ino].mode >> 12, inodes[directory].next_cookie++});
  };
  link(root, "d", subdirectory);
  std::uint64_t block = 0;
  for (std::size_t file = 0; file < contents.size(); file++) {
    const Ino directory = kFileNames[file].starts_with("d/") ? subdirectory : root;
    const Ino ino{directory.family(), inodes[directory].birth_bound++};
    const std::uint64_t blocks = blocks_of(contents[file].size());
    inodes[ino] = {.mode = S_IFREG | 0644,
                   .nlink = 1,
                   .size = contents[file].size(),
                   .extents = {{.device_block = block, .blocks = blocks}}};
    block += blocks;
    link(directory, kFileNames[file].substr(directory == root ? 0 : 2), ino);
  }
  std::string bytes;
  volume::ManifestWriter writer([&](std::string_view more) {
    bytes += more;
    return Result<void>();
  });
  for (const auto& [key, value] : entries) ETCFS_CHECK(writer.add(key, value));
  for (const auto& [ino, inode] : inodes) ETCFS_CHECK(writer.add_inode(ino, inode));
  ETCFS_CHECK(writer.finish());
  return bytes;
}

}  // namespace

Result<Ino> resolve(fs::Filesystem& fs, Ino directory, std::string_view path) {
  while (!path.empty()) {
    const std::string_view name = path.substr(0, path.find('/'));
    ETCFS_TRY(const fs::Entry entry, fs.lookup({}, directory, name));
    if (entry.ino == Ino{}) return Reason::kNotFound;
    directory = entry.ino;
    path.remove_prefix(std::min(path.size(), name.size() + 1));
  }
  return directory;
}

Result<void> apply_change(fs::Filesystem& fs, Ino directory, std::string_view path,
                          const FileChange& change, std::uint64_t tag) {
  if (path.starts_with("d/")) {
    if (const auto made = fs.mkdir({}, directory, "d", 0755);
        !made && made.error() != Reason::kExists)
      return made.error();
    ETCFS_TRY(directory, resolve(fs, directory, "d"));
    path.remove_prefix(2);
  }
  ETCFS_TRY(const fs::Created file, fs.create({}, directory, path, 0644, O_RDWR));
  const auto apply = [&]() -> Result<void> {
    if (change.uid || change.gid)
      ETCFS_CHECK(fs.setattr({}, file.entry.ino, {.uid = change.uid, .gid = change.gid}));
    if (change.kind == Kind::kUnlink) return fs.unlink({}, directory, path);
    if (change.kind != Kind::kAnnotate) return change_open_file(fs, file, change, tag);
    return annotate(fs, directory, file.entry.ino, change);
  };
  const Result<void> changed = apply();
  ETCFS_CHECK(fs.release(file.entry.ino, file.open.handle, 0));
  return changed;
}

Result<void> read_files(fs::Filesystem& fs, Ino directory, const FileVisitor& visit) {
  for (std::size_t file = 0; file < kFileNames.size(); file++) {
    const Result<void> read = read_file(fs, directory, file, visit);
    if (!read && read.error() != Reason::kNotFound) return read;
    if (!read) visit(file, "");
  }
  return {};
}

Result<Ino> RestoreFiles::add(fs::Filesystem& fs, std::string_view bytes) {
  ETCFS_TRY(const fs::Created file, fs.tmpfile({}, kRootIno, 0600, O_RDWR));
  open_.emplace_back(file.entry.ino, file.open.handle);
  ETCFS_CHECK(write_all(fs, file, 0, bytes));
  ETCFS_CHECK(fs.fsync(file.entry.ino, file.open.handle, false));
  return file.entry.ino;
}

Result<void> RestoreFiles::write(fs::Filesystem& fs, const Contents& contents,
                                 meta::ControlRequest& request) {
  std::string data;
  for (const std::string& file : contents) {
    data += file;
    data.resize(blocks_of(data.size()) * kBlockBytes);
  }
  ETCFS_TRY(request.data_file, add(fs, data));
  ETCFS_TRY(const std::string manifest, manifest_of(contents));
  ETCFS_TRY(request.manifest_file, add(fs, manifest));
  return {};
}

Result<void> RestoreFiles::close(fs::Filesystem& fs) {
  for (const auto& [ino, handle] : std::exchange(open_, {}))
    ETCFS_CHECK(fs.release(ino, handle, 0));
  return {};
}

}  // namespace etcfs::sim
