// ForwardedCall: the kernel's side of an operation that another node executes. Its replies have no
// timeouts, because this node has no lock whose release would end them (I6).
//
// The object lives until the reply is made. Each member may block, and returns nothing if the
// caller must execute the operation itself.
#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "fs/bodies/lookup_body.h"
#include "fs/bodies/name_body.h"
#include "fs/forward/forwarder.h"
#include "fs/kernel/forwarding_coherence.h"
#include "fs/lifetime/file_opener.h"

namespace etcfs::fs::forward {

template <class T>
using Forwarded = std::optional<Result<T>>;

class ForwardedCall {
 public:
  struct Deps {
    ForwardingCoherence& kernel;
    cluster::LockService& locks;
    FileIo& io;
    const LeaseMonitor& lease;
    RemovedInodes& removed;
    MetadataCache& cache;
    OpenFileTable& opens;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    FileOpener& opener;
    LookupBody& lookups;
    Routes& routes;
    const LeasedAnswers& leased;
    Registrations& registrations;
    Forwarder& forwarder;
  };
  // `ino` is the inode, or the directory of the name. Without a route, the call only finds the
  // outcome of a change that a previous process has sent.
  ForwardedCall(const Deps& deps, Ino ino, std::shared_ptr<Route> route)
      : d_(deps), ino_(ino), route_(std::move(route)) {}

  Forwarded<Entry> lookup(KernelCoherence::Lookup& request, std::string_view name);
  Forwarded<AttrReply> getattr();
  Forwarded<std::string> getxattr(std::string_view name);
  Forwarded<OpenReply> open(const Caller& caller, int open_flags);
  Forwarded<ReadReply> read(std::uint64_t offset, std::size_t size);
  Forwarded<OpenReply> opendir();
  Forwarded<void> readdir(std::uint64_t& offset, const DirFiller& fill);  // advances the offset
  // For OrphanReaper. True if the serving node has queued the file.
  bool reap() { return route_ && d_.forwarder.ask(*route_, {.kind = Kind::kReap, .ino = ino_}); }

  Forwarded<std::size_t> write(const Caller& caller, Handle handle, KernelCoherence::Write& request,
                               const WriteRequest& write);
  Forwarded<AttrReply> setattr(const Caller& caller, const SetAttr& set);  // of a directory
  Forwarded<Created> create(const Caller& caller, const NameChange& change, int open_flags);
  Forwarded<Entry> add_name(const Caller& caller, const NameChange& change);
  // `rename` is null unless the change is one.
  Forwarded<void> change_names(const Caller& caller, const NameChange& change,
                               KernelCoherence::Rename* rename);

 private:
  bool is_routed() const;
  bool may_send(const Caller& caller) const {
    return is_routed() || d_.forwarder.is_inherited(caller);
  }
  bool expect_entry();
  Forwarder::Outcome ask(Request request);
  Forwarder::Outcome ask_for_attributes();
  OpenReply open_handle(Ino file, int open_flags);

  std::optional<Entry> find_entry(KernelCoherence::Lookup& request, std::string_view name);
  std::optional<Attr> find_leased(std::string_view name);
  std::optional<Attr> find_attributes(std::string_view name);
  std::shared_ptr<Route> expect_in(Family family);
  std::optional<Attr> lock_found(Ino ino);
  std::optional<Attr> subdirectory(const Attr& found);

  Result<Forwarder::Outcome> change(const Caller& caller, Request request);
  Result<Forwarder::Outcome> send_names(const Caller& caller, const NameChange& change,
                                        bool opens = false);
  Result<Forwarder::Outcome> send_with_families(const Caller& caller, const NameChange& change,
                                                bool opens);
  bool prepare(const NameChange& change, Ino used, Request& request);
  bool store_files(Family family);
  // Follows a change that has taken effect.
  Result<void> finish(const Caller& caller, Ino ino, Handle handle = 0, std::uint64_t value = 0);
  Result<Attr> current_attributes(Ino ino, LockMode mode = LockMode::kShared);

  const Deps& d_;
  const Ino ino_;
  const std::shared_ptr<Route> route_;
  Registrations::Expected expected_, expected_elsewhere_;  // the latter in another family
  Ino wanted_;                                             // by the last refusal of a change
};

}  // namespace etcfs::fs::forward
