#include "ctl/setup/commands/remote.h"

#include <array>

#include "base/write_all.h"
#include "ctl/process/programs.h"
#include "rt/rt.h"

namespace etcfs::ctl::setup {
namespace {

constexpr Nanos kLoginTime = 180s;  // the user may have to type a password
constexpr std::size_t kLongestReply = 16 * kMiB;

// Any login shell passes this on. sudo's own PATH may lack /usr/local/bin.
constexpr const char* kAgentCommand =
    R"sh(sh -c 'p=$(command -v etcfsctl) || { echo "etcfsctl is not installed" >&2; exit 1; }; )sh"
    R"sh([ "$(id -u)" = 0 ] && exec "$p" cluster agent; exec sudo -n "$p" cluster agent')sh";

Arguments agent_command(const std::string& ssh) {
  if (ssh.empty()) return {own_program(), "cluster", "agent"};
  return {"ssh", "-T", "-oConnectTimeout=10", "-oServerAliveInterval=5", "-oServerAliveCountMax=6",
          "--",  ssh,  kAgentCommand};
}

}  // namespace

Result<std::unique_ptr<Remote>> Remote::connect(const std::string& ssh) {
  auto remote = std::make_unique<Remote>();
  ETCFS_TRY(remote->errors_, memory_file());
  ETCFS_CHECK(remote->child_.start(agent_command(ssh), remote->errors_.get()));
  ETCFS_CHECK(remote->identify());
  return remote;
}

Result<void> Remote::identify() {
  ETCFS_TRY(Reply reply, ask({.step = Step::kIdentify}, rt::now() + kLoginTime));
  if (!reply.error.empty()) return invalid(reply.error);
  facts_ = std::move(reply.facts);
  return facts_.installed.host.empty() ? Result<void>() : facts_.installed.description.validate();
}

// If the agent has ended, receive() reports why.
Result<void> Remote::send(const Request& request) {
  if (write_all(child_.output(), encode(request) + '\n') || errno == EPIPE) return {};
  return system_failure("cannot send a request");
}

std::optional<Result<Reply>> Remote::receive() {
  std::array<char, 16 * kKiB> buffer{};
  const ssize_t got = ::read(child_.input(), buffer.data(), buffer.size());
  if (got <= 0 || received_.size() > kLongestReply) {
    const std::string ended = child_.close(), said = last_line(contents_of(errors_));
    return Err(Reason::kUnavailable, said.empty() ? "the connection has ended " + ended : said);
  }
  received_.append(buffer.data(), static_cast<std::size_t>(got));
  for (std::size_t end = 0; (end = received_.find('\n')) != received_.npos;) {
    const std::string line = received_.substr(0, end);
    received_.erase(0, end + 1);
    if (is_message(line)) return decode<Reply>(line).context("the reply");
  }
  return std::nullopt;
}

Result<void> Remote::collect(const std::vector<Remote*>& remotes, Time deadline,
                             const std::function<Result<void>(std::size_t, Result<Reply>)>& take) {
  std::vector<pollfd> pending;
  for (const Remote* remote : remotes) pending.push_back({remote->child_.input(), POLLIN, 0});
  for (std::size_t left = remotes.size(); left > 0;) {
    if (rt::now() > deadline) return Err(Reason::kTimeout, "the host does not reply");
    if (::poll(pending.data(), pending.size(), 1000) <= 0) continue;
    for (std::size_t i = 0; i < remotes.size(); ++i) {
      auto reply = pending[i].revents != 0 ? remotes[i]->receive() : std::nullopt;
      if (!reply) continue;
      pending[i].fd = -1;
      --left;
      ETCFS_CHECK(take(i, std::move(*reply)));
    }
  }
  return {};
}

Result<Reply> Remote::ask(const Request& request, Time deadline) {
  Result<Reply> reply = Reason::kUnavailable;
  ETCFS_CHECK(send(request));
  ETCFS_CHECK(collect({this}, deadline, [&reply](std::size_t, Result<Reply> arrived) {
    reply = std::move(arrived);
    return Result<void>();
  }));
  return reply;
}

}  // namespace etcfs::ctl::setup
