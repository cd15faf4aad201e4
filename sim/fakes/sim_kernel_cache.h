// The simulated kernel cache: records what the filesystem asks of it, and is such a cache: what was
// answered with a timeout is kept and may be answered again until it runs out or is taken away. The
// simulator's clients ask it first, so a name, attribute, page or listing that it still has after
// another node changed the thing shows as a wrong answer (I6).
//
// Model of FUSE's: write-through pages, no automatic invalidation by attributes, a listing kept per
// directory. Dropping happens at some moment within the call, not necessarily at its end; expiring
// names waits for a call that changes names there, which holds the directory's kernel lock, and may
// be blocked by another parked request.
//
// The size of a file stays when its attributes have gone, and reads go by it: the kernel asks for
// it only before a read that would pass the end. What it is answered then counts only where it has
// learned nothing else of the inode since it asked.
//
// A mapping stores into a cached page without any request. An invalidation writes such a page back
// and waits for the reply before it drops the page. No writeback starts during a truncate.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "fs/kernel/kernel_cache.h"
#include "fs/types.h"
#include "rt/rt.h"
#include "sim/fakes/sim_inode_table.h"

namespace etcfs::sim {

struct SimKernelOptions {
  Nanos latency_max{0};        // of an invalidation; 0: it never blocks
  unsigned blocked_names = 0;  // per 10,000 calls of expire_names: the directory is locked
};

class SimKernelCache final : public fs::KernelCache {
 public:
  explicit SimKernelCache(rt::Runtime& runtime, SimKernelOptions options = {});

  // --- the seam
  bool expire_names(Ino directory, std::vector<std::string> names, Time deadline) override;
  bool can_expire_names() const override { return true; }
  bool orders_attributes() const override { return true; }
  void invalidate(Ino ino, std::uint64_t offset, std::uint64_t length) override;
  void invalidate_all(std::vector<Ino> inodes) override;
  void invalidate_attributes(Ino ino) override;
  bool teach_size(Ino ino, std::uint64_t size, Time deadline) override;
  void prune(std::vector<Ino> inodes) override;
  bool has_inode(Ino ino) override { return inodes_.contains(ino); }
  bool can_evict() override { return inodes_.prunes(); }
  std::vector<Ino> evict(std::vector<Ino> inodes) override {
    std::erase_if(inodes, [this](Ino ino) { return inodes_.evict(ino); });
    return inodes;
  }
  std::optional<LookupStep> lookup_step(std::int32_t pid) const override;
  bool only_inspects(std::int32_t pid) const override {
    return !renaming_.contains(pid) && !opening_.contains(pid);
  }
  bool only_checks_permissions(std::int32_t pid) const override { return checking_.contains(pid); }
  bool checks_target_directory(std::int32_t pid) const override {
    return checking_.contains(pid) && checking_.at(pid);
  }
  bool maps_direct() const override { return true; }

  void set_latency(Nanos most) { options_.latency_max = most; }
  SimInodeTable& inodes() { return inodes_; }

  // --- what was asked of it, for unit tests
  struct Call {
    enum class Type { kExpireNames, kInvalidate, kInvalidateAttributes, kTeachSize, kPrune };
    Type type;
    Ino ino;
    std::vector<std::string> names;
    std::uint64_t offset = 0, length = 0;
  };
  const std::vector<Call>& calls() const { return calls_; }
  void clear_calls() { calls_.clear(); }
  // Runs inside the calls (and may block): a test's way to do something in the middle of one.
  void on_call(std::function<void(const Call&)> fn) { hook_ = std::move(fn); }

  // Who answers what teach_size() makes the kernel ask for; without it the kernel knows every size.
  void on_question(std::function<Result<fs::AttrReply>(Ino)> fn) { answer_ = std::move(fn); }

  // --- the cache, as the client of the filesystem fills and asks it
  // `asked`: what learned() was when the request began; of an answer that always counts: kAlways.
  static constexpr std::uint64_t kAlways = UINT64_MAX;
  std::uint64_t learned() const { return learned_; }
  void took_entry(Ino parent, const std::string& name, const fs::Entry& entry,
                  std::uint64_t asked = kAlways);
  void took_attr(const fs::Attr& attr, Nanos timeout, std::uint64_t asked = kAlways);
  void grew(Ino ino, std::uint64_t size);  // by a call of this node: at least so large
  void found_end(Ino ino, std::uint64_t size, std::uint64_t asked);  // a READ was answered short
  void cut(Ino ino) { sizes_[ino] = {0, ++learned_}; }               // by an open of this node
  std::uint64_t size(Ino ino) const;
  void took_pages(Ino ino, std::uint64_t offset, const std::string& bytes, bool end_of_file);
  void wrote_pages(Ino ino, std::uint64_t offset, const std::string& bytes);
  using Listing = std::map<std::string, std::pair<Ino, fs::FileType>>;
  void took_listing(Ino ino, Listing listing);

  std::optional<Ino> find_name(Ino parent, const std::string& name) const;  // Ino{}: known absent
  bool has_names(Ino parent) const;
  std::optional<fs::Attr> find_attr(Ino ino) const;
  // The whole answer to a read, if every page of it and the attributes are cached.
  std::optional<std::string> find_bytes(Ino ino, std::uint64_t offset, std::size_t size) const;
  const Listing* find_listing(Ino ino) const;
  std::uint64_t drops(Ino ino) const;  // how often pages of it have been dropped
  bool has_pages(Ino ino) const;       // which a process that has the file open can read

  // Data or size of the file are being changed by a call of this node: the kernel serves neither
  // from its cache meanwhile (it holds the inode's lock, and its pages already have the new bytes).
  // `resizes`: nor does it learn a size.
  void begin_change(Ino ino, bool resizes);
  void end_change(Ino ino, bool resizes);
  // Of the directories in which a call changes names: held from before it looks until it has the
  // answer.
  class DirectoryLock {
   public:
    DirectoryLock(SimKernelCache& k, Ino one, Ino two);  // blocks
    ~DirectoryLock();
    DirectoryLock(const DirectoryLock&) = delete;

   private:
    SimKernelCache& k_;
    std::set<Ino> directories_;
  };
  // Of the pages that a READ brings, until it is answered: a write to them waits.
  class PageLock {
   public:
    PageLock(SimKernelCache& k, Ino ino, std::uint64_t offset, std::uint64_t size);
    ~PageLock();
    PageLock(const PageLock&) = delete;

   private:
    SimKernelCache& k_;
    const std::uint64_t id_;
  };
  void wait_for_pages(Ino ino, std::uint64_t offset, std::uint64_t size);  // blocks
  // Shared mappings. `send` makes the WRITE of a dirty page, and blocks.
  using SendPage = std::function<void(Ino, std::uint64_t offset, const std::string& bytes)>;
  void on_writeback(SendPage send) { send_page_ = std::move(send); }
  const std::string* find_page(Ino ino, std::uint64_t page) const;  // null: an access faults
  // Replaces a page. False if it is not cached. Blocks only while the page is being written back.
  bool store(Ino ino, std::uint64_t page, const std::string& bytes);
  // Blocks until no page of the range is dirty; length 0 = to the end.
  void clean_pages(Ino ino, std::uint64_t offset, std::uint64_t length);
  // Around the SETATTR of a truncate, like fuse_set_nowrite(). Waits for writebacks in flight.
  void begin_truncate(Ino ino);
  void end_truncate(Ino ino);

  // Around a LOOKUP of a thread that will keep a reference to the inode.
  void begin_open(std::int32_t pid) { opening_.insert(pid); }
  void end_open(std::int32_t pid) { opening_.erase(pid); }
  void begin_permission_check(std::int32_t pid, bool of_target = false) { checking_[pid] = of_target; }
  void end_permission_check(std::int32_t pid) { checking_.erase(pid); }
  void begin_rename(std::int32_t pid, LookupStep step) { renaming_[pid] = step; }
  void end_rename(std::int32_t pid) { renaming_.erase(pid); }

  void forget_name(Ino parent, const std::string& name);
  void forget_names(Ino parent);
  // As a rename does. The name keeps its timeout.
  void move_name(Ino parent, const std::string& name, Ino new_parent, const std::string& new_name) {
    names_.erase({new_parent, new_name});
    if (auto moved = names_.extract({parent, name})) names_[{new_parent, new_name}] = moved.mapped();
  }
  void forget_attr(Ino ino) { attrs_.erase(ino); }
  void forget_pages(Ino ino) { pages_.erase(ino); }
  void forget_listing(Ino ino) { listings_.erase(ino); }

 private:
  struct Name {
    Ino ino;
    Time until;
  };
  struct CachedAttr {
    fs::Attr attr;
    Time until;
  };
  void note(Call call);
  // Spends the latency, with `drop` at a random moment of it.
  void within_latency(const std::function<void()>& drop);
  void drop(Ino ino, std::uint64_t offset, std::uint64_t length);

  rt::Runtime& runtime_;
  SimKernelOptions options_;
  SimInodeTable inodes_;
  std::vector<Call> calls_;
  std::function<void(const Call&)> hook_;
  std::map<std::pair<Ino, std::string>, Name> names_;
  std::map<Ino, CachedAttr> attrs_;
  std::map<Ino, std::map<std::uint64_t, std::string>>
      pages_;  // by page; shorter than 4096: zeros follow
  std::map<Ino, Listing> listings_;
  std::map<Ino, std::uint64_t> drops_;
  std::map<Ino, unsigned> changing_, resizing_;
  struct Size {
    std::uint64_t size = 0, learned = 0;
  };
  std::map<Ino, Size> sizes_;
  std::uint64_t learned_ = 1;
  std::function<Result<fs::AttrReply>(Ino)> answer_;
  std::map<std::int32_t, LookupStep> renaming_;
  std::set<std::int32_t> opening_;
  std::map<std::int32_t, bool> checking_;
  std::set<std::pair<Ino, std::uint64_t>> dirty_, under_writeback_;  // by page
  std::multiset<Ino> truncating_;
  SendPage send_page_;
  struct Pages {
    Ino ino;
    std::uint64_t first = 0, end = 0;
  };
  std::map<std::uint64_t, Pages> reading_;  // by number of the lock
  std::uint64_t last_lock_ = 0;
  std::set<Ino> locked_;
  rt::Condition unlocked_;
};

}  // namespace etcfs::sim
