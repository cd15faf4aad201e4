// LockFile: a file's lock list, and what stays with it when it moves from one mode to another.
// ListMode: the interface of the modes. LockFiles: the table of files.
#pragma once

#include <mutex>

#include "fs/advisory/local_locks.h"
#include "fs/advisory/lock_key.h"
#include "fs/advisory/lock_op.h"

namespace etcfs::fs {

// While the key names the delegation, the file's list and not the key has this node's entries.
class Custody {
 public:
  const std::optional<meta::Delegation>& delegation() const { return delegation_; }
  bool under(const meta::TenureId& id) const { return delegation_ && delegation_->tenure == id; }
  bool inherited() const { return inherited_; }
  // The release that was sent to a master, which has not confirmed it. May be null.
  const LockOp* release() const { return release_ ? &release_->op : nullptr; }

  void begin(const meta::Delegation& delegation) { delegation_ = delegation; }
  void inherit() { inherited_ = true; }  // begins under any delegation that the next read finds
  // A new value of the key names `master`. False: the custody has ended.
  bool continues_under(const std::optional<meta::Delegation>& master, const peer::PeerId& self) {
    if (std::exchange(inherited_, false)) delegation_ = master;
    if (master && (master == delegation_ || master_of(master->tenure) == self)) return true;
    end();
    return false;
  }
  void end() {
    delegation_.reset();
    inherited_ = false;
    release_.reset();
  }
  void begin_release(Ino ino, const LockOp& release, MemoryFile* memory) {  // which may be null
    LockRequest request = request_of(release.lock);
    if (release.kind == LockOp::Kind::kUnlock) request.type = LockRequest::Type::kUnlock;
    release_ = Release{release, {}};
    if (memory)
      release_->record.put(memory, MemoryFile::Table::kLocks, release_record_of({ino, request}));
  }
  void confirm_release() { release_.reset(); }

 private:
  struct Release {
    LockOp op;
    Kept record;
  };
  std::optional<meta::Delegation> delegation_;
  bool inherited_ = false;
  std::optional<Release> release_;
};

class LockFile {
 public:
  enum class Mode { kUnknown, kLocal, kShared, kMaster, kClient };
  LockFile(const LockKey::Deps& deps, Ino ino_in) : ino(ino_in), key(deps, *this) {}

  Mode mode() const { return mode_; }
  bool local() const { return mode_ == Mode::kLocal; }
  bool in_key() const { return mode_ == Mode::kShared; }
  bool served() const { return mode_ == Mode::kMaster; }
  std::uint64_t era() const { return era_; }  // each change of the mode starts one
  unsigned users() const { return users_; }
  void set_mode(Mode mode) {  // only LocalMode may end kLocal, and only MasterMode kMaster
    if (mode_ == mode) return;
    era_++;
    mode_ = mode;
    key.on_mode_changed();
    if (mode == Mode::kUnknown || mode == Mode::kLocal) custody.end();
  }

  const Ino ino;
  AdvisoryLocks list;         // under another node's mastership, only this node's entries
  std::uint64_t version = 0;  // of the list, as its master counts
  Time last_used{};
  LockKey key;
  Custody custody;
  rt::Mutex turn;         // one change of the key, or one call to the master, at a time
  rt::Condition changed;  // the list
  rt::Condition attend;   // wakes the fiber that follows the key

 private:
  friend class LockFileUse;  // counts users_
  Mode mode_ = Mode::kUnknown;
  std::uint64_t era_ = 0;
  unsigned users_ = 0;
};

struct ListChange {
  enum class Refusal { kIsAnError, kIsRetried };  // of etcd to write: NOSPACE and the like
  std::function<LockOutcome(AdvisoryLocks&)> edit;
  Refusal refusal;
  const LockOp* op = nullptr;  // describes `edit`, which cannot run at a master otherwise
};

struct ListRelease {
  LockMode kept;  // of the family lock
  bool unused;    // the list is empty, and not worth a key
};

class ListMode {
 public:
  virtual ~ListMode() = default;
  // Only this member blocks. kRetry: the caller looks at the file's mode again.
  virtual Result<LockOutcome> apply(LockFile& file, const ListChange& change) = 0;
  // This node gives up X of the file. Returns what the release step must write.
  virtual std::optional<meta::Mutation> release(LockFile&, const ListRelease&) { return {}; }
  virtual void forget(LockFile&) {}  // the file is deleted
};

// The result of apply() after a step that only moves the list.
inline Result<LockOutcome> retry_after(const Result<void>& step) {
  return step ? Err(Reason::kRetry) : step.failure();
}

class LockFiles {
 public:
  explicit LockFiles(const LockKey::Deps& deps) : key_deps_(deps) {}
  const std::map<Ino, std::unique_ptr<LockFile>>& all() const { return files_; }
  LockFile* find(Ino ino) const {
    const auto it = files_.find(ino);
    return it == files_.end() ? nullptr : it->second.get();
  }
  LockFile& find_or_add(Ino ino) {
    auto& slot = files_[ino];
    if (!slot) slot = std::make_unique<LockFile>(key_deps_, ino);
    return *slot;
  }
  void drop_unused(LockFile& file) {
    if (file.users() == 0 && file.mode() == LockFile::Mode::kUnknown) files_.erase(file.ino);
  }
  void drop_if(const std::function<bool(const LockFile&)>& which) {  // but none that is in use
    std::erase_if(files_, [&](const auto& it) { return !it.second->users() && which(*it.second); });
  }

 private:
  const LockKey::Deps key_deps_;
  std::map<Ino, std::unique_ptr<LockFile>> files_;
};

// Keeps a file in the table.
class LockFileUse {
 public:
  LockFileUse(LockFiles& files, Ino ino) : files_(files), file_(files.find_or_add(ino)) {
    file_.users_++;
  }
  ~LockFileUse() {
    file_.users_--;
    files_.drop_unused(file_);
  }
  LockFileUse(const LockFileUse&) = delete;
  LockFile& operator*() const { return file_; }
  LockFile* operator->() const { return &file_; }

 private:
  LockFiles& files_;
  LockFile& file_;
};

}  // namespace etcfs::fs
