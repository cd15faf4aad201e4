/* The kernels' caches and the visibility of changes while a node serves a family
 * (docs/architecture/forwarding.md, "Kernel caches"; src/fs/forward/services.h, executor.h).
 *
 * Shows: after a change has returned, no kernel shows the state before it (I6), and the sender sees
 * nothing that the death of the serving node could undo.
 * Abstraction: one file, whose version stands for its name, attributes and data. The sender changes it
 * once, and the serving node once. The service may end at any time.
 *
 * passes: AS_DESIGNED              the protocol
 * fails:  STARTS_WITH_COPIES       the service begins without a release
 * fails:  SERVER_GIVES_TIMEOUTS    the serving node's replies are cached during the service
 * fails:  SENDER_GIVES_TIMEOUTS    the sender's are
 * fails:  PAGES_KEPT               a forwarded write leaves the serving node's pages
 * fails:  READ_NOT_HELD            a READ can bring a page back before that write
 * fails:  TENURE_CHECKED_EARLY     a write that has waited takes effect after the end of the service
 * fails:  SHOWS_UNCOMMITTED        a reply does not wait for the commit of what it shows
 */

#define NONE 255

byte version, committed, returned;
bool served, writing;
byte attributes = 0, page = 0;  /* in the serving node's kernel */
byte sender_attributes = NONE;

active proctype Service() {
  atomic {
#ifndef STARTS_WITH_COPIES
    attributes = NONE; page = NONE;
#endif
    served = true };
  served = false
}

active proctype ForwardedWrite() {
  byte mine;
end:
  atomic { served -> writing = true };
#ifndef PAGES_KEPT
  page = NONE;
#endif
  atomic {
    if
#ifdef TENURE_CHECKED_EARLY
    :: true -> version++; mine = version
#else
    :: served -> version++; mine = version
    :: else
#endif
    fi;
    writing = false };
  atomic { committed >= mine -> if :: mine > returned -> returned = mine :: else fi }
}

/* The kernel applies its own change to its caches. */
active proctype LocalWrite() {
  atomic { version++; returned = version; attributes = NONE; page = NONE }
}

active proctype Commit() {
end:
  do
  :: atomic { committed < version -> committed++ }
  od
}

active proctype LocalReader() {
end:
  do
  :: atomic { attributes != NONE -> assert(attributes >= returned) }
  :: atomic { page != NONE -> assert(page >= returned) }
#ifdef SERVER_GIVES_TIMEOUTS
  :: atomic { attributes == NONE -> attributes = version }
#else
  :: atomic { attributes == NONE && !served -> attributes = version }
#endif
#ifdef READ_NOT_HELD
  :: atomic { page == NONE -> page = version }
#else
  :: atomic { page == NONE && !writing -> page = version }
#endif
  od
}

active proctype ForwardedRead() {
  byte seen;
end:
  atomic { served -> seen = version };
#ifndef SHOWS_UNCOMMITTED
  committed >= seen;
#endif
  assert(committed >= seen);
#ifdef SENDER_GIVES_TIMEOUTS
  sender_attributes = seen;
#endif
  assert(sender_attributes >= returned)
}
