// ForwardingCoherence: the part of KernelCoherence that only forwarded operations need
// (docs/architecture/forwarding.md). Only fs/forward sees it. Members block only if they say so.
#pragma once

#include <functional>
#include <optional>
#include <vector>

#include "fs/kernel/coherence.h"

namespace etcfs::fs {

class ForwardingCoherence : public KernelCoherence {
 public:
  using KernelCoherence::KernelCoherence;

  // On the sender. Its replies have no timeouts.
  Entry reply_found(Lookup& request, const Attr& attributes);
  // Precedes the reply to a GETATTR that was sent at `asked_at`, and may block. False: the kernel's
  // size may be wrong, and the caller asks again.
  bool accept_forwarded(const Attr& attributes, Time asked_at);
  bool only_checks_permissions() const;  // the thread that has sent the current request
  void note_forwarded_acl(Ino ino);
  // `size` is the kernel's, if that is known.
  void note_forwarded_open(Ino file, std::optional<std::uint64_t> size);
  void note_forwarded_size(const Attr& file);  // of an entry
  // With Write::before_wait(), this replaces all that follows Write::begin().
  void after_sending(const Write& request, std::uint64_t stored_at);
  // Evicts the files from the kernel, and retains those that it uses. Blocks.
  void retain_unlocked(std::vector<Ino> files);

  // On the serving node. The first two may block, under the caller's pin.
  void before_forwarded_read(const InodeState& file, std::uint64_t offset, std::uint64_t length);
  // Replaces Write::complete(). The kernel writes no mapped page back during a truncate, so
  // `on_stall` must let truncates of the file proceed. Returns whether the kernel may have learned
  // the new size.
  bool complete_for_sender(const Write& request, const InodeRef& file, std::uint64_t stored_at,
                           bool resized, const std::function<void()>& on_stall);
  bool may_split_append(Ino file) const;  // a local one, between whose parts nothing may land
  void before_forwarded_removal(Ino file);
  void after_forwarded_chmod(InodeState& directory);  // which changes its ACL too
  static bool may_cache_names(const FamilyState& dir);

  // On both.
  void break_leases(Ino file, bool writes);
};

}  // namespace etcfs::fs
