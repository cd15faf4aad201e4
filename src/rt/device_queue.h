// Tells the event loop how many device requests are under way. With a deep queue, no program waits
// for the one completion that comes next, so the loop sleeps instead of polling (BusyPoll).
#pragma once

namespace etcfs::rt {

class Runtime;

void note_device_queue(Runtime& runtime, unsigned requests);

}  // namespace etcfs::rt
