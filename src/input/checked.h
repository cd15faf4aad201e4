// Checked<T>: a value read from a user's input, or a message for that user. Result<T> carries only
// a fixed reason, which cannot name a file, a line or a value.
#pragma once

#include <string>
#include <utility>

namespace etcfs::input {

struct Invalid {
  std::string message;  // one line, never empty
};

template <class T>
class [[nodiscard]] Checked {
 public:
  Checked(T value) : value_(std::move(value)) {}                    // NOLINT: implicit as in Result
  Checked(Invalid invalid) : error_(std::move(invalid.message)) {}  // NOLINT

  explicit operator bool() const { return error_.empty(); }
  const T& operator*() const { return value_; }
  const T* operator->() const { return &value_; }
  const std::string& error() const { return error_; }

 private:
  T value_{};
  std::string error_;
};

}  // namespace etcfs::input
