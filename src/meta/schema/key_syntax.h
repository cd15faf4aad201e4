// Helpers for the files that spell and parse keys.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>

#include "base/assert.h"

namespace etcfs::meta::key_syntax {

inline constexpr std::size_t kFamilyDigits = 10, kEpochDigits = 16, kArenaDigits = 8;

inline void append_hex(std::string& out, std::uint64_t value, std::size_t digits) {
  ETCFS_ASSERT(digits == 16 || value >> (4 * digits) == 0);
  for (std::size_t i = digits; i-- > 0;) out += "0123456789abcdef"[value >> (4 * i) & 15];
}

// Takes a key apart from the left.
class Cursor {
 public:
  explicit Cursor(std::string_view rest) : rest_(rest) {}
  bool literal(std::string_view text) {
    if (rest_.substr(0, text.size()) != text) return ok_ = false;
    rest_.remove_prefix(text.size());
    return true;
  }
  std::uint64_t hex(std::size_t digits) {
    if (rest_.size() < digits) return ok_ = false;
    std::uint64_t value = 0;
    for (char c : rest_.substr(0, digits)) {
      if (c >= '0' && c <= '9')
        value = value << 4 | static_cast<std::uint64_t>(c - '0');
      else if (c >= 'a' && c <= 'f')
        value = value << 4 | static_cast<std::uint64_t>(c - 'a' + 10);
      else
        return ok_ = false;
    }
    rest_.remove_prefix(digits);
    return value;
  }
  std::string_view until_slash() {
    std::string_view part = rest_.substr(0, rest_.find('/'));
    rest_.remove_prefix(part.size());
    return part;
  }
  std::string_view rest() {
    std::string_view part = rest_;
    rest_ = {};
    return part;
  }
  void require(bool condition) { ok_ = ok_ && condition; }
  bool done() const { return ok_ && rest_.empty(); }

 private:
  std::string_view rest_;
  bool ok_ = true;
};

inline Cursor open(const std::string& prefix, std::string_view kind, std::string_view key) {
  Cursor c(key);
  if (c.literal(prefix) && c.literal(kind)) c.literal("/");
  return c;
}

}  // namespace etcfs::meta::key_syntax
