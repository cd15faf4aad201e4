/* Cached pages under the shared lock (docs/architecture/kernel-caches.md, "Pages and writable descriptors").
 *
 * Shows: every read sees the last store through a mapping on any node (I6), although mmap and a store to a
 * cached page send no request.
 * Abstraction: one page. A release is one step; handover.pml has its parts. Each copy has a mark: has it the
 * last store?
 *
 * passes: AS_DESIGNED              the protocol
 * fails:  CACHED_WHILE_SHARED      a READ fills a page under S although a descriptor can map it
 * fails:  MAPPINGS_LOOKED_UP       the same, but only while /proc shows no mapping
 * fails:  MODE_CHOSEN_ONCE         a READ does not notice a descriptor that is opened meanwhile
 * fails:  OPENED_OVER_PAGES        an O_RDWR open is content with S although a page is cached
 * fails:  DOWNGRADE_KEEPS_PAGES    a downgrade leaves a clean page to a descriptor that can map it
 */
#define other (1 - me)
#define NONE 0
#define S 1
#define X 2

mtype = { kAbsent, kClean, kDirty };
mtype page[2] = kAbsent;
bool page_last[2];
bool stored_last = true;
byte held[2];
bool rdwr[2], mapped[2];
byte reading[2];             /* the mode that a READ into the page cache has chosen */

#if defined(CACHED_WHILE_SHARED)
#define needed S
#elif defined(MAPPINGS_LOOKED_UP)
#define needed (mapped[me] -> X : S)
#else
#define needed (rdwr[me] -> X : S)
#endif

#ifdef MODE_CHOSEN_ONCE
#define needed_for_reply reading[me]
#else
#define needed_for_reply needed
#endif

#ifdef OPENED_OVER_PAGES
#define may_open (held[me] != NONE)
#else
#define may_open (held[me] == X || held[me] == S && page[me] == kAbsent)
#endif

#ifdef DOWNGRADE_KEEPS_PAGES
#define downgrade_invalidates false
#else
#define downgrade_invalidates rdwr[me]
#endif

inline write_back() {
  if
  :: page[me] == kDirty -> stored_last = page_last[me]; page[me] = kClean
  :: else
  fi
}

active [2] proctype Node() {
  byte me = _pid;
end:
  do
  :: atomic { !rdwr[me] && may_open -> rdwr[me] = true }
  :: atomic { rdwr[me] -> mapped[me] = true }
  :: atomic { rdwr[me] -> write_back(); rdwr[me] = false; mapped[me] = false }
  :: atomic { page[me] != kAbsent -> assert(page_last[me]) }
  :: atomic { mapped[me] && page[me] != kAbsent ->
       stored_last = false; page_last[other] = false; page_last[me] = true; page[me] = kDirty }
  /* A direct READ. The kernel first writes its own dirty page back. */
  :: atomic { held[me] != NONE -> write_back(); assert(stored_last) }
  :: atomic { page[me] == kAbsent && reading[me] == NONE && held[me] >= needed -> reading[me] = needed }
  :: atomic { reading[me] != NONE ->
       if
       :: held[me] >= needed_for_reply -> page[me] = kClean; page_last[me] = stored_last
       :: else
       fi;
       reading[me] = NONE }
  :: atomic { held[me] == NONE && held[other] != X -> held[me] = S }
  :: atomic { held[other] == NONE -> held[me] = X }
  :: atomic { held[me] == X -> write_back();
       page[me] = (downgrade_invalidates -> kAbsent : page[me]); held[me] = S }
  :: atomic { held[me] != NONE -> write_back(); page[me] = kAbsent; held[me] = NONE }
  od
}
