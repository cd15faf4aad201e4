// Registrations: keep the files alive that this node gets from forwarded requests
// (docs/architecture/forwarding.md).
//
// A registration commits before the first such request. While it exists, no node deletes a file of
// the family without asking this one. It ends after the last reply, and after the open references
// of the files in use have been stored.
#pragma once

#include <map>
#include <memory>
#include <optional>
#include <vector>

#include "fs/cache/metadata_cache.h"
#include "fs/kernel/forwarding_coherence.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/open/open_references.h"
#include "fs/store/record_reader.h"

namespace etcfs::fs::forward {

class Registrations {
 public:
  struct Deps {
    ForwardingCoherence& kernel;
    const meta::Keys& keys;
    const meta::Guard& guard;
    meta::CommitStream& stream;
    Lifecycle& lifecycle;
    const RecordReader& reader;
    MetadataCache& cache;
    const OpenFileTable& opens;
    OpenReferences& open_refs;
    Nanos idle;  // after which a registration ends
  };
  explicit Registrations(const Deps& deps) : d_(deps) {}

  // Covers a request whose reply may name a file, until the kernel has that file or a handle.
  class Expectation {
   public:
    Expectation(Registrations& owner, Family family);
    ~Expectation();
    Expectation(const Expectation&) = delete;
    bool covers(Family family) const { return owner_.expected_.at(serial_) == family; }

   private:
    Registrations& owner_;
    const std::uint64_t serial_;
  };
  using Expected = std::shared_ptr<Expectation>;

  // Null if this node cannot register in time. Blocks.
  Expected expect(Family family);
  // The kernel gets the file, or its attributes, with this size.
  void note_told(Ino file, std::uint64_t size);
  std::optional<std::uint64_t> told_size(Ino file) const;

  // Waits briefly for the expectations that exist now. False if one remains.
  bool await_expected(Family family);
  // For orphans of one family: those that this node uses, and will look after at their last close.
  // Empty if it cannot tell yet. Blocks.
  std::optional<std::vector<Ino>> find_used(Family family, const std::vector<Ino>& orphans);

  void end(Family family);  // nobody serves it any more
  // Ends the registrations of a previous process in the background, once no expectation remains.
  void inherit();
  void retain_all();  // after a fence; blocks
  void stop();

 private:
  struct Registration {
    bool usable = false, ending = false, wanted = false;
    Time used{};
    std::map<Ino, std::uint64_t> told;
  };
  void run(Family family);
  static std::vector<Ino> files_of(const Registration& registration);
  Result<void> end_inherited();
  Result<void> retain_family(Family family);

  const Deps d_;
  std::map<Family, Registration> registrations_;
  std::map<std::uint64_t, Family> expected_;  // by serial number
  std::uint64_t serial_ = 0;
  rt::Condition changed_, fulfilled_;
  bool inheriting_ = false, stopping_ = false;
};

}  // namespace etcfs::fs::forward
