// Inside of Session, for its parts: session.cc reads and serves; session_state.cc answers, refuses
// or keeps requests where the Filesystem cannot be asked. Only its parts include this.
#pragma once

#include <sys/uio.h>

#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <string_view>
#include <vector>

#include "base/assert.h"
#include "block/device.h"
#include "fuse/caller_info.h"
#include "fuse/holders/late_calls.h"
#include "fuse/kill_watch.h"
#include "fuse/recovery/request_journal.h"
#include "fuse/request.h"
#include "fuse/scheduling/fair_share.h"
#include "fuse/session.h"

namespace etcfs::fuse {

struct RequestBuffer {
  std::byte* data() const { return slot.data(); }

  RequestJournal::Slot slot;
  bool replayed = false;  // an earlier process has read the request
  bool touched = false;   // all pages of the slot are mapped
  bool staged = false;    // the request is a large WRITE, whose bytes are in `written`
  // Where the bytes of a large WRITE are, if it was staged: the file takes them over as they are.
  block::Buffer written;
};

struct Session::Impl final : Connection {
  Impl(rt::Runtime& rt, fs::Filesystem& filesystem, SessionOptions opts)
      : Connection(filesystem, std::move(opts)), runtime(rt), group(rt, "fuse") {}

  // A fiber that reads and serves.
  struct Worker {
    rt::Fiber* fiber = nullptr;
    bool woken = false;
  };

  void wake_reader();
  void work();
  bool wait_for_work(Worker& self);
  enum class Got { kRequest, kNothing, kGone };
  Got read_request(RequestBuffer& buffer, std::size_t& bytes);
  bool stage_payload(RequestBuffer& buffer);
  ssize_t read_staged(RequestBuffer& buffer);
  void await_turn(const RequestBuffer& buffer);
  void serve_in_order(RequestBuffer& buffer, std::size_t bytes);
  void serve(RequestBuffer& buffer, std::size_t bytes);
  void answer_init(std::span<const std::byte> request);
  void handle(RequestBuffer& buffer);
  bool answer_refusal(const fuse_in_header& header);
  bool answer_search(const fuse_in_header& header);
  bool answer_barred(const fuse_in_header& header);
  void refuse_change(const fuse_in_header& header);
  bool answer_overtaken(const fuse_in_header& header);
  Result<void> sync_when_serving();
  bool keep(const fuse_in_header& header);
  bool answer_dying(const fuse_in_header& header);
  fs::MountSummary current_summary() const { return paused ? summary : fs->summary(); }
  bool answer_paused(const fuse_in_header& header);
  void reply_raw(const fuse_in_header& header, int error, std::span<const std::byte> payload = {});
  void end_connection(std::string_view why);
  bool reply(std::uint64_t unique, int error, ReplyParts payload) override;

  void resume_mount();
  void release(const RequestBuffer& buffer);

  rt::Runtime& runtime;
  std::optional<RequestJournal> journal;  // from start() on
  rt::Group group;
  FairShare fair_share{group};
  int fd = -1;  // from start() until stop()
  std::function<void()> on_gone;
  bool gone = false;
  bool stopping = false;
  bool hold_destroy = true;
  std::optional<fuse_in_header> destroy;  // not answered yet
  std::optional<Reason> refusal;
  bool paused = false, failed = false, fail_kept_changes = false;
  std::set<std::uint32_t> searching;  // threads of DescriptorSearch
  std::uint64_t tenure = 0;           // of how many Filesystems this is the next
  std::size_t handling = 0;           // handlers that may use fs
  rt::Condition handled, resumed;
  fs::MountSummary summary;  // while paused
  bool stale_pages = false;
  std::uint64_t resumes = 0;
  LateCalls late_calls;
  KillWatch kill_watch{
      {is_dying, is_exiting, [this](const auto& header) { reply_raw(header, EINTR); }}};
  Counters counters;

  std::vector<Worker*> idle;  // the last to come is the first to go: its stack is warm
  unsigned readers = 0;       // fibers that are about to read
  int more_hint = 0;          // > 0: a second read after a request has paid lately
  int writes_expected = 0;    // > 0: large WRITEs have come lately
  block::Buffer staging;      // receives the next payload; all its pages are mapped
  unsigned touched_slots = 0;

  KernelFeatures kernel;
  std::vector<std::byte> inherited_init;  // not empty: of a mount that another process has served
  bool ready = false;
  rt::Condition ready_changed;
};

}  // namespace etcfs::fuse
