// A thread that waits for a FUSE reply cannot be killed once the request has been read. It must
// therefore not share the descriptors whose closing ends that wait, or tells others of its death.
#pragma once

#include <functional>
#include <set>

namespace etcfs::os {

// From here on this thread has no files but these and the standard ones.
void keep_only_files(const std::set<int>& kept);

// Runs `work` on a new thread with only these files, and waits for it.
void run_with_files(const std::set<int>& kept, const std::function<void()>& work);

}  // namespace etcfs::os
