// ForwardedCall: the one place where an operation is either forwarded or left to acquire its locks.
// It is also the kernel's side of a forwarded operation. Its replies have no timeouts, because this
// node has no lock whose release would end them (I6).
//
// The object lives for the whole operation. Each member may block, and returns nothing if the
// caller must execute the operation itself.
#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "fs/bodies/lookup_body.h"
#include "fs/forward/activity.h"
#include "fs/forward/forwarder.h"
#include "fs/kernel/coherence.h"
#include "fs/lifecycle/request_context.h"
#include "fs/lifetime/file_opener.h"

namespace etcfs::fs::forward {

template <class T>
using Forwarded = std::optional<Result<T>>;

class ForwardedCall {
 public:
  struct Deps {
    KernelCoherence& kernel;
    FileIo& io;
    const LeaseMonitor& lease;
    RemovedInodes& removed;
    const MetadataCache& cache;
    OpenFileTable& opens;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    FileOpener& opener;
    LookupBody& lookups;
    const Policy& policy;
    Activity& activity;
    const Routes& routes;
    Registrations& registrations;
    Forwarder& forwarder;
  };
  // `ino` is the inode, or the directory of the name.
  ForwardedCall(const Deps& deps, Ino ino, Use use)
      : d_(deps),
        ino_(ino),
        use_(use),
        activity_(deps.activity, ino.family(), use),
        route_(find_route()) {}

  static Use use_of_open(int open_flags);
  static Use use_of_read(std::uint64_t offset, std::size_t size, bool direct);
  static Use use_of_rename(const RenameRequest& asked);
  static Use use_of_write(const WriteRequest& write, bool direct);

  // Runs `forward`, which calls one of the members below, and else `execute`. If a service begins
  // while `execute` waits for its first lock, it starts again.
  template <class Forward, class Execute>
  auto run(Forward forward, Execute execute) -> decltype(execute()) {
    if (auto reply = forward()) return std::move(*reply);
    RequestContext* const request = RequestContext::current();
    if (!request || use_ == Use::kLocal || d_.routes.find(ino_.family())) return execute();
    bool dismissed = false;
    request->set_dismissed(&dismissed);
    auto result = execute();
    request->set_dismissed(nullptr);
    if (!dismissed || result || result.error() != Reason::kTooLate) return result;
    route_ = find_route();
    if (auto reply = forward()) return std::move(*reply);
    return execute();
  }

  Forwarded<Entry> lookup(KernelCoherence::Lookup& request, std::string_view name);
  Forwarded<AttrReply> getattr();
  Forwarded<std::string> getxattr(std::string_view name);
  Forwarded<OpenReply> open(const Caller& caller, int open_flags);
  Forwarded<ReadReply> read(std::uint64_t offset, std::size_t size);
  Forwarded<std::size_t> write(const Caller& caller, Handle handle, KernelCoherence::Write& request,
                               const WriteRequest& write);
  Forwarded<Created> create(const Caller& caller, std::string_view name, std::uint32_t mode,
                            int open_flags);
  Forwarded<void> unlink(const Caller& caller, std::string_view name);
  Forwarded<void> rename(const Caller& caller, KernelCoherence::Rename& request,
                         const RenameRequest& asked);
  // For OrphanReaper. True if the serving node has queued the file.
  bool reap() { return route_ && d_.forwarder.ask(*route_, {.kind = Kind::kReap, .ino = ino_}); }
  // The file's size in the last forwarded reply that the kernel has got.
  std::optional<std::uint64_t> told_size() const { return d_.registrations.told_size(ino_); }

 private:
  std::shared_ptr<Route> find_route() const {
    return may_forward(use_) ? d_.routes.find(ino_.family()) : nullptr;
  }
  bool is_routed() const;
  bool expect_entry();
  bool store_borrowed_files();
  Forwarder::Outcome ask(Request request);
  Result<Forwarder::Outcome> change(const Caller& caller, Request request);
  // Follows a change that has taken effect.
  Result<void> finish(const Caller& caller, Ino ino, Handle handle = 0, std::uint64_t value = 0);
  std::optional<Entry> find_entry(KernelCoherence::Lookup& request, std::string_view name);
  std::optional<Attr> find_attributes(std::string_view name);
  std::optional<Attr> subdirectory(Ino ino);
  OpenReply open_handle(Ino file, int open_flags);

  const Deps& d_;
  const Ino ino_;
  const Use use_;
  const Activity::Scope activity_;
  std::shared_ptr<Route> route_;
  Registrations::Expected expected_;
};

}  // namespace etcfs::fs::forward
