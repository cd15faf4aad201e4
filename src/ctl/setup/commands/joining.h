// How a host joins, which is the same for create, add, replace and join.
#pragma once

#include "ctl/setup/authority.h"
#include "ctl/setup/commands/coordinator.h"

namespace etcfs::ctl::setup {

Result<std::vector<Host>> parse_hosts(const Options& options);  // the operands and the witnesses

// Connects to a new host, unless it gets a file, and gives it what it lacks of its id and address.
Result<void> locate(Coordinator& c, Host& host);
// Prints all problems that these hosts have with the planned description, and fails if there is
// one.
Result<void> check_hosts(Coordinator& c, const Description& planned,
                         const std::vector<Host>& hosts);
void show_hosts(const Coordinator& c, const std::vector<Host>& hosts);

// The authority of --ca-key, which must be the one that has issued `certificate`.
Result<Authority> load_authority(const Options& options, const std::string& certificate);
using CredentialsOf = std::function<Result<Credentials>(const Host&)>;
CredentialsOf issued_by(const Authority& authority, const Options& options);

std::string join_file_of(const Options& options, const Host& host);
Result<Request> read_join_file(const std::string& path);
Result<void> write_join_files(Coordinator& c, const std::vector<Host>& hosts,
                              const CredentialsOf& credentials_of);

Result<void> install_hosts(Coordinator& c, const std::vector<Host>& hosts,
                           const CredentialsOf& credentials_of);
// Founders start together, and other members one after another.
Result<void> start_members(Coordinator& c, const std::vector<Host>& hosts);
// All steps for hosts that the description lists as joining.
Result<void> set_up_hosts(Coordinator& c, const std::vector<Host>& hosts,
                          const CredentialsOf& credentials_of);

std::vector<Host> hosts_with(std::vector<Host> hosts, bool Host::*role);

}  // namespace etcfs::ctl::setup
