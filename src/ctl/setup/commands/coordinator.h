// Coordinator: what all commands share. It connects to hosts, runs steps on them, and keeps the
// newest description that any of them has reported. It reaches etcd only through the agent on one
// host, the gateway. All methods block, and every failure has a message.
#pragma once

#include <map>
#include <ostream>
#include <set>

#include "ctl/setup/commands/options.h"
#include "ctl/setup/commands/remote.h"

namespace etcfs::ctl::setup {

class Coordinator {
 public:
  // With `locks` it holds the lock of each connected host until it is destroyed.
  Coordinator(const Options& options, bool locks, std::ostream& out, std::ostream& err)
      : options_(options), locks_(locks), out_(options.json ? err : out), err_(err) {}

  const Options& options() const { return options_; }
  const Description& description() const { return description_; }
  const Survey& survey() const { return survey_; }

  // --- Connections
  Result<Remote*> connect(const std::string& ssh);  // empty: this machine
  // The steps for this host go to that machine.
  void assign(const Host& host, Remote& remote) { assigned_[host.id] = &remote; }
  // Fails if the machine cannot be reached, or is no longer this host.
  Result<Remote*> reach(const Host& host);
  std::vector<Host> reachable(std::vector<Host> hosts);

  // Makes this machine, or that of --via, the gateway, and takes the description that it has.
  Result<void> open();
  Result<void> open_with_quorum();  // also takes a survey
  void use_gateway(Remote& remote) { gateway_ = &remote; }
  void drop_gateway() { gateway_ = nullptr; }
  Remote* gateway() const { return gateway_; }
  void learn(const Description& description);  // if it is the first, or newer
  Result<void> take_survey();

  // --- Steps
  Request request(Step step, const std::string& host_id) const;
  using Fill = std::function<Result<void>(const Host&, Request&)>;
  // Prints "TITLE a, b" unless the title is empty, and runs the step on these hosts at once.
  // After a failure, the connections must not be used again.
  Result<void> run(std::string_view title, Step step, const std::vector<Host>& hosts,
                   const Fill& fill = {});
  Result<Reply> ask(Remote& remote, const std::string& name, const Request& request);
  // Stores a change of description(), unless etcd has a newer one.
  Result<void> change(const std::function<void(Description&)>& edit);

  // --- The user
  void say(std::string_view line) const;
  // False after --dry-run. A refusal is a failure.
  Result<bool> confirm(std::string_view word = "yes") const;

 private:
  Result<Remote*> connect_anew(const std::string& ssh);
  Result<void> take(const std::string& name, const Result<Reply>& reply);

  const Options& options_;
  const bool locks_;
  std::ostream &out_, &err_;
  std::vector<std::unique_ptr<Remote>> remotes_;
  std::map<std::string, Result<Remote*>> attempts_;  // by ssh destination
  std::map<std::string, Remote*> assigned_;          // by host id
  Remote* gateway_ = nullptr;
  Description description_;
  Survey survey_;
};

std::set<std::string> addresses_of(const std::string& ssh);

}  // namespace etcfs::ctl::setup
