// NameRanges: a set of half-open ranges of names, in the byte order of etcd's keys.
#pragma once

#include <algorithm>
#include <iterator>
#include <map>
#include <string>
#include <string_view>

namespace etcfs::fs {

class NameRanges {
 public:
  // Above every name, because none is so long.
  static const std::string& end_of_names() {
    static const std::string end(256, '\xff');
    return end;
  }

  bool all() const { return all_; }
  bool contains(std::string_view name) const { return all_ || gap_from(name) != name; }
  // The first name from `name` on that is in no range.
  std::string_view gap_from(std::string_view name) const {
    if (all_) return end_of_names();
    const auto above = ends_.upper_bound(name);
    if (above == ends_.begin()) return name;
    return std::max<std::string_view>(name, std::prev(above)->second);
  }

  void add_all() {
    all_ = true;
    ends_.clear();
  }
  void add(const std::string& from, std::string_view to) {
    if (all_) return;
    std::string end(gap_from(to));
    const auto above = ends_.erase(ends_.upper_bound(from), ends_.upper_bound(to));
    const bool continues = above != ends_.begin() && std::prev(above)->second >= from;
    (continues ? std::prev(above)->second : ends_[from]) = std::move(end);
    if (gap_from("") >= end_of_names()) add_all();
  }
  void remove_below(const std::string& name) {
    std::string end(gap_from(name));
    all_ = false;
    ends_.erase(ends_.begin(), ends_.upper_bound(name));
    if (end > name) ends_[name] = std::move(end);
  }

 private:
  bool all_ = false;
  std::map<std::string, std::string, std::less<>> ends_;  // by beginning; no two ranges touch
};

}  // namespace etcfs::fs
