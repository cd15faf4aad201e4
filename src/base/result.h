// Result<T>: a value or the Err why there is none. Members are named as in std::expected.
// An error is never read as "absent": absence is a value (std::optional) or the reason kNotFound.
// error() is only the reason. To pass a failure on with its message, return failure() or use the
// macros at the end.
#pragma once

#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <variant>

#include "base/assert.h"

namespace etcfs {

enum class Reason : int {
#define ETCFS_ERROR(name, err, text) name,
#include "base/errors.def"
#undef ETCFS_ERROR
};

std::string_view reason_name(Reason reason);
std::string_view reason_text(Reason reason);
int reason_errno(Reason reason);

// A failure: the reason that code acts on and, where a person will read it, a message of one line.
// Only a message allocates memory.
class Err {
 public:
  Err(Reason reason) : reason_(reason) {}  // NOLINT: implicit, as in Result
  Err(Reason reason, std::string_view message);
  Err(const Err& other) : reason_(other.reason_) {
    if (other.message_) copy_message(other);
  }
  Err(Err&& other) noexcept : reason_(other.reason_), message_(other.message_) {
    other.message_ = nullptr;
  }
  Err& operator=(Err other) noexcept {
    reason_ = other.reason_;
    std::swap(message_, other.message_);
    return *this;
  }
  ~Err() {
    if (message_) delete_message();
  }

  Reason reason() const { return reason_; }
  bool has_message() const { return message_ != nullptr; }
  std::string message() const;                  // without one, the text of the reason
  Err context(std::string_view subject) const;  // the same reason with "subject: message"

 private:
  // Out of line, because nearly every function destroys a Result.
  [[gnu::cold]] void copy_message(const Err& other);
  [[gnu::cold]] void delete_message() noexcept;

  Reason reason_;
  std::string* message_ = nullptr;  // owned
};

Err invalid(std::string_view message);         // kInvalid
Err system_failure(std::string_view subject);  // kIo, with "subject: " and the text of errno

template <class T>
class [[nodiscard]] Result {
 public:
  using value_type = T;
  Result(T value) : v_(std::in_place, std::move(value)) {}  // NOLINT: implicit as in expected
  Result(Err&& e) : e_(std::move(e)) {}                     // NOLINT
  Result(const Err& e) : e_(e) {}                           // NOLINT
  Result(Reason r) : e_(r) {}                               // NOLINT

  bool has_value() const { return v_.has_value(); }
  explicit operator bool() const { return has_value(); }
  T& value() & { return check(), *v_; }
  const T& value() const& { return check(), *v_; }
  T&& value() && { return check(), *std::move(v_); }
  T& operator*() & { return value(); }
  const T& operator*() const& { return value(); }
  T&& operator*() && { return std::move(*this).value(); }
  T* operator->() { return &value(); }
  const T* operator->() const { return &value(); }
  Reason error() const {
    ETCFS_ASSERT(!has_value());
    return e_.reason();
  }
  const Err& failure() const& { return ETCFS_ASSERT(!has_value()), e_; }
  Err&& failure() && { return ETCFS_ASSERT(!has_value()), std::move(e_); }
  std::string message() const { return failure().message(); }
  Result context(std::string_view subject) && {
    if (!has_value()) return e_.context(subject);
    return std::move(*this);
  }
  T value_or(T other) const& { return has_value() ? *v_ : std::move(other); }

 private:
  void check() const { ETCFS_ASSERT(has_value()); }
  std::optional<T> v_;  // a std::variant takes much longer to compile
  Err e_{Reason{}};
};

template <>
class [[nodiscard]] Result<void> {
 public:
  using value_type = void;
  Result() = default;
  Result(Err&& e) : e_(std::move(e)) {}  // NOLINT
  Result(const Err& e) : e_(e) {}        // NOLINT
  Result(Reason r) : e_(r) {}            // NOLINT

  bool has_value() const { return e_.reason() == kSuccess; }
  explicit operator bool() const { return has_value(); }
  Reason error() const { return failure().reason(); }
  const Err& failure() const& { return ETCFS_ASSERT(!has_value()), e_; }
  Err&& failure() && { return ETCFS_ASSERT(!has_value()), std::move(e_); }
  std::string message() const { return failure().message(); }
  Result context(std::string_view subject) const {
    return has_value() ? Result() : e_.context(subject);
  }

 private:
  static constexpr Reason kSuccess{-1};
  Err e_{kSuccess};
};

}  // namespace etcfs

// Leaves the function with the failure of `expr`; `var` is bound to its value otherwise.
#define ETCFS_CONCAT_(a, b) a##b
#define ETCFS_CONCAT(a, b) ETCFS_CONCAT_(a, b)
#define ETCFS_TRY(var, expr)                                                                   \
  auto ETCFS_CONCAT(try_, __LINE__) = (expr);                                                  \
  if (!ETCFS_CONCAT(try_, __LINE__)) return std::move(ETCFS_CONCAT(try_, __LINE__)).failure(); \
  var = std::move(*ETCFS_CONCAT(try_, __LINE__))
#define ETCFS_CHECK(expr)                                                              \
  do {                                                                                 \
    if (auto try_result = (expr); !try_result) return std::move(try_result).failure(); \
  } while (0)
