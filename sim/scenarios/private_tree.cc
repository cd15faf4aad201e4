#include "sim/scenarios/private_tree.h"

#include <algorithm>

namespace etcfs::sim {
namespace {

constexpr std::size_t kMaxPrivateFiles = 12, kMaxPrivateDirectories = 5;

template <class Container>
auto any_of(Container& items) {
  return std::next(items.begin(), static_cast<std::ptrdiff_t>(random_below(items.size())));
}

}  // namespace

PrivateTree::PrivateTree(Cluster& cluster, Mount& node, std::string top)
    : cluster_(cluster), node_(node), directories_{std::move(top)} {}

std::string PrivateTree::new_path() {
  return *any_of(directories_) + "/n" + std::to_string(++names_);
}

void PrivateTree::step() {
  const std::uint64_t choice = random_below(10);
  if (files_.empty() || (choice < 2 && files_.size() < kMaxPrivateFiles)) {
    const std::string path = new_path();
    cluster_.require(node_.create(path), "create " + path);
    change_data(path, *(files_[path] = std::make_shared<std::string>()));
  } else if (choice < 6) {
    const auto file = any_of(files_);
    change_data(file->first, *file->second);
  } else if (choice < 9) {
    change_name(std::string(any_of(files_)->first));
  } else {
    change_directory();
  }
}

void PrivateTree::change_data(const std::string& path, std::string& content) {
  const File file = node_.open(path, O_RDWR);
  const auto kind = random_below(2) ? fs::LockRequest::Kind::kFlock : fs::LockRequest::Kind::kPosix;
  if (random_below(3) == 0)
    cluster_.require(
        node_.lock(file, {.kind = kind, .type = fs::LockRequest::Type::kWrite, .owner = 7}),
        "lock");
  for (std::uint64_t n = 1 + random_below(3); n > 0; n--) {
    const std::uint64_t at = random_below(30'000), length = 1 + random_below(12'000);
    const std::uint64_t choice = random_below(8);
    if (choice == 0) {
      cluster_.require(node_.truncate(file, at), "truncate " + path);
      content.resize(at);
    } else if (choice == 1) {
      const int mode =
          random_below(2) ? FALLOC_FL_ZERO_RANGE : FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE;
      cluster_.require(node_.fallocate(file, mode, at, length), "fallocate " + path);
      if (mode == FALLOC_FL_ZERO_RANGE) content.resize(std::max(content.size(), at + length));
      for (std::uint64_t i = at; i < std::min(at + length, content.size()); i++) content[i] = 0;
    } else {
      const std::string data(length, static_cast<char>('a' + random_below(26)));
      cluster_.require(node_.write(file, at, data), "write " + path);
      content.resize(std::max(content.size(), at + length));
      content.replace(at, length, data);
    }
    rt::sleep_for(Nanos(random_below(60'000'000)));
  }
  if (random_below(30) == 0) cluster_.require(node_.fsync(file), "fsync " + path);
  if (node_.holds_lost_lock(file)) cluster_.fail("lost a lock that nobody wanted: " + path);
  cluster_.require(node_.try_close(file, 7), "close " + path);
}

void PrivateTree::change_name(const std::string& path) {
  const std::string other = any_of(files_)->first;
  const std::uint64_t choice = random_below(5);
  if (choice == 0) {
    cluster_.require(node_.unlink(path), "unlink " + path);
    files_.erase(path);
  } else if (choice == 1 && files_.size() < kMaxPrivateFiles) {
    const std::string to = new_path();
    cluster_.require(node_.link(path, to), "link " + path);
    files_[to] = files_[path];
  } else if (choice == 2) {
    cluster_.require(node_.rename(path, other, fs::RenameMode::kExchange), "exchange " + path);
    std::swap(files_[path], files_[other]);
  } else {
    const std::string to = choice == 3 && files_[other] != files_[path] ? other : new_path();
    cluster_.require(node_.rename(path, to), "rename " + path);
    files_[to] = files_[path];
    files_.erase(path);
  }
}

void PrivateTree::change_directory() {
  const std::string from = *any_of(directories_), to = new_path();
  const auto is_below = [&](const std::string& path) { return path.starts_with(from + '/'); };
  const bool empty = std::ranges::none_of(directories_, is_below) &&
                     std::ranges::none_of(files_, [&](auto& file) { return is_below(file.first); });
  if (from != *directories_.begin() && empty) {
    cluster_.require(node_.rmdir(from), "rmdir " + from);
    directories_.erase(from);
  } else if (!is_below(to)) {
    cluster_.require(node_.rename(from, to), "rename " + from);
    const auto moved = [&](const std::string& path) {
      return path == from || is_below(path) ? to + path.substr(from.size()) : path;
    };
    for (const std::string& path : std::exchange(directories_, {}))
      directories_.insert(moved(path));
    for (const auto& [path, content] : std::exchange(files_, {})) files_[moved(path)] = content;
  } else if (directories_.size() < kMaxPrivateDirectories) {
    cluster_.require(node_.mkdir(to), "mkdir " + to);
    directories_.insert(to);
  }
}

void PrivateTree::verify(Mount& reader) {
  std::size_t names = 1;
  for (const std::string& directory : directories_) names += reader.list(directory).size();
  if (names != directories_.size() + files_.size())
    cluster_.fail(*directories_.begin() + " has other names than its model");
  for (const auto& [path, content] : files_) {
    if (reader.get(path) != *content) cluster_.fail(path + " differs from its model");
    if (reader.stat(path).nlink != content.use_count())
      cluster_.fail(path + " has a wrong link count");
  }
}

}  // namespace etcfs::sim
