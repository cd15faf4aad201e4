#include "fs/forward/lease_giver.h"

#include "fs/file/attributes.h"

namespace etcfs::fs::forward {

// Empty if the inode may change without a new attempt, or has a change that is not committed.
std::optional<meta::AttributeLease> LeaseGiver::describe(Ino ino) const {
  if (ino == Ino{} || !d_.services.has_tenure(ino.family()) || !d_.cache.leases().may_add(ino))
    return std::nullopt;
  const InodeRef inode = d_.cache.find_locked(ino);
  if (!inode || inode->rec().nlink == 0 || d_.cache.uncommitted().affect(ino, /*truncates=*/false))
    return std::nullopt;
  Attr attributes = attributes_of(*inode, d_.io);
  const StepNo step =
      inode->is_dir() ? d_.cache.hide_uncommitted(*inode, attributes) : inode->stored_by();
  if (step > d_.stream.last_committed()) return std::nullopt;
  if (!inode->is_dir() &&
      (inode->pins.any() || d_.io.is_dirty(*inode) || d_.opens.has_writers(ino)))
    return std::nullopt;
  return meta::AttributeLease{to_message(attributes), !inode->rec().xattrs.empty()};
}

bool LeaseGiver::still_names(const Request& lookup, Ino ino) const {
  const Family family = lookup.ino.family();
  const DirEntry* entry = d_.cache.find_family(family)->names.find(lookup.name);
  return entry && entry->ino == ino && !ino.is_directory() &&
         !d_.cache.uncommitted().affect(family, lookup.name);
}

void LeaseGiver::add(const NodeName& sender, const Request& request, Time arrival, Reply& reply) {
  if (request.version == 0 || request.kind == Kind::kWrite || request.kind == Kind::kRead) return;
  std::vector<meta::AttributeLease> leases;
  const Ino found = reply.attributes.ino;
  for (const Ino ino : {request.ino, found != request.ino ? found : Ino{},
                        request.kind == Kind::kMove ? request.other : Ino{}})
    if (const auto lease = describe(ino)) leases.push_back(*lease);
  if (leases.empty()) return;
  const Time now = rt::now();
  const Nanos length = std::min(d_.tuning.attribute_lease, AttributeLeases::kLongest);
  const Time until = d_.stream.postpone_commits(std::min(now + length, d_.membership.deadline()));
  if (until <= now) return;
  for (const meta::AttributeLease& lease : leases)
    d_.cache.leases().add(lease.attributes.ino, sender, until);
  reply.leases_name = request.kind == Kind::kLookup &&
                      leases.front().attributes.ino == request.ino && still_names(request, found);
  reply.leases = std::move(leases);
  reply.lease_time = until - arrival;
}

}  // namespace etcfs::fs::forward
