#include "fs/volumes/control_sessions.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kPollTime = 100ms;

// What has occupied a fiber throughout the last poll, if that is something that it does not
// control.
std::string_view lasting_wait(const rt::WaitAccount& account) {
  if (rt::now() - account.since() < kPollTime) return {};
  switch (account.cause()) {
    case rt::WaitCause::kLock:
      return "a lock that another node holds";
    case rt::WaitCause::kCommit:
    case rt::WaitCause::kEtcd:
    case rt::WaitCause::kHeartbeat:
      return "a reply from etcd";
    case rt::WaitCause::kDevice:
    case rt::WaitCause::kWriteback:
      return "the shared device";
    case rt::WaitCause::kSpace:
      return "the other nodes to return free space";
    default:
      return {};
  }
}

}  // namespace

ControlSessions::SessionRef ControlSessions::open(Handle handle) {
  SessionRef& session = sessions_[handle];
  if (!session) session = std::make_shared<Session>();
  return session;
}

meta::ControlReply ControlSessions::call(Handle handle, const meta::ControlRequest& request) {
  const SessionRef session = open(handle);
  session->task = {};
  return d_.service.serve(request, session->task, session->temporaries);
}

Result<void> ControlSessions::submit(Handle handle, std::string_view request) {
  Result<meta::ControlRequest> decoded = meta::decode_control_request(request);
  if (!decoded) return Reason::kInvalid;
  if (d_.lifecycle.closed()) return Reason::kShutdown;
  const SessionRef session = open(handle);
  if (std::exchange(session->running, true)) return Reason::kBusy;
  session->task = {};
  session->reply.reset();
  d_.lifecycle.spawn([this, session, request = std::move(*decoded)] {
    rt::WaitAccount waits;
    session->waits = &waits;
    session->reply = meta::encode(d_.service.serve(request, session->task, session->temporaries));
    session->waits = nullptr;
    session->running = false;
    session->ended.notify_all();
  });
  return {};
}

Result<void> ControlSessions::poll(Handle handle, volume::PollArgument& out) {
  const auto found = sessions_.find(handle);
  if (found == sessions_.end()) return Reason::kNoAttribute;
  const SessionRef session = found->second;
  session->ended.wait_until(rt::now() + kPollTime, [&session] { return !session->running; });
  const auto fill = [&out](const std::string& bytes) {
    out.length = static_cast<std::uint32_t>(bytes.copy(out.bytes.data(), out.bytes.size()));
  };
  if (session->running) {
    const Task::Progress& progress = session->task.progress();
    out.state = volume::PollArgument::kRunning;
    out.done = progress.done;
    out.total = progress.total;
    const std::string_view wait = session->waits ? lasting_wait(*session->waits) : "";
    fill(wait.empty() ? progress.phase : std::string(volume::kWaitingFor).append(wait));
    return {};
  }
  if (!session->reply) return Reason::kNoAttribute;
  fill(*session->reply);
  if (session->reply->erase(0, out.length).empty()) session->reply.reset();
  out.state =
      session->reply ? volume::PollArgument::kPartOfReply : volume::PollArgument::kEndOfReply;
  return {};
}

void ControlSessions::close(Handle handle) {
  if (const auto closed = sessions_.extract(handle)) closed.mapped()->task.cancel();
}

}  // namespace etcfs::fs
