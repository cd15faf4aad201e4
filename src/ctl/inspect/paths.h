// Translates between paths and inode numbers by reading etcd, so it never waits for a lock.
#pragma once

#include "ctl/session.h"
#include "volume/path_finder.h"

namespace etcfs::ctl {

volume::KeyReader reader_of(const Context& context);  // of the newest revision

// Visits the keys under a prefix page by page, each page at the newest revision. Blocks.
Result<void> for_each_key(const Context& context, const std::string& prefix,
                          const std::function<Result<void>(const meta::KeyValue&)>& visit);

// Resolves `path` from the directory `from`. kNotFound also if it meets a symbolic link. Blocks.
Result<Ino> resolve_path(const Context& context, Ino from, const std::string& path);

}  // namespace etcfs::ctl
