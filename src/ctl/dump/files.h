// The files that dump and restore read and write. Every error has a message.
#pragma once

#include <optional>

#include "block/uring_files.h"
#include "ctl/dump/stream.h"

namespace etcfs::ctl::dump {

class File {
 public:
  // `name` stands for the file in messages.
  File(block::Fd fd, std::string name) : fd_(std::move(fd)), name_(std::move(name)) {}

  // An empty path or "-" means standard input.
  static Result<File> open_input(const std::string& path);
  // A file without a name in `directory`.
  static Result<File> open_unlinked(const std::string& directory, int flags);

  Result<std::size_t> read(std::span<char> buffer);
  Result<void> write(std::string_view bytes);
  Result<void> skip(std::uint64_t bytes);
  Result<void> punch(meta::DeviceRange blocks);
  Result<void> sync();  // does nothing for a pipe

  int fd() const { return fd_.get(); }
  const std::string& name() const { return name_; }
  Ino ino() const;
  std::uint64_t size() const;  // 0 unless it is a regular file

 private:
  block::Fd fd_;
  std::string name_;
};

// Where a dump goes. A regular file is replaced only by a complete dump.
class Output {
 public:
  Output() = default;
  ~Output();
  Output(const Output&) = delete;
  Output& operator=(const Output&) = delete;

  // An empty path or "-" means standard output.
  Result<void> open(const std::string& path);
  Result<void> write(std::string_view bytes);
  Result<void> commit();

  File& file() { return file_.value(); }  // after open()
  bool is_standard_output() const { return standard_; }
  std::uint64_t bytes() const { return bytes_; }

 private:
  std::optional<File> file_;
  std::string path_, temporary_;           // both empty if the file is written in place
  bool standard_ = false, named_ = false;  // named_: `temporary_` exists
  std::uint64_t bytes_ = 0;
};

}  // namespace etcfs::ctl::dump
