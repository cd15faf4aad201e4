#include "sim/fakes/sim_kernel_cache.h"

#include <algorithm>

namespace etcfs::sim {

SimKernelCache::SimKernelCache(rt::Runtime& runtime, SimKernelOptions options)
    : runtime_(runtime), options_(options) {}

void SimKernelCache::note(Call call) {
  calls_.push_back(std::move(call));
  if (calls_.size() > 10'000) calls_.erase(calls_.begin(), calls_.begin() + 5'000);
  if (hook_) {
    const Call copy = calls_.back();  // the hook may block while others call
    hook_(copy);
  }
}

void SimKernelCache::within_latency(const std::function<void()>& drop) {
  if (options_.latency_max == Nanos::zero()) return drop();
  const auto most = static_cast<std::uint64_t>(options_.latency_max.count());
  rt::sleep_for(Nanos(runtime_.random_below(most + 1) / 2));
  drop();
  rt::sleep_for(Nanos(runtime_.random_below(most + 1) / 2));
}

SimKernelCache::DirectoryLock::DirectoryLock(SimKernelCache& k, Ino one, Ino two) : k_(k) {
  for (Ino ino : {one, two})
    if (ino.is_directory() && ino != Ino{}) directories_.insert(ino);
  k_.unlocked_.wait([&] {
    return std::none_of(directories_.begin(), directories_.end(),
                        [&](Ino d) { return k_.locked_.contains(d); });
  });
  k_.locked_.insert(directories_.begin(), directories_.end());
}

SimKernelCache::DirectoryLock::~DirectoryLock() {
  for (Ino d : directories_) k_.locked_.erase(d);
  k_.unlocked_.notify_all();
}

SimKernelCache::PageLock::PageLock(SimKernelCache& k, Ino ino, std::uint64_t offset,
                                   std::uint64_t size)
    : k_(k), id_(++k.last_lock_) {
  const Pages asked{ino, offset / kBlockBytes, blocks_of(offset + size)};
  k_.reading_[id_] = asked;
  // The kernel would not ask again for those that it has; here it does, so they are locked, too.
  if (const auto pages = k_.pages_.find(ino); pages != k_.pages_.end())
    std::erase_if(pages->second,
                  [&](const auto& p) { return asked.first <= p.first && p.first < asked.end; });
}

SimKernelCache::PageLock::~PageLock() {
  k_.reading_.erase(id_);
  k_.unlocked_.notify_all();
}

void SimKernelCache::wait_for_pages(Ino ino, std::uint64_t offset, std::uint64_t size) {
  unlocked_.wait([&] {
    return std::none_of(reading_.begin(), reading_.end(), [&](const auto& r) {
      return r.second.ino == ino && r.second.first < blocks_of(offset + size) &&
             offset / kBlockBytes < r.second.end;
    });
  });
}

// The thread that asks needs a moment to go to sleep.
std::optional<fs::KernelCache::LookupStep> SimKernelCache::lookup_step(std::int32_t pid) const {
  if (runtime_.random_below(4) == 0) return std::nullopt;
  const auto it = renaming_.find(pid);
  return it == renaming_.end() ? LookupStep::kNone : it->second;
}

bool SimKernelCache::expire_names(Ino directory, std::vector<std::string> names, Time deadline) {
  note({Call::Type::kExpireNames, directory, names, 0, 0});
  if (options_.blocked_names > 0 && runtime_.random_below(10'000) < options_.blocked_names) {
    rt::sleep_until(deadline);
    return false;
  }
  if (!unlocked_.wait_until(deadline, [&] { return !locked_.contains(directory); })) return false;
  within_latency([&] {
    for (const std::string& name : names) names_.erase({directory, name});
  });
  return true;
}

void SimKernelCache::drop(Ino ino, std::uint64_t offset, std::uint64_t length) {
  sizes_[ino].learned = ++learned_;
  attrs_.erase(ino);
  listings_.erase(ino);
  drops_[ino]++;
  auto it = pages_.find(ino);
  if (it == pages_.end()) return;
  const std::uint64_t end = length == 0 ? UINT64_MAX : offset + length;
  std::erase_if(it->second, [&](const auto& page) {
    const std::uint64_t begin = page.first * kBlockBytes;
    return begin < end && begin + kBlockBytes > offset;
  });
}

void SimKernelCache::invalidate(Ino ino, std::uint64_t offset, std::uint64_t length) {
  note({Call::Type::kInvalidate, ino, {}, offset, length});
  within_latency([&] {
    clean_pages(ino, offset, length);
    drop(ino, offset, length);
  });
}

void SimKernelCache::invalidate_all(std::vector<Ino> inodes) {
  for (Ino ino : inodes) note({Call::Type::kInvalidate, ino, {}, 0, 0});
  for (Ino ino : inodes)
    within_latency([&] {
      clean_pages(ino, 0, 0);
      drop(ino, 0, 0);
    });
}

const std::string* SimKernelCache::find_page(Ino ino, std::uint64_t page) const {
  const auto file = pages_.find(ino);
  if (file == pages_.end()) return nullptr;
  const auto found = file->second.find(page);
  return found == file->second.end() ? nullptr : &found->second;
}

bool SimKernelCache::store(Ino ino, std::uint64_t page, const std::string& bytes) {
  unlocked_.wait([&] { return !under_writeback_.contains({ino, page}); });
  if (!find_page(ino, page)) return false;
  pages_[ino][page] = bytes;
  dirty_.emplace(ino, page);
  return true;
}

void SimKernelCache::clean_pages(Ino ino, std::uint64_t offset, std::uint64_t length) {
  const std::pair first(ino, offset / kBlockBytes);
  const std::pair end(ino, length == 0 ? UINT64_MAX : blocks_of(offset + length));
  for (;;) {
    unlocked_.wait(
        [&] { return under_writeback_.lower_bound(first) == under_writeback_.lower_bound(end); });
    const auto dirty = dirty_.lower_bound(first);
    if (dirty == dirty_.lower_bound(end)) return;
    if (truncating_.contains(ino)) {
      unlocked_.wait();
      continue;
    }
    const auto page = under_writeback_.insert(dirty_.extract(dirty)).position;
    send_page_(ino, page->second * kBlockBytes, std::string(*find_page(ino, page->second)));
    under_writeback_.erase(page);
    unlocked_.notify_all();
  }
}

void SimKernelCache::begin_truncate(Ino ino) {
  truncating_.insert(ino);
  unlocked_.wait([&] {
    const auto page = under_writeback_.lower_bound({ino, 0});
    return page == under_writeback_.end() || page->first != ino;
  });
}

void SimKernelCache::end_truncate(Ino ino) {
  truncating_.erase(truncating_.find(ino));
  unlocked_.notify_all();
}

void SimKernelCache::invalidate_attributes(Ino ino) {
  note({Call::Type::kInvalidateAttributes, ino, {}, 0, 0});
  sizes_[ino].learned = ++learned_;  // like the real notification, this does not block
  attrs_.erase(ino);
}

bool SimKernelCache::teach_size(Ino ino, std::uint64_t size, Time deadline) {
  note({Call::Type::kTeachSize, ino, {}, size, 0});
  if (!unlocked_.wait_until(deadline, [&] { return !truncating_.contains(ino); })) return false;
  while (answer_ && runtime_.now() < deadline) {
    const std::uint64_t asked = learned_;
    Result<fs::AttrReply> reply = Reason::kStale;
    within_latency([&] { reply = answer_(ino); });
    if (!reply) return false;
    took_attr(reply->attr, reply->attr_timeout, asked);
    if (this->size(ino) == reply->attr.size) return true;
    rt::sleep_for(std::chrono::microseconds(20));
  }
  return !answer_;
}

void SimKernelCache::prune(std::vector<Ino> inodes) {
  for (Ino ino : inodes) {
    note({Call::Type::kPrune, ino, {}, 0, 0});
    drop(ino, 0, 0);
    std::erase_if(names_, [&](const auto& n) { return n.second.ino == ino; });
  }
}

void SimKernelCache::took_entry(Ino parent, const std::string& name, const fs::Entry& entry,
                                std::uint64_t asked) {
  if (entry.entry_timeout > Nanos::zero()) {
    names_[{parent, name}] = {entry.ino, runtime_.now() + entry.entry_timeout};
  } else {
    names_.erase({parent, name});
  }
  if (entry.ino != Ino{}) took_attr(entry.attr, entry.attr_timeout, asked);
}

std::uint64_t SimKernelCache::size(Ino ino) const {
  const auto known = sizes_.find(ino);
  return known == sizes_.end() ? 0 : known->second.size;
}

void SimKernelCache::grew(Ino ino, std::uint64_t size) {
  sizes_[ino] = {std::max(this->size(ino), size), ++learned_};
}

void SimKernelCache::found_end(Ino ino, std::uint64_t size, std::uint64_t asked) {
  Size& known = sizes_[ino];
  if (known.learned <= asked && size < known.size && !resizing_.contains(ino))
    known = {size, ++learned_};
}

void SimKernelCache::took_attr(const fs::Attr& attr, Nanos timeout, std::uint64_t asked) {
  if (sizes_[attr.ino].learned > asked || (asked != kAlways && resizing_.contains(attr.ino)))
    return;
  sizes_[attr.ino] = {attr.size, ++learned_};
  if (timeout <= Nanos::zero() || changing_.contains(attr.ino)) {
    attrs_.erase(attr.ino);
    return;
  }
  attrs_[attr.ino] = {attr, runtime_.now() + timeout};
  // The kernel cuts its pages to the size that it learns.
  auto it = pages_.find(attr.ino);
  if (it == pages_.end() || (attr.mode & 0170000) != 0100000) return;
  auto& pages = it->second;
  pages.erase(pages.lower_bound(blocks_of(attr.size)), pages.end());
  if (attr.size % kBlockBytes == 0) return;
  auto last = pages.find(attr.size / kBlockBytes);
  if (last != pages.end() && last->second.size() > attr.size % kBlockBytes)
    last->second.resize(attr.size % kBlockBytes);
}

void SimKernelCache::took_pages(Ino ino, std::uint64_t offset, const std::string& bytes,
                                bool end_of_file) {
  if (changing_.contains(ino)) return;
  auto& pages = pages_[ino];
  for (std::uint64_t page = blocks_of(offset);; page++) {
    const std::uint64_t begin = page * kBlockBytes - offset;
    if (begin >= bytes.size()) break;
    const std::size_t n = std::min<std::size_t>(kBlockBytes, bytes.size() - begin);
    if (n < kBlockBytes && !end_of_file) break;
    pages[page] = bytes.substr(begin, n);
  }
}

void SimKernelCache::wrote_pages(Ino ino, std::uint64_t offset, const std::string& bytes) {
  auto& pages = pages_[ino];
  for (std::size_t done = 0; done < bytes.size();) {
    const std::uint64_t page = (offset + done) / kBlockBytes;
    const std::size_t at = (offset + done) % kBlockBytes;
    const std::size_t n = std::min<std::size_t>(kBlockBytes - at, bytes.size() - done);
    auto it = pages.find(page);
    if (n == kBlockBytes) {
      pages[page] = bytes.substr(done, n);
    } else if (it != pages.end()) {
      if (it->second.size() < at + n) it->second.resize(at + n, '\0');
      it->second.replace(at, n, bytes, done, n);
    }
    done += n;
  }
}

void SimKernelCache::took_listing(Ino ino, Listing listing) { listings_[ino] = std::move(listing); }

std::optional<Ino> SimKernelCache::find_name(Ino parent, const std::string& name) const {
  auto it = names_.find({parent, name});
  if (it == names_.end() || it->second.until <= runtime_.now()) return std::nullopt;
  return it->second.ino;
}

bool SimKernelCache::has_names(Ino parent) const {
  for (auto it = names_.lower_bound({parent, ""}); it != names_.end(); ++it) {
    if (it->first.first != parent) break;
    if (it->second.until > runtime_.now()) return true;
  }
  return false;
}

void SimKernelCache::forget_names(Ino parent) {
  std::erase_if(names_, [parent](const auto& name) { return name.first.first == parent; });
}

std::optional<fs::Attr> SimKernelCache::find_attr(Ino ino) const {
  auto it = attrs_.find(ino);
  if (it == attrs_.end() || it->second.until <= runtime_.now()) return std::nullopt;
  if (changing_.contains(ino)) return std::nullopt;
  return it->second.attr;
}

std::optional<std::string> SimKernelCache::find_bytes(Ino ino, std::uint64_t offset,
                                                      std::size_t size) const {
  const auto attr = find_attr(ino);
  const auto file = pages_.find(ino);
  if (!attr || file == pages_.end()) return std::nullopt;
  std::string bytes;
  const std::uint64_t end = std::min<std::uint64_t>(offset + size, attr->size);
  for (std::uint64_t at = offset; at < end;) {
    auto page = file->second.find(at / kBlockBytes);
    if (page == file->second.end()) return std::nullopt;
    const std::size_t begin = at % kBlockBytes;
    const std::size_t n = std::min<std::uint64_t>(kBlockBytes - begin, end - at);
    for (std::size_t i = begin; i < begin + n; i++)
      bytes += i < page->second.size() ? page->second[i] : '\0';
    at += n;
  }
  return bytes;
}

const SimKernelCache::Listing* SimKernelCache::find_listing(Ino ino) const {
  auto it = listings_.find(ino);
  return it == listings_.end() ? nullptr : &it->second;
}

void SimKernelCache::begin_change(Ino ino, bool resizes) {
  changing_[ino]++;
  if (resizes) resizing_[ino]++;
}

void SimKernelCache::end_change(Ino ino, bool resizes) {
  if (--changing_[ino] == 0) changing_.erase(ino);
  if (resizes && --resizing_[ino] == 0) resizing_.erase(ino);
}

void SimKernelCache::forget_name(Ino parent, const std::string& name) {
  names_.erase({parent, name});
}

std::uint64_t SimKernelCache::drops(Ino ino) const {
  const auto it = drops_.find(ino);
  return it == drops_.end() ? 0 : it->second;
}

bool SimKernelCache::has_pages(Ino ino) const {
  const auto it = pages_.find(ino);
  return it != pages_.end() && !it->second.empty();
}

}  // namespace etcfs::sim
