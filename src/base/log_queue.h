// The log queue: a thread writes the log, so that a blocked log stops no other thread.
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <string_view>

#include "base/log.h"

namespace etcfs::log {

// The line as the log shows it: with the time, the level and a newline.
std::string stamped(Level level, std::string_view line);

// From here on, a thread writes this process's lines to standard error. It first runs `prepare`.
// The process must not fork afterwards.
void start_queue(std::function<void()> prepare);

// False if there is no queue. A full queue drops the line, and the log later says how many are
// missing. The caller waits 10 ms at most, and not at all while the log is behind.
bool enqueue(std::string text);

// The queue's thread runs `action` after the lines that are queued now.
void between_lines(std::function<void()> action);

std::uint64_t dropped_lines();  // by a full queue or a failed write

// Before an exit: waits up to a second for the queued lines.
void drain_queue();

}  // namespace etcfs::log
