// What a restore has changed or left out. Members with the same warning share one line.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

namespace etcfs::ctl::dump {

class Warnings {
 public:
  void about_member(std::string_view path, std::string text);
  void about_archive(std::string text) { about_archive_.push_back(std::move(text)); }

  std::vector<std::string> lines() const;

 private:
  struct Group {
    std::string text, first_member;
    std::uint64_t others = 0;
  };
  std::vector<Group> groups_;
  std::uint64_t unlisted_ = 0;
  std::vector<std::string> about_archive_;
};

}  // namespace etcfs::ctl::dump
