// The agent: `etcfsctl cluster agent` runs the steps that it reads from its standard input, which
// is a pipe from a command on this host or from sshd. It ends with that input.
#pragma once

namespace etcfs::ctl::setup {

int run_agent();  // in a fiber; returns the exit status

}  // namespace etcfs::ctl::setup
