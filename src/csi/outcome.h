// Outcome<T>: a value, or the gRPC status of a failed call. Unlike Result<T> it carries a message,
// which users read in the events of their pod or claim.
#pragma once

#include <string>
#include <utility>
#include <variant>

#include "base/result.h"

namespace etcfs::csi {

enum class Code {  // numbered as in gRPC
  kInvalidArgument = 3,
  kNotFound = 5,
  kAlreadyExists = 6,
  kResourceExhausted = 8,
  kFailedPrecondition = 9,
  kAborted = 10,
  kOutOfRange = 11,
  kUnimplemented = 12,
  kInternal = 13,
  kUnavailable = 14,
  kDataLoss = 15,
};

struct Failure {
  Code code;
  std::string message;
};

template <class T>
class [[nodiscard]] Outcome {
 public:
  Outcome() = default;
  Outcome(T value) : state_(std::move(value)) {}
  Outcome(Failure failure) : state_(std::move(failure)) {}

  explicit operator bool() const { return state_.index() == 0; }
  T& operator*() { return std::get<T>(state_); }
  const T& operator*() const { return std::get<T>(state_); }
  const T* operator->() const { return &**this; }
  const Failure& error() const { return std::get<Failure>(state_); }
  bool failed_with(Code code) const { return !*this && error().code == code; }

 private:
  std::variant<T, Failure> state_;
};

using Status = Outcome<std::monostate>;

}  // namespace etcfs::csi

// ETCFS_TRY and ETCFS_CHECK for outcomes.
#define CSI_TRY(var, expr)                                                        \
  auto ETCFS_CONCAT(try_, __LINE__) = (expr);                                     \
  if (!ETCFS_CONCAT(try_, __LINE__)) return ETCFS_CONCAT(try_, __LINE__).error(); \
  var = std::move(*ETCFS_CONCAT(try_, __LINE__))
#define CSI_CHECK(expr)                                                 \
  do {                                                                  \
    if (const auto& checked = (expr); !checked) return checked.error(); \
  } while (0)
