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

enum class Writer {
  kPermanent,  // the process must not fork afterwards
  kTransient,  // ends after each line, so that the process can fork; children inherit this mode
};

// From here on, a thread writes this process's lines, and what libraries print to `stderr`. Each
// such thread first runs `prepare`.
void start_queue(Writer writer, std::function<void()> prepare);

// Writes to standard error, directly if there is no queue. A full queue drops the line, and the log
// later says how many are missing. The caller waits 10 ms at most, or 100 ms for a transient
// writer, and not at all while the log is behind.
void enqueue(std::string text);

// The queue's thread runs `action` after the lines that are queued now.
void between_lines(std::function<void()> action);

std::uint64_t dropped_lines();  // by a full queue or a failed write

// Waits up to a second for the queued lines. False if the log is blocked.
bool drain_queue();

}  // namespace etcfs::log
