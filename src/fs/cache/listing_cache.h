// ListingCache: decides when the kernel may reuse its cached listing of a directory.
//
// The kernel searches that cache for a reader's offset. If the offset is not there and the cache
// ends exactly at a page boundary, it reports the end of the directory instead of asking the
// daemon. Offsets of an older listing, which an NFS client or seekdir(3) may present, are never
// there. So a handle may only see a cache that it has filled itself, or one that is known to end
// within a page.
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>

namespace etcfs::fs {

class ListingCache {
 public:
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

 private:
  std::optional<Version> version_;
  bool listed_ = false;
  std::optional<bool> reusable_;
};

}  // namespace etcfs::fs
