// The bytes of a stream: a look-ahead buffer, and decompression.
#pragma once

#include "ctl/dump/stream.h"

namespace etcfs::ctl::dump {

class Input {
 public:
  explicit Input(Source source) : source_(std::move(source)) {}

  // At least `least` bytes unless the input ends first. They stay in place until the next call.
  Result<std::string_view> peek(std::size_t least);
  std::string_view take(std::size_t bytes);  // of those that peek() has returned
  // Returns whether other bytes follow the zeros.
  Result<bool> skip_zeros();
  Result<void> skip_to_end();

  std::uint64_t position() const { return position_; }
  const Result<void>& status() const { return status_; }  // the source's failure, which is final

 private:
  const Source source_;
  std::vector<char> buffer_;
  std::size_t start_ = 0, end_ = 0;
  std::uint64_t position_ = 0;
  bool ended_ = false;
  Result<void> status_;
};

// Input in no known format is passed on unchanged. The argument must outlive the result.
Result<Source> decompressed(Input& input);

}  // namespace etcfs::ctl::dump
