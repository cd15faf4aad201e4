// The undo file: the old and new value of every key that a repair changes, made durable before the
// change. It also has a digest of the whole filesystem, so it is never applied to another state.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "check/repair/plan.h"

namespace etcfs::repair {

struct UndoRecord {
  std::string key;
  Value before, after;
};
inline constexpr const char* kFirstBlockKey = "block 0";  // a record of the device, not of etcd

class UndoFile {
 public:
  UndoFile(meta::Keys keys, std::string path) : keys_(std::move(keys)), path_(std::move(path)) {}
  ~UndoFile();
  UndoFile(const UndoFile&) = delete;
  UndoFile& operator=(const UndoFile&) = delete;

  // Reads the file if it exists.
  Result<void> load();
  bool started() const { return original_digest_.has_value(); }
  const std::vector<UndoRecord>& records() const { return records_; }  // those that load() found

  // Call observe() for every key of the filesystem, between load() and the functions below.
  void observe(const meta::KeyValue& kv, bool first);
  // True if nothing but the recorded changes has happened since the file was started.
  bool matches() const;
  // Creates the file if necessary. Leaves out the records of nodes: an epoch must never go back.
  Result<void> append(const std::vector<UndoRecord>& records);

 private:
  bool covers(const std::string& key) const;
  Result<void> open_for_append();
  Err fail(const std::string& why) const;

  const meta::Keys keys_;
  const std::string path_;
  int fd_ = -1;
  std::uint64_t valid_bytes_ = 0;
  std::optional<std::uint64_t> original_digest_;
  std::vector<UndoRecord> records_;
  std::map<std::string, Value> current_;  // of the keys in records_
  std::uint64_t digest_ = 0;              // of all other keys
};

}  // namespace etcfs::repair
