#include "base/result.h"

#include <cerrno>
#include <cstring>
#include <iterator>

namespace etcfs {
namespace {
struct Row {
  std::string_view name;
  int err;
  std::string_view text;
};
constexpr Row kRows[] = {
#define ETCFS_ERROR(name, err, text) {#name, err, text},
#include "base/errors.def"
#undef ETCFS_ERROR
};
const Row& row(Reason reason) {
  auto i = static_cast<std::size_t>(reason);
  ETCFS_ASSERT(i < std::size(kRows));
  return kRows[i];
}
}  // namespace

std::string_view reason_name(Reason reason) { return row(reason).name; }
std::string_view reason_text(Reason reason) { return row(reason).text; }
int reason_errno(Reason reason) { return row(reason).err; }

Err::Err(Reason reason, std::string_view message)
    : reason_(reason), message_(message.empty() ? nullptr : new std::string(message)) {}

void Err::copy_message(const Err& other) { message_ = new std::string(*other.message_); }
void Err::delete_message() noexcept { delete message_; }

std::string Err::message() const {
  return message_ ? *message_ : std::string(reason_text(reason_));
}

Err Err::context(std::string_view subject) const {
  return {reason_, std::string(subject) + ": " + message()};
}

Err invalid(std::string_view message) { return {Reason::kInvalid, message}; }

Err system_failure(std::string_view subject) {
  return Err(Reason::kIo, std::strerror(errno)).context(subject);
}

}  // namespace etcfs
