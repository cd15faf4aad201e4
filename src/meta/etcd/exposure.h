// Finds out whether etcd lets any host on the network write.
#pragma once

#include <string>

#include "meta/etcd/etcd_kv.h"

namespace etcfs::meta {

// Returns an endpoint that listens beyond loopback, and that accepts a change of `key` from a
// client without a certificate and without a login. Empty if there is none.
//
// It tries the given endpoints and those that the members advertise, and changes nothing. It cannot
// see a firewall. Blocks the thread for up to `limit` for each endpoint that does not reply.
std::string find_open_endpoint(const EtcdOptions& options, const std::string& key, Nanos limit);

}  // namespace etcfs::meta
