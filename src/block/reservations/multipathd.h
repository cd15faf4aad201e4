// The kernel only knows whether a map queues requests. multipathd ends that after no_path_retry.
#pragma once

#include <cstdint>
#include <functional>
#include <string>

namespace etcfs::block {

// The reply of this host's multipathd, or empty. Blocks the thread for up to a few seconds.
std::string ask_multipathd(const std::string& command);

// How long a queueing map holds requests without a path. Negative if no limit is known.
std::int64_t queueing_seconds(const std::string& map,
                              const std::function<std::string(const std::string&)>& ask);

}  // namespace etcfs::block
