// AttributeBody: reads and changes an inode's attributes, flags and extended attributes. A change
// of a removed inode stays in memory, and its step is 0. Only the prepare_ members block.
#pragma once

#include <cstdint>
#include <string_view>

#include "fs/request/attempt.h"
#include "fs/request/inode_writer.h"
#include "fs/store/store_limits.h"

namespace etcfs::fs {

class AttributeBody {
 public:
  struct Deps {
    StoreLimits& limits;
    InodeWriter& writer;
  };
  explicit AttributeBody(const Deps& deps) : d_(deps) {}

  static Result<InodeRef> find(Attempt& a, Ino ino);  // for stat(2)

  // For a new size, DataBody::truncate() comes between these two.
  static Result<InodeRef> lock_to_set(Attempt& a, const Identity& who, Ino ino, const SetAttr& set,
                                      bool open_for_writing);
  // The room of the new owner lasts only until the caller blocks. So where owners are counted, this
  // changes the owner before the truncate.
  void set_owner_early(const Identity& who, InodeState& inode, const SetAttr& set,
                       const QuotaLedger& ledger) {
    if ((set.uid || set.gid) && ledger.counts_owners(inode.rec().volume))
      this->set(who, inode, {.uid = set.uid, .gid = set.gid});
  }
  StepNo set(const Identity& who, InodeState& inode, const SetAttr& set,
             const Attempt* attempt = nullptr);

  Result<void> prepare_flags(std::uint32_t flags);
  Result<StepNo> set_flags(Attempt& a, const Identity& who, Ino ino, std::uint32_t flags);

  static Result<void> check_xattr_name(std::string_view name);
  Result<void> prepare_xattr(const XattrChange& change);
  Result<StepNo> change_xattr(Attempt& a, const Identity& who, Ino ino, const XattrChange& change);

  // Grows with each change that can affect the permissions of a directory.
  std::uint64_t directory_changes() const { return directory_changes_; }

 private:
  Result<void> edit_xattr(const Identity& who, meta::Inode& rec, const XattrChange& change) const;
  Result<void> check_room(const meta::Inode& rec, std::string_view name,
                          std::string_view value) const;

  const Deps d_;
  std::uint64_t directory_changes_ = 0;
};

}  // namespace etcfs::fs
