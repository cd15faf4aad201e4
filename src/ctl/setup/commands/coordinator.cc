#include "ctl/setup/commands/coordinator.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/text.h"
#include "ctl/session.h"
#include "input/endpoint.h"
#include "meta/etcd/host_lookup.h"

namespace etcfs::ctl::setup {
namespace {

bool is_own_address(const std::string& address, const Facts& facts) {
  return input::is_loopback(address) || std::ranges::count(facts.addresses, address) > 0;
}

}  // namespace

std::set<std::string> addresses_of(const std::string& ssh) {
  return meta::etcd::system_resolver(ssh.substr(ssh.find('@') + 1));
}

Result<Remote*> Coordinator::connect(const std::string& ssh) {
  if (!attempts_.contains(ssh)) attempts_.emplace(ssh, connect_anew(ssh));
  return attempts_.at(ssh);
}

// Root needs no ssh for this machine. Two names of one machine share an agent, and so its lock.
Result<Remote*> Coordinator::connect_anew(const std::string& ssh) {
  if (!ssh.empty() && ::geteuid() == 0) {
    ETCFS_TRY(const auto here, Remote::connect({}));
    if (std::ranges::any_of(addresses_of(ssh), [&](const std::string& address) {
          return is_own_address(address, here->facts());
        }))
      return connect({});
  }
  ETCFS_TRY(std::unique_ptr<Remote> remote, Remote::connect(ssh));
  for (const auto& other : remotes_)
    if (other->facts().boot_id == remote->facts().boot_id) return other.get();
  if (locks_) {
    ETCFS_TRY(const Reply locked, remote->ask({.step = Step::kLock}));
    if (!locked.error.empty()) return Err(Reason::kBusy, locked.error);
    ETCFS_CHECK(remote->identify());
  }
  return remotes_.emplace_back(std::move(remote)).get();
}

Result<Remote*> Coordinator::reach(const Host& host) {
  if (const auto known = assigned_.find(host.id); known != assigned_.end()) return known->second;
  if (host.ssh.empty()) return Err(Reason::kUnavailable, "it was set up without ssh");
  ETCFS_TRY(Remote* const remote, connect(host.ssh));
  if (remote->facts().installed.host != host.id)
    return Err(Reason::kNotFound, "the machine of that name is not set up as this host");
  assign(host, *remote);
  learn(remote->facts().installed.description);
  return remote;
}

std::vector<Host> Coordinator::reachable(std::vector<Host> hosts) {
  std::erase_if(hosts, [this](const Host& host) { return !reach(host); });
  return hosts;
}

Result<void> Coordinator::open() {
  const std::string& via = options_.via;
  if (!via.empty() && !is_ssh_destination(via))
    return invalid("--via: " + in_quotes(via) + " is not [USER@]HOST");
  ETCFS_TRY(gateway_, via.empty() ? connect(via) : connect(via).context(via));
  const Installed& installed = gateway_->facts().installed;
  if (installed.host.empty())
    return invalid((via.empty() ? "this host" : via) +
                   " was not set up by 'etcfsctl cluster'; run the command on a host that was, or "
                   "name one with --via");
  assigned_[installed.host] = gateway_;
  learn(installed.description);
  return {};
}

Result<void> Coordinator::open_with_quorum() {
  ETCFS_CHECK(open());
  ETCFS_CHECK(take_survey());
  if (!survey_.no_quorum.empty())
    return Err(Reason::kUnavailable, survey_.no_quorum + "; see 'etcfsctl cluster recover'");
  if (!description_.formatted)
    return invalid("the cluster is not complete; repeat 'etcfsctl cluster create' or 'join'");
  return {};
}

void Coordinator::learn(const Description& description) {
  if (description_.id.empty() ||
      (description.id == description_.id && description.is_newer_than(description_)))
    description_ = description;
}

Result<void> Coordinator::take_survey() {
  ETCFS_TRY(Reply reply, ask(*gateway_, {}, request(Step::kSurvey, {})));
  survey_ = std::move(reply.survey);
  return {};
}

Request Coordinator::request(Step step, const std::string& host_id) const {
  return {.step = step,
          .description = description_,
          .host = host_id,
          .quota_bytes = options_.quota_bytes,
          .allow_data = options_.allow_data,
          .allow_pause = options_.allow_pause,
          .wait_s = std::chrono::ceil<std::chrono::seconds>(options_.wait).count()};
}

Result<void> Coordinator::take(const std::string& name, const Result<Reply>& reply) {
  const std::string subject = name.empty() ? "" : name + ": ";
  if (!reply) return Err(reply.error(), subject + reply.message());
  if (!reply->description.id.empty()) {
    ETCFS_CHECK(reply->description.validate());
    learn(reply->description);
  }
  for (const std::string& note : reply->notes) say("  " + subject + note);
  return reply->error.empty() ? Result<void>() : Err(Reason::kIo, subject + reply->error);
}

Result<Reply> Coordinator::ask(Remote& remote, const std::string& name, const Request& request) {
  Result<Reply> reply = remote.ask(request);
  ETCFS_CHECK(take(name, reply));
  return reply;
}

Result<void> Coordinator::run(std::string_view title, Step step, const std::vector<Host>& hosts,
                              const Fill& fill) {
  if (!title.empty() && !hosts.empty()) say(fmt::format("{} {}", title, names_of(hosts)));
  std::vector<Remote*> remotes;
  for (const Host& host : hosts) {
    ETCFS_TRY(remotes.emplace_back(), reach(host).context(host.name));
    Request filled = request(step, host.id);
    if (fill) ETCFS_CHECK(fill(host, filled));
    ETCFS_CHECK(remotes.back()->send(filled).context(host.name));
  }
  return Remote::collect(remotes, Time::max(), [&](std::size_t i, const Result<Reply>& reply) {
    return take(hosts[i].name, reply);
  });
}

Result<void> Coordinator::change(const std::function<void(Description&)>& edit) {
  Request proposal = request(Step::kStore, {});
  edit(proposal.description);
  ETCFS_CHECK(ask(*gateway_, {}, proposal));
  return {};
}

void Coordinator::say(std::string_view line) const { out_ << escape_controls(line) << std::endl; }

Result<bool> Coordinator::confirm(std::string_view word) const {
  if (options_.dry_run) return false;
  if (options_.yes || ask_user(fmt::format("Type '{}' to continue: ", word), word, out_, err_))
    return true;
  return invalid("nothing was done");
}

}  // namespace etcfs::ctl::setup
