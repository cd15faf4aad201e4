#include "ctl/output.h"

#include <spdlog/fmt/fmt.h>

#include <ctime>
#include <nlohmann/json.hpp>

#include "base/assert.h"
#include "base/text.h"
#include "check/finding.h"

namespace etcfs::ctl {
namespace {

bool valid_utf8(std::string_view s) {
  while (const std::size_t length = utf8_length(s)) s.remove_prefix(length);
  return s.empty();
}

std::string as_utf8(std::string_view text) {
  return valid_utf8(text) ? std::string(text) : check::printable(text);
}

using Value = nlohmann::ordered_json;

}  // namespace

class Json::Builder {
 public:
  Value& add(std::string_view key, Value value) {
    if (open_.empty()) return root_ = std::move(value);
    Value& parent = *open_.back();
    if (parent.is_array()) return parent.emplace_back(std::move(value));
    return parent[as_utf8(key)] = std::move(value);
  }
  void open(std::string_view key, Value container) {
    open_.push_back(&add(key, std::move(container)));
  }
  // Returns the document once its outermost level is closed.
  std::string close() {
    ETCFS_ASSERT(!open_.empty());
    open_.pop_back();
    return open_.empty() ? root_.dump(2) + '\n' : std::string();
  }

 private:
  Value root_;
  std::vector<Value*> open_;  // stay valid, because only the innermost container grows
};

Json::Json() : builder_(std::make_unique<Builder>()) {}
Json::Json(Json&&) noexcept = default;
Json::~Json() = default;

Json& Json::begin_object(std::string_view key) {
  builder_->open(key, Value::object());
  return *this;
}
Json& Json::begin_array(std::string_view key) {
  builder_->open(key, Value::array());
  return *this;
}
Json& Json::end() {
  out_ = builder_->close();
  return *this;
}
Json& Json::field(std::string_view key, std::string_view value) {
  builder_->add(key, as_utf8(value));
  return *this;
}
Json& Json::field(std::string_view key, std::uint64_t value) {
  builder_->add(key, value);
  return *this;
}
Json& Json::field(std::string_view key, bool value) {
  builder_->add(key, value);
  return *this;
}
Json& Json::null_field(std::string_view key) {
  builder_->add(key, nullptr);
  return *this;
}
Json& Json::item(std::string_view value) { return field({}, value); }

void Table::row(std::vector<std::string> cells) {
  for (std::string& cell : cells) cell = escape_controls(cell);
  rows_.push_back(std::move(cells));
}

std::string Table::text() const {
  std::vector<std::size_t> widths;
  for (const auto& row : rows_)
    for (std::size_t i = 0; i < row.size(); ++i) {
      if (i >= widths.size()) widths.resize(i + 1);
      widths[i] = std::max(widths[i], row[i].size());
    }
  std::string out;
  for (const auto& row : rows_) {
    std::string line;
    for (std::size_t i = 0; i < row.size(); ++i) {
      line += row[i];
      if (i + 1 < row.size()) line.append(widths[i] - row[i].size() + 2, ' ');
    }
    line.erase(line.find_last_not_of(' ') + 1);
    out += line + '\n';
  }
  return out;
}

}  // namespace etcfs::ctl
