/* Handing a lock over with write-behind and kernel caches (design sections 5 and 7, src/fs/handoff/,
 * docs/architecture/family-locks.md).
 *
 * Shows: of two nodes at most one has X (I3); whatever a process reads, from the kernel's page or from the
 * daemon, is what was written last on any node, mapped stores included (I6).
 * Abstraction: one file of one page, X only, nobody dies (fencing.pml). Instead of bytes each copy of the page
 * has a mark: has it the last write? A write makes the writer's copy the only one that has. Steps and
 * transactions take any time; outcomes are known (commit_stream.pml).
 *
 * passes: AS_DESIGNED                   the protocol
 * fails:  CACHE_KEPT                    the kernel's page is not dropped before the release
 * fails:  ONE_PASS                      no second pass, though a request was answered during the first
 * fails:  SERVED_AFTER_PASS             requests are still served between the clean pass and the release
 * fails:  WITHOUT_PIN_WAIT              a write that had begun is not waited for
 * fails:  LATE_WRITE_CACHED             ... is waited for, but leaves its page in the kernel
 * fails:  RELEASE_BEFORE_FLUSH          the release is committed before the data is published
 * fails:  WITHOUT_TAKE_COMPARE          taking does not compare the records with those judged
 * fails:  LOADED_BEFORE_GRANT           what was read before the grant counts
 */
#define other (1 - me)

/* Copies of the page, and whether each has the last write. */
mtype = { kNone, kClean, kDirty };
mtype page[2] = kNone;       /* in each kernel; dirty by a mapped store */
bool page_last[2];
bool memory_last[2];         /* what each daemon would answer */
bool stored_last = true;     /* on the device, by the extents in etcd */
bool sent_last[2];           /* on the device, by a step of that node that is on its way */

bool record[2];              /* lock/<family>/<node> in etcd */
bool want[2];

/* What each daemon knows. */
bool held[2], closed[2];
bool unwritten[2];           /* dirty data in the daemon */
bool answered[2];            /* a request was answered since the pass began */
bool writing[2];             /* a WRITE has begun: it has a pin */
bool publishing[2];          /* that step is in the stream */

inline wrote() {             /* the caller then marks its own copy */
  page_last[0] = false; page_last[1] = false;
  memory_last[0] = false; memory_last[1] = false;
  sent_last[0] = false; sent_last[1] = false;
  stored_last = false
}

#define served (held[me] && !closed[me])

/* Processes of one node, its kernel, and the daemon's answers. */
proctype Client(byte me) {
end:
  do
  :: atomic { page[me] != kNone -> assert(page_last[me]) }           /* read from the cache */
  :: atomic { page[me] != kNone ->                                   /* mapped store: no request */
       assert(page_last[me]); wrote(); page_last[me] = true; page[me] = kDirty }
  :: atomic { page[me] == kNone && served ->                         /* READ */
       assert(memory_last[me]);
       page[me] = kClean; page_last[me] = memory_last[me]; answered[me] = true }
  :: atomic { page[me] != kDirty && served && !writing[me] -> writing[me] = true }  /* WRITE begins */
  :: atomic { writing[me] && page[me] != kDirty ->                   /* ... and is answered */
       assert(memory_last[me]);
       wrote(); memory_last[me] = true; unwritten[me] = true;
       writing[me] = false; answered[me] = true;
#ifndef LATE_WRITE_CACHED
       if
       :: closed[me] || !held[me] -> page[me] = kNone
       :: else -> page[me] = kClean; page_last[me] = true
       fi
#else
       page[me] = kClean; page_last[me] = true
#endif
     }
  od
}

/* inval_inode: a dirty page comes as a WRITE, which is served in every state. */
inline drop_page() {
  atomic {
    if
    :: page[me] == kDirty -> memory_last[me] = page_last[me]; unwritten[me] = true
    :: else
    fi;
    page[me] = kNone
  }
}

/* Write-back: the data is on the device, the step that publishes it is in the stream. */
inline flush() {
  atomic {
    if
    :: unwritten[me] -> unwritten[me] = false; publishing[me] = true; sent_last[me] = memory_last[me]
    :: else
    fi
  }
}

proctype Daemon(byte me) {
  bool looked;
end:
  do
  /* Taking: judge by a view, then one transaction. */
  :: atomic { !held[me] && !want[me] -> want[me] = true }
  :: atomic { !held[me] && want[me] && !record[other] && !looked -> looked = true;
#ifdef LOADED_BEFORE_GRANT
       memory_last[me] = stored_last
#endif
     }
  :: atomic { looked -> looked = false;
       if
#ifndef WITHOUT_TAKE_COMPARE
       :: record[other]
#endif
       :: else ->
          record[me] = true; assert(!record[other]);
          want[me] = false; held[me] = true;
#ifndef LOADED_BEFORE_GRANT
          memory_last[me] = stored_last
#endif
       fi }
  /* Write-back at any time. */
  :: held[me] && unwritten[me] && !publishing[me] -> flush()
  /* Giving up. */
  :: held[me] && want[other] ->
#ifndef CACHE_KEPT
     do
     :: answered[me] = false;
        drop_page();
        flush();
#ifdef ONE_PASS
        break
#else
        /* From a clean pass to closing nothing blocks. */
        atomic {
          if
          :: !answered[me] ->
#ifndef SERVED_AFTER_PASS
             closed[me] = true;
#endif
             break
          :: else
          fi
        }
#endif
     od;
#endif
#ifndef SERVED_AFTER_PASS
     closed[me] = true;
#endif
#ifndef WITHOUT_PIN_WAIT
     !writing[me];
#endif
     flush();
#ifndef RELEASE_BEFORE_FLUSH
     !publishing[me];                            /* the release is a later step of the same stream */
#endif
     atomic { record[me] = false; held[me] = false; closed[me] = false }
  od
}

/* The commit streams. */
active proctype Streams() {
end:
  do
  :: atomic { publishing[0] -> publishing[0] = false; stored_last = sent_last[0] }
  :: atomic { publishing[1] -> publishing[1] = false; stored_last = sent_last[1] }
  od
}

init {
  atomic { run Client(0); run Client(1); run Daemon(0); run Daemon(1) }
}
