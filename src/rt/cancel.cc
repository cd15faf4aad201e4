#include "rt/cancel.h"

#include <set>

namespace etcfs::rt {
namespace {
thread_local std::set<const Fiber*> cancelled_fibers;
}  // namespace

CancelScope::~CancelScope() { cancelled_fibers.erase(fiber_); }

void CancelScope::cancel() { cancelled_fibers.insert(fiber_); }

bool cancelled(const Fiber* fiber) { return cancelled_fibers.contains(fiber); }

bool cancelled() { return !cancelled_fibers.empty() && cancelled(Runtime::current().self()); }

}  // namespace etcfs::rt
