// Remote: a command's connection to the agent on one machine.
#pragma once

#include <functional>
#include <memory>

#include "ctl/process/piped_child.h"
#include "ctl/setup/messages.h"

namespace etcfs::ctl::setup {

class Remote {
 public:
  // An empty destination is this machine. Returns once the agent has identified its host.
  static Result<std::unique_ptr<Remote>> connect(const std::string& ssh);

  const Facts& facts() const { return facts_; }
  Result<void> identify();
  // A failure of the step is in Reply::error, and one of the connection in the result.
  Result<Reply> ask(const Request& request, Time deadline = Time::max());

  Result<void> send(const Request& request);
  // Passes on the reply of each, as it arrives, until `take` fails.
  static Result<void> collect(const std::vector<Remote*>& remotes, Time deadline,
                              const std::function<Result<void>(std::size_t, Result<Reply>)>& take);

 private:
  std::optional<Result<Reply>> receive();  // does not block

  PipedChild child_;
  block::Fd errors_;
  std::string received_;
  Facts facts_;
};

}  // namespace etcfs::ctl::setup
