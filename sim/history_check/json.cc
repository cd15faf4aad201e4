#include "sim/history_check/json.h"

#include <algorithm>
#include <nlohmann/json.hpp>

namespace etcfs::history_check {
namespace {

using Document = nlohmann::ordered_json;

// File names are bytes and JSON strings are Unicode, so byte N stands for code point N (Latin-1).
std::string to_utf8(std::string_view bytes) {
  std::string text;
  for (const unsigned char byte : bytes) {
    if (byte >= 0x80) text += static_cast<char>(0xc0 | byte >> 6);
    text += static_cast<char>(byte >= 0x80 ? byte & 0xbf : byte);
  }
  return text;
}

bool read(const Document& value, std::string& bytes) {
  if (!value.is_string()) return false;
  const auto& text = value.get_ref<const std::string&>();
  for (std::size_t i = 0; i < text.size(); ++i) {
    const auto first = static_cast<unsigned char>(text[i]);
    if (first > 0xc3) return false;
    bytes += static_cast<char>(first < 0x80 ? first : first << 6 | (text[++i] & 0x3f));
  }
  return true;
}

bool read(const Document& value, std::int64_t& number) {
  if (!value.is_number_integer() && !value.is_boolean()) return false;
  number = value.is_boolean() ? value.get<bool>() : value.get<std::int64_t>();
  return number >= 0 || !value.is_number_unsigned();
}

template <class T>
bool read(const Document& array, std::vector<T>& items) {
  return std::all_of(array.begin(), array.end(),
                     [&](const Document& item) { return read(item, items.emplace_back()); });
}

bool read(const Document& value, Value& out) {
  if (value.is_string()) return read(value, out.emplace<std::string>());
  if (!value.is_array()) return read(value, out.emplace<std::int64_t>());
  if (!value.empty() && value[0].is_string()) return read(value, out.emplace<Strings>());
  return read(value, out.emplace<Integers>());
}

// Returns an error message or an empty string.
std::string read_members(std::string_view line, std::map<std::string, Value>& members) {
  std::size_t keys = 0;
  const auto count_keys = [&](int depth, Document::parse_event_t event, const Document&) {
    if (depth == 1 && event == Document::parse_event_t::key) ++keys;
    return true;
  };
  Document object;
  try {
    object = Document::parse(to_utf8(line), count_keys);
  } catch (const Document::exception& error) {
    return error.what();
  }
  if (!object.is_object()) return "an object is expected";
  if (keys != object.size()) return "a member occurs twice";
  for (const auto& member : object.items())
    if (!member.value().is_null() && !read(member.value(), members[member.key()]))
      return '"' + member.key() + "\" is not a 64-bit integer, a byte string or an array of either";
  return {};
}

Document encode(std::int64_t number) { return number; }
Document encode(const std::string& bytes) { return to_utf8(bytes); }
template <class T>
Document encode(const std::vector<T>& items) {
  Document array = Document::array();
  for (const T& item : items) array.push_back(encode(item));
  return array;
}

template <class T>
const T* find(const std::map<std::string, Value>& members, const std::string& name) {
  const auto it = members.find(name);
  return it == members.end() ? nullptr : std::get_if<T>(&it->second);
}

constexpr std::size_t kMaxListedItems = 12;

template <class T, class F>
std::string list(const std::vector<T>& items, F&& show) {
  std::string s = "[";
  for (std::size_t i = 0; i < items.size(); i++) {
    if (items.size() > kMaxListedItems && i == kMaxListedItems / 2) {
      s += " … ";
      i = items.size() - kMaxListedItems / 2;
    } else if (i > 0) {
      s += ' ';
    }
    s += show(items[i]);
  }
  return s + "]";
}

}  // namespace

std::optional<Json> Json::parse(std::string_view line, std::string* why) {
  Json json;
  const std::string error = read_members(line, json.members_);
  if (error.empty()) return json;
  if (why) *why = error;
  return std::nullopt;
}

std::string Members::line() const {
  Document object = Document::object();
  for (const auto& [name, value] : members_)
    object[name] = std::visit([](const auto& item) { return encode(item); }, value);
  return object.dump(-1, ' ', /*ensure_ascii=*/true) + '\n';
}

const std::int64_t* Json::find_integer(const std::string& name) const {
  return find<std::int64_t>(members_, name);
}
const std::string* Json::find_string(const std::string& name) const {
  return find<std::string>(members_, name);
}
const Integers* Json::find_integers(const std::string& name) const {
  return find<Integers>(members_, name);
}
const Strings* Json::find_strings(const std::string& name) const {
  static const Strings kEmpty;
  const Integers* integers = find_integers(name);
  return integers && integers->empty() ? &kEmpty : find<Strings>(members_, name);
}

std::string to_string(const Value& value) {
  if (auto* n = std::get_if<std::int64_t>(&value)) return std::to_string(*n);
  if (auto* s = std::get_if<std::string>(&value)) return *s;
  if (auto* a = std::get_if<Integers>(&value))
    return list(*a, [](std::int64_t n) { return std::to_string(n); });
  return list(std::get<Strings>(value), [](const std::string& s) { return s; });
}

}  // namespace etcfs::history_check
