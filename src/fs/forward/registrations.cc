#include "fs/forward/registrations.h"

#include <algorithm>

#include "meta/paged_range.h"
#include "meta/schema/records.h"
#include "rt/wait_account.h"

namespace etcfs::fs::forward {
namespace {

constexpr Nanos kRegistrationTimeout = 200ms, kExpectationTimeout = 100ms;
// A registration is renewed at this many files, which evicts the idle ones from the kernel.
constexpr std::size_t kMaxToldFiles = 4096;
constexpr std::int64_t kKeysPerPage = 1000;

}  // namespace

Registrations::Expectation::Expectation(Registrations& owner, Family family)
    : owner_(owner), serial_(++owner.serial_) {
  owner.expected_.emplace(serial_, family);
  owner.d_.cache.forwarding().begin_expecting(family);
}

Registrations::Expectation::~Expectation() {
  owner_.d_.cache.forwarding().end_expecting(owner_.expected_.extract(serial_).mapped());
  owner_.fulfilled_.notify_all();
}

Registrations::Expected Registrations::expect(Family family) {
  const rt::WaitScope wait_scope(rt::WaitCause::kCommit);
  for (const Time deadline = rt::now() + kRegistrationTimeout; !inheriting_ && !stopping_;) {
    const auto [found, fresh] = registrations_.try_emplace(family);
    if (fresh) d_.lifecycle.spawn([this, family] { run(family); });
    Registration& registration = found->second;
    if (registration.usable) {
      registration.used = rt::now();
      return std::make_shared<Expectation>(*this, family);
    }
    registration.wanted = true;
    if (!changed_.wait_until(deadline)) break;
  }
  return nullptr;
}

void Registrations::run(Family family) {
  Registration& registration = registrations_.at(family);
  while (!stopping_ && d_.stream.wait_committed(d_.open_refs.register_sender(family))) {
    registration.usable = true;
    registration.ending = registration.wanted = false;
    registration.used = rt::now();
    changed_.notify_all();
    while (!stopping_ && !registration.ending && rt::now() < registration.used + d_.idle)
      changed_.wait_until(registration.used + d_.idle);
    registration.usable = false;
    for (const auto& [file, size] : registration.told)
      d_.cache.forwarding().forget_registered(file);
    fulfilled_.wait([&] { return !d_.cache.forwarding().expects_entry(family); });
    d_.kernel.retain_unlocked(files_of(registration));
    registration.told.clear();
    d_.open_refs.unregister_sender(family);
    if (!registration.wanted) break;
  }
  registrations_.erase(family);
}

std::vector<Ino> Registrations::files_of(const Registration& registration) {
  std::vector<Ino> files;
  for (const auto& [file, size] : registration.told) files.push_back(file);
  return files;
}

void Registrations::note_told(Ino file, std::uint64_t size) {
  const auto found = registrations_.find(file.family());
  if (found == registrations_.end() || file.is_directory()) return;
  found->second.told[file] = size;
  if (found->second.usable) d_.cache.forwarding().note_registered(file);
  if (found->second.told.size() >= kMaxToldFiles) end(file.family());
}

std::optional<std::uint64_t> Registrations::told_size(Ino file) const {
  const auto registration = registrations_.find(file.family());
  if (registration == registrations_.end()) return std::nullopt;
  const auto found = registration->second.told.find(file);
  return found == registration->second.told.end() ? std::nullopt : std::optional(found->second);
}

bool Registrations::await_expected(Family family) {
  const auto precedes = [family, last = serial_](const auto& item) {
    return item.first <= last &&
           (item.second == family || item.second == ForwardingMarks::kAnyFamily);
  };
  return fulfilled_.wait_until(rt::now() + kExpectationTimeout,
                               [&] { return std::ranges::none_of(expected_, precedes); });
}

// A request that is sent after this has begun cannot find an orphan.
std::optional<std::vector<Ino>> Registrations::find_used(Family family,
                                                         const std::vector<Ino>& orphans) {
  if (!await_expected(family)) return std::nullopt;
  for (const Ino file : orphans) d_.cache.forwarding().forget_registered(file);
  d_.kernel.retain_unlocked(orphans);
  if (stopping_) return std::nullopt;  // nothing is retained any more
  const auto registration = registrations_.find(family);
  std::vector<Ino> used;
  for (const Ino file : orphans) {
    if (registration != registrations_.end()) registration->second.told.erase(file);
    d_.cache.forwarding().forget_registered(file);  // a reply may have named it meanwhile
    if (!d_.opens.is_open(file)) continue;
    d_.open_refs.publish_unlocked(file);
    used.push_back(file);
  }
  return used;
}

void Registrations::end(Family family) {
  const auto found = registrations_.find(family);
  if (found != registrations_.end() && !std::exchange(found->second.ending, true))
    changed_.notify_all();
}

void Registrations::inherit() {
  inheriting_ = true;
  d_.lifecycle.spawn([this] {
    fulfilled_.wait([this] { return expected_.empty(); });
    inheriting_ = !end_inherited();
  });
}

// This process does not know which files the kernel has got, so it asks about all of the family.
Result<void> Registrations::end_inherited() {
  const std::string holds = d_.keys.all("hold");
  for (meta::PagedRange pages({holds, meta::prefix_end(holds), kKeysPerPage}); !pages.done();) {
    ETCFS_TRY(const meta::RangeReply page, d_.reader.range(pages.request()));
    pages.advance(page);
    for (const meta::KeyValue& hold : page.kvs) {
      const auto key = d_.keys.parse_hold(hold.key);
      if (!key || !key->ino.is_directory() || key->node != d_.guard.node()) continue;
      ETCFS_CHECK(retain_family(key->ino.family()));
      d_.open_refs.unregister_sender(key->ino.family());
    }
  }
  return {};
}

Result<void> Registrations::retain_family(Family family) {
  const std::string all = d_.keys.family_inodes(family);
  meta::PagedRange pages({all, meta::prefix_end(all), kKeysPerPage, /*keys_only=*/true});
  while (!pages.done()) {
    ETCFS_TRY(const meta::RangeReply page, d_.reader.range(pages.request()));
    pages.advance(page);
    std::vector<Ino> files;
    for (const meta::KeyValue& inode : page.kvs)
      if (const auto ino = d_.keys.parse_inode(inode.key); ino && !ino->is_directory())
        files.push_back(*ino);
    d_.kernel.retain_unlocked(std::move(files));
  }
  return {};
}

void Registrations::retain_all() {
  std::vector<Ino> files;
  for (const auto& [family, registration] : registrations_)
    for (const auto& [file, size] : registration.told) files.push_back(file);
  d_.kernel.retain_unlocked(std::move(files));
}

void Registrations::stop() {
  stopping_ = true;
  changed_.notify_all();
}

}  // namespace etcfs::fs::forward
