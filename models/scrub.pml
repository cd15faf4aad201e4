/* Reclaiming a leaked block (docs/architecture/scrubber.md, src/cluster/scrub).
 *
 * Shows: the scrubber frees a block at most once, and never one that a file has or may get back,
 * however its reads interleave with allocation, moving extents, truncation, arena handover and the
 * takeover of the pass. A scrubber that dies is one that takes no further step.
 * Abstraction: one block, two files of two records each, two scrubbers. Only the verifying scan is
 * modelled: the first scan may nominate any block.
 *
 * passes: AS_DESIGNED        the protocol
 * fails:  IGNORE_HISTORY     a bit counts that was cleared or set during the scan
 * fails:  TORN_FILE          the records of a file are read at different revisions
 * fails:  FREED_FIRST        freed/ is read before the files
 * fails:  NO_CLAIM_COMPARE   a scrubber that has lost the pass may still free
 * fails:  IGNORE_DAMAGE      blocks are freed although a record is unreadable
 * fails:  SKIP_ALLOCATOR     the owner's map in memory is not consulted
 * fails:  SKIP_SYNC          the scan starts before the owner's steps have committed
 */
#define NONE 4

/* In etcd. */
bool used, freed, damaged;  /* damaged: the block's file has an unreadable record */
byte record = NONE;         /* that names the block; record / 2 is the file */
byte claim;
/* In the memory of the arena's owner. */
bool published, uncommitted;
/* By scrubber: the bit has changed since its scan began. */
bool changed[2];

inline store(value) {
  changed[0] = changed[0] || used != value;
  changed[1] = changed[1] || used != value;
  used = value
}

proctype Nodes() {
end:
  do
  :: atomic { !published -> published = true; uncommitted = true }
  :: atomic { uncommitted -> uncommitted = false; store(true); if :: record = 0 :: record = 2 fi }
  /* An extent moves between the inode and x/, or between two x/ records. */
  :: atomic { record != NONE -> record = record ^ 1 }
  /* Truncation, deletion or defragmentation, by the arena's owner or by another node. */
  :: atomic { record != NONE -> record = NONE; store(false); published = false }
  :: atomic { record != NONE -> record = NONE; freed = true }
  :: atomic { freed -> freed = false; store(false); published = false }
  /* The arena changes owner, after a release or a death. */
  :: atomic { uncommitted = false; published = used }
  od
}

proctype Scrubber(bit me) {
  bool owned;
  claim = me;
#ifndef SKIP_ALLOCATOR
end_allocator:
  published;
#endif
#ifndef SKIP_SYNC
  !uncommitted;
#endif
  changed[me] = false;
#ifdef FREED_FIRST
  owned = freed;
#endif
#ifdef TORN_FILE
  owned = owned || record == 0;
  owned = owned || record == 1;
#else
  owned = owned || record / 2 == 0;
#endif
  owned = owned || record / 2 == 1;
#ifndef IGNORE_DAMAGE
  owned = owned || damaged;
#endif
  atomic {
#ifndef FREED_FIRST
    owned = owned || freed;
#endif
#ifndef IGNORE_HISTORY
    owned = owned || changed[me];
#endif
    owned = owned || !used
  };
  atomic {
#ifndef NO_CLAIM_COMPARE
    owned = owned || claim != me;
#endif
    if
    :: !owned ->
       assert(used && published && record == NONE && !uncommitted && !freed && !damaged);
       freed = true
    :: else
    fi
  }
}

init {
  atomic {
    if
    :: skip
    :: used = true; published = true                  /* a leak */
    :: used = true; published = true; damaged = true
    :: used = true                                    /* set behind the owner's back */
    fi;
    run Nodes(); run Scrubber(0); run Scrubber(1)
  }
}
