#include "cluster/lock_modes.h"

#include <algorithm>

namespace etcfs::cluster {

// Merges neighbours of one mode.
FileModes::FileModes(Parts parts) {
  Parts merged;
  for (const FileRange& r : parts) {
    if (!merged.empty() && merged.back().mode == r.mode)
      merged.back().last = r.last;
    else
      merged.push_back(r);
  }
  if (merged.size() == 1)
    uniform_ = merged.front().mode;
  else
    parts_ = std::make_shared<const Parts>(std::move(merged));
}

FileModes FileModes::range(std::uint32_t first, std::uint32_t last, LockMode mode) {
  return of({{first, last, mode}});
}

FileModes FileModes::of(const std::vector<FileRange>& ranges) {
  Parts parts;
  std::uint64_t next = 0;
  for (const FileRange& r : ranges) {
    if (r.first > next)
      parts.push_back({static_cast<std::uint32_t>(next), r.first - 1, LockMode::kNone});
    parts.push_back(r);
    next = std::uint64_t{r.last} + 1;
  }
  if (next <= kMaxIndex)
    parts.push_back({static_cast<std::uint32_t>(next), kMaxIndex, LockMode::kNone});
  return FileModes(std::move(parts));
}

LockMode FileModes::at(std::uint32_t index) const {
  if (!parts_) return uniform_;
  const auto it = std::lower_bound(parts_->begin(), parts_->end(), index,
                                   [](const FileRange& r, std::uint32_t i) { return r.last < i; });
  return it == parts_->end() ? LockMode::kNone : it->mode;
}

LockMode FileModes::strongest() const {
  if (!parts_) return uniform_;
  LockMode out = LockMode::kNone;
  for (const FileRange& r : *parts_) out = stronger(out, r.mode);
  return out;
}

std::vector<FileRange> FileModes::ranges() const {
  std::vector<FileRange> out;
  if (!parts_) {
    if (uniform_ != LockMode::kNone) out.push_back({0, kMaxIndex, uniform_});
    return out;
  }
  for (const FileRange& r : *parts_)
    if (r.mode != LockMode::kNone) out.push_back(r);
  return out;
}

namespace {

// Walks over two partitions of the indices at once; `f` gets each common range.
template <class F>
void walk(const std::vector<FileRange>& a, const std::vector<FileRange>& b, F&& f) {
  std::size_t i = 0, j = 0;
  std::uint32_t first = 0;
  while (i < a.size() && j < b.size()) {
    const std::uint32_t last = std::min(a[i].last, b[j].last);
    f(first, last, a[i].mode, b[j].mode);
    if (a[i].last == last) ++i;
    if (b[j].last == last) ++j;
    first = last + 1;
  }
}

}  // namespace

FileModes FileModes::combine(const FileModes& a, const FileModes& b,
                             const std::function<LockMode(LockMode, LockMode)>& f) {
  if (!a.parts_ && !b.parts_) return f(a.uniform_, b.uniform_);
  const Parts whole_a{{0, kMaxIndex, a.uniform_}}, whole_b{{0, kMaxIndex, b.uniform_}};
  Parts out;
  walk(a.parts_ ? *a.parts_ : whole_a, b.parts_ ? *b.parts_ : whole_b,
       [&](std::uint32_t first, std::uint32_t last, LockMode x, LockMode y) {
         out.push_back({first, last, f(x, y)});
       });
  return FileModes(std::move(out));
}

bool FileModes::every(const FileModes& a, const FileModes& b,
                      const std::function<bool(LockMode, LockMode)>& f) {
  if (!a.parts_ && !b.parts_) return f(a.uniform_, b.uniform_);
  const Parts whole_a{{0, kMaxIndex, a.uniform_}}, whole_b{{0, kMaxIndex, b.uniform_}};
  bool all = true;
  walk(a.parts_ ? *a.parts_ : whole_a, b.parts_ ? *b.parts_ : whole_b,
       [&](std::uint32_t, std::uint32_t, LockMode x, LockMode y) { all = all && f(x, y); });
  return all;
}

bool LockModes::covers(const LockModes& asked) const {
  return meta::covers(names, asked.names) &&
         FileModes::every(files, asked.files,
                          [](LockMode held, LockMode want) { return meta::covers(held, want); });
}

LockMode yield_to(LockMode held, LockMode other) {
  if (other == LockMode::kExclusive) return LockMode::kNone;
  return other == LockMode::kShared ? weaker(held, LockMode::kShared) : held;
}
FileModes yield_to(const FileModes& held, const FileModes& other) {
  return FileModes::combine(held, other, [](LockMode a, LockMode b) { return yield_to(a, b); });
}

FileModes merge(const FileModes& a, const FileModes& b) {
  return FileModes::combine(a, b, stronger);
}
FileModes intersect(const FileModes& a, const FileModes& b) {
  return FileModes::combine(a, b, weaker);
}
LockModes merge(const LockModes& a, const LockModes& b) {
  return {stronger(a.names, b.names), merge(a.files, b.files)};
}
LockModes intersect(const LockModes& a, const LockModes& b) {
  return {weaker(a.names, b.names), intersect(a.files, b.files)};
}

LockModes missing(const LockModes& held, const LockModes& asked) {
  const auto part = [](LockMode h, LockMode a) { return meta::covers(h, a) ? LockMode::kNone : a; };
  return {part(held.names, asked.names), FileModes::combine(held.files, asked.files, part)};
}

bool conflict(const FileModes& a, const FileModes& b) {
  return !FileModes::every(a, b, [](LockMode x, LockMode y) { return meta::compatible(x, y); });
}
bool conflict(const LockModes& a, const LockModes& b) {
  return !meta::compatible(a.names, b.names) || conflict(a.files, b.files);
}

bool owns(const LockModes& held, const LockModes& asked) {
  const auto part = [](LockMode h, LockMode a) {
    return a == LockMode::kNone || h == LockMode::kExclusive;
  };
  return part(held.names, asked.names) && FileModes::every(held.files, asked.files, part);
}

}  // namespace etcfs::cluster
