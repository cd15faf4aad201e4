// StepAuthors: the process behind each uncommitted change of a name or an attribute. No member
// blocks.
#pragma once

#include <deque>
#include <map>
#include <utility>

#include "fs/lifecycle/request_context.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

class StepAuthors {
 public:
  explicit StepAuthors(const meta::CommitStream& stream) : stream_(stream) {}

  void note(StepNo step) {  // the current request has appended it
    while (!steps_.empty() && steps_.front().first <= stream_.last_committed()) steps_.pop_front();
    steps_.emplace_back(step, RequestContext::current_author());
  }
  std::map<StepNo, ProcessRef> all() const { return {steps_.begin(), steps_.end()}; }

 private:
  const meta::CommitStream& stream_;
  std::deque<std::pair<StepNo, ProcessRef>> steps_;
};

}  // namespace etcfs::fs
