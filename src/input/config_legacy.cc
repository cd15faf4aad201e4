#include <algorithm>

#include "base/text.h"
#include "input/config_syntax.h"

namespace etcfs::input {
namespace {

class LineReader {
 public:
  explicit LineReader(std::string_view text) : rest_(text) {}
  bool at_end() const { return rest_.empty(); }
  std::size_t number() const { return number_; }
  std::string_view next() {
    const std::string_view line = rest_.substr(0, rest_.find('\n'));
    rest_.remove_prefix(std::min(rest_.size(), line.size() + 1));
    ++number_;
    return trimmed(line);
  }

 private:
  std::string_view rest_;
  std::size_t number_ = 0;
};

bool enclosed(std::string_view text, char open, char close) {
  return text.size() > 1 && text.front() == open && text.back() == close;
}
std::string_view inside(std::string_view text) { return text.substr(1, text.size() - 2); }

std::string unquoted(std::string_view text) {
  return std::string(enclosed(text, '"', '"') || enclosed(text, '\'', '\'') ? inside(text) : text);
}

std::string_view without_comment(std::string_view text) {
  return trimmed(text.substr(0, text.find('#')));
}

// Removes one item and the character after it from the front of `text`.
std::string take_item(std::string_view& text, std::string_view separators) {
  const char quote = text.front();
  std::string item;
  std::size_t used = 0;
  if (quote == '"' || quote == '\'' || quote == '`') {
    for (used = 1; used < text.size() && text[used] != quote; ++used) {
      if (text[used] == '\\' && text.substr(used + 1).starts_with(quote)) ++used;
      item += text[used];
    }
    ++used;
  } else {
    item = text.substr(0, text.find_first_of(separators));
    used = item.size();
  }
  text = trimmed(text.substr(std::min(text.size(), used + 1)));
  return unquoted(item);
}

std::vector<std::string> split_items(std::string_view text, std::string_view separators) {
  std::vector<std::string> items;
  for (text = trimmed(text); !text.empty();) items.push_back(take_item(text, separators));
  return items;
}

std::vector<std::string> read_values(std::string_view text, LineReader& lines) {
  if (text.size() > 1 && text.front() == '[') {
    std::string array(text);
    while (!array.ends_with(']') && !lines.at_end()) array += lines.next();
    return split_items(inside(array), ",");
  }
  if (text.find(',') != std::string_view::npos) return split_items(text, ",");
  if (text.find(' ') != std::string_view::npos) return split_items(text, " \t\v\f\r");
  return {unquoted(text)};
}

}  // namespace

std::vector<ConfigEntry> parse_legacy_config(std::string_view text) {
  std::vector<ConfigEntry> entries;
  for (LineReader lines(text); !lines.at_end();) {
    std::string_view line = lines.next();
    if (line.size() < 3 || line.front() == '#' || line.front() == ';') continue;
    ConfigEntry entry{.line = lines.number(), .is_table = enclosed(line, '[', ']')};
    if (entry.is_table) {
      while (enclosed(line, '[', ']')) line = inside(line);
      if (lower_case(line) == "default") continue;
      entry.key = line;
    } else if (const std::size_t equals = line.find('='); equals != std::string_view::npos) {
      entry.key = unquoted(trimmed(line.substr(0, equals)));
      entry.values = read_values(without_comment(line.substr(equals + 1)), lines);
    } else {
      entry.key = unquoted(without_comment(line));
      entry.values = {"true"};
    }
    // A key on consecutive lines makes one list.
    if (!entry.is_table && !entries.empty() && entries.back().key == entry.key) {
      auto& values = entries.back().values;
      values.insert(values.end(), entry.values.begin(), entry.values.end());
    } else {
      entries.push_back(std::move(entry));
    }
  }
  return entries;
}

}  // namespace etcfs::input
