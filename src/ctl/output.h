// What the commands print: tables and sizes for people, JSON for programs.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "base/figures.h"
#include "base/units.h"

namespace etcfs::ctl {

// Writes one JSON document. Keys are ASCII; string values that are not UTF-8 are written as
// check::printable() has them.
class Json {
 public:
  Json();
  Json(Json&&) noexcept;
  ~Json();

  Json& begin_object(std::string_view key = {});
  Json& begin_array(std::string_view key = {});
  Json& end();  // of the innermost object or array
  Json& field(std::string_view key, std::string_view value);
  Json& field(std::string_view key, const char* value) {
    return field(key, std::string_view(value));
  }
  Json& field(std::string_view key, std::uint64_t value);
  Json& field(std::string_view key, bool value);
  Json& null_field(std::string_view key);
  Json& item(std::string_view value);
  const std::string& text() const { return out_; }  // all closed; ends with a newline

 private:
  class Builder;
  std::unique_ptr<Builder> builder_;
  std::string out_;
};

// Columns are as wide as their widest cell; the last is not padded.
class Table {
 public:
  explicit Table(std::vector<std::string> head) { rows_.push_back(std::move(head)); }
  void row(std::vector<std::string> cells);  // escapes control characters
  std::string text() const;

 private:
  std::vector<std::vector<std::string>> rows_;
};


}  // namespace etcfs::ctl
