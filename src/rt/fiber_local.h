// One pointer of storage per fiber, for the state of the request that the fiber serves.
#pragma once

namespace etcfs::rt {

// The current fiber's pointer. It starts as null, and its user resets it before the fiber ends.
void*& fiber_local();

}  // namespace etcfs::rt
