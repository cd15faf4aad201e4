/* A fenced node A takes its advisory lock back and repeats an uncommitted write, while node B works
 * (docs/architecture/rejoin.md, src/fs/rejoin).
 *
 * Shows: A's program goes on, and A repeats the write, only if B has not had the lock since the fence.
 * A never overwrites B's data, and never publishes a file whose write was discarded.
 * Abstraction: one lock file and one data file. The lock is in A's memory, with or without a witness,
 * or in the key, or was released just before the fence. B may die once. etcd may compact at any time.
 *
 * passes: 1
 * fails:  NO_ERASE        B locks in memory and leaves the witness
 * fails:  NO_WAIT         B grants the lock before the witness's deletion has committed
 * fails:  KEEP_ENTRY      B locks through the key and leaves A's conflicting entry
 * fails:  SILENT_TEST     B finds the lock free by F_GETLK and leaves A's entry
 * fails:  HISTORY_FIRST   A reads the history before it takes the lock
 * fails:  TRUST_COMPACTED a compacted history counts as empty
 * fails:  NO_RELEASED     a released lock needs no proof
 * fails:  NO_VERSION      A repeats the write without checking the file
 * fails:  SERVE_FIRST     A serves before it has stopped the holder
 * fails:  NO_BARRIER      a rename ignores the discarded write
 */
mtype = { none, a, b };
bool in_key, released;           /* how A had the lock */
bool witness, entry;             /* etcd: the witness, and A's entry in the key */
bool history_b, compacted;       /* etcd: B has had X of the lock file */
bool erase_pending;              /* in B's commit stream */
bool b_wrote;                    /* etcd: the data file has changed */
mtype x = none, holder = none;   /* of the lock file: X and the advisory lock */
bool b_had_lock;
bool killed, serving, discarded;

proctype B() {
  do
  :: atomic { !in_key && x == none && holder == none -> x = b; history_b = true }
  :: atomic { x == b && witness -> erase_pending = true }
  :: atomic { erase_pending -> witness = false; erase_pending = false }
#if defined(NO_ERASE)
  :: atomic { x == b && holder == none -> holder = b; b_had_lock = true }
#elif defined(NO_WAIT)
  :: atomic { x == b && holder == none && (!witness || erase_pending) -> holder = b; b_had_lock = true }
#else
  :: atomic { x == b && holder == none && !witness -> holder = b; b_had_lock = true }
#endif
#ifdef KEEP_ENTRY
  :: atomic { in_key && holder == none -> holder = b; b_had_lock = true }
#else
  :: atomic { in_key && holder == none -> holder = b; b_had_lock = true; entry = false }
#endif
#ifdef SILENT_TEST
  :: atomic { in_key && holder == none -> b_had_lock = true }
#else
  :: atomic { in_key && holder == none -> b_had_lock = true; entry = false }  /* a test */
#endif
  :: atomic { holder == b -> holder = none }
  :: atomic { x == b && holder != b && !erase_pending -> x = none }
  :: b_wrote = true
  :: compacted = true
  :: atomic { erase_pending = false; x = (x == b -> none : x); holder = (holder == b -> none : holder) }; break
  od
}

#ifdef TRUST_COMPACTED
#define CLEAN_HISTORY (compacted || !history_b)
#else
#define CLEAN_HISTORY (!compacted && !history_b)
#endif

proctype A() {
  bool proven, early;
  early = CLEAN_HISTORY;
end:
  if
  :: atomic { in_key -> proven = entry && holder == none; holder = (proven -> a : holder) }
  :: atomic { !in_key && x == none -> x = a; holder = a; proven = witness };
#ifdef HISTORY_FIRST
     proven = proven || early
#else
     proven = proven || CLEAN_HISTORY
#endif
  fi;
#ifdef NO_RELEASED
  proven = proven || released;
#endif
  atomic {
    if
#ifdef NO_VERSION
    :: proven ->
#else
    :: proven && !b_wrote ->
#endif
       assert(!b_had_lock && !b_wrote)
    :: else -> discarded = true
    fi
  };
#ifdef SERVE_FIRST
  serving = true;
#endif
  killed = !proven && !released;
  serving = true
}

proctype Program() {
end:
  atomic { serving && !killed -> assert(released || !b_had_lock) };
#ifndef NO_BARRIER
end_refused:
  !discarded;
#endif
  assert(!discarded)  /* the rename */
}

init {
  if
  :: witness = true
  :: in_key = true; entry = true
  :: released = true
  :: skip
  fi;
  atomic { run A(); run B(); run Program() }
}
