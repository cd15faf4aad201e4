// What the kernel may have cached of an inode, a name or a family. These marks are stored beside
// the cached objects, which saves a search per request, but each is private to one class of
// fs/kernel.
#pragma once

#include <boost/intrusive/list.hpp>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <unordered_map>

#include "base/memory_file.h"
#include "fs/cache/maps.h"
#include "rt/rt.h"

namespace etcfs::fs {

class InodeMarks {
  friend class KernelCopies;
  friend class SharedFiles;
  Time closed_unwritten_{};   // when a descriptor was last closed while the file had no writer
  std::uint32_t blocks_ = 0;  // at most this many pages were cached since the last invalidation
  std::uint32_t reach_ = 0;   // they end within so many pages of the largest size
  Kept journaled_;            // tells a restarted process of the pages and the ACL
  bool attributes_ = false;   // a reply has carried them with a timeout
  bool pages_ = false;        // a READ or WRITE was answered
  bool tail_ = false;         // the last page may be cached, with bytes beyond the end of the file
  bool acl_ = false;          // the kernel caches an ACL without a timeout
};

struct DirEntry;

// A thread may still act on a name for this long after the kernel's copy has timed out.
inline constexpr Nanos kRecentlyResolved = std::chrono::seconds(1);

class NameMark : public boost::intrusive::list_base_hook<
                     boost::intrusive::link_mode<boost::intrusive::auto_unlink>> {
  friend class CachedReplies;
  friend class Directory;
  bool lapsed(Time now) const { return until_ == Time{} || until_ + kRecentlyResolved <= now; }
  const std::pair<const std::string, DirEntry>* entry_ = nullptr;  // in its Directory
  Time until_{};  // the kernel may resolve the name from its cache until then
};

class ReplyMarks {
  friend class CachedReplies;
  // The entries whose marks may not have lapsed, the oldest first.
  boost::intrusive::list<NameMark, boost::intrusive::constant_time_size<false>> names_;
  std::unordered_map<std::string, Time, StringHash, std::equal_to<>> negatives_;  // with timeouts
  std::size_t negatives_sweep_ = kLeastSweep;
  Time names_given_{}, attributes_given_{};  // the last replies with a timeout
  Time names_until_{};                       // no name is cached beyond
  // The handles of CREATE replies that the kernel may not have processed, and when they were sent.
  std::unordered_map<std::uint64_t, Time> creates_;
  rt::Condition creates_confirmed_;
};

class ReadMarks {
  friend class ReleaseGate;
  Time replied_{};         // when a READ last filled pages
  Time admit_until_{};     // a release waits for the READs that start before then
  unsigned passes_ = 0;    // of the current release, over the cached pages
  bool revoking_ = false;  // that release has turned to the kernel's caches
};

// Decides when the kernel may reuse its cached listing of a directory.
//
// The kernel searches that cache for a reader's offset. If the offset is not there and the cache
// ends exactly at a page boundary, it reports the end of the directory instead of asking the
// daemon. Offsets of an older listing, which an NFS client or seekdir(3) may present, are never
// there. So a handle may only see a cache that it has filled itself, or one that is known to end
// within a page.
class ListingCache {
  friend class KernelCopies;

  // Changes whenever a name is added or removed.
  struct Version {
    std::uint64_t next_cookie = 0;
    std::size_t entries = 0;
    friend bool operator==(const Version&, const Version&) = default;
  };

  // How the kernel packs entries into pages.
  class Layout {
   public:
    explicit Layout(std::size_t page_bytes) : page_bytes_(page_bytes) {}
    void add(std::size_t name_bytes) {
      const std::size_t bytes = (kEntryHeader + name_bytes + 7) / 8 * 8;
      used_ = used_ + bytes > page_bytes_ ? bytes : used_ + bytes;
    }
    bool ends_within_page() const { return used_ < page_bytes_; }

   private:
    static constexpr std::size_t kEntryHeader = 24;
    std::size_t page_bytes_;
    std::size_t used_ = 0;  // of the last page
  };

  // The directory's only handle is opened with caching. Returns whether the kernel may keep what it
  // has. `layout` lays out the whole directory, and is called once per listing at most.
  template <class MakeLayout>
  bool open(Version version, MakeLayout layout) {
    if (version_ != version) clear();
    version_ = version;
    if (listed_ && !reusable_) reusable_ = layout().ends_within_page();
    return reusable_.value_or(false);
  }
  void note_listed() { listed_ = true; }  // to its end
  // Returns whether the kernel may have had a listing.
  bool clear() {
    const bool used = version_ || listed_;
    *this = {};
    return used;
  }

  std::optional<Version> version_;
  bool listed_ = false;
  std::optional<bool> reusable_;
};

struct FamilyMarks {
  ReplyMarks replies;
  ReadMarks reads;
  ListingCache listing;
};

}  // namespace etcfs::fs
