/* A fenced node A takes its advisory lock back and repeats its uncommitted changes, while node B works
 * (docs/architecture/rejoin.md, src/fs/rejoin).
 *
 * Shows: the lock's holder goes on, and A repeats a write that the lock covers, only if B has had no conflicting
 * lock since the fence. A never overwrites B's data, and never publishes a file whose write was discarded.
 * A stored proof survives compatible locks. No write is discarded and no process stopped without a cause, and
 * no process keeps a lock after its write was discarded. No removal that depends on a discarded write takes
 * effect, and an unrelated one always does. An old descriptor does not overwrite what B wrote during the fence.
 * Abstraction: one contested lock file, one write and one later change of a name. The lock is shared or
 * exclusive. It is in A's memory, with or without a witness, or in the key, or was released just before the
 * fence. The writer is the holder, its descendant or a bystander, and has a second lock that nobody wants.
 * The writer's script removes its input, before the fence or after the rejoin; so does an unrelated service. The
 * writer may exit before its lookup. The serving process may be replaced, and a process has an old descriptor.
 * B may run release 0.3, which stores no placeholder, and may die once. etcd may compact at any time.
 *
 * passes: 1
 * fails:  NO_ERASE        B locks in memory and leaves the witness
 * fails:  NO_WAIT         B grants the lock before the witness's deletion has committed
 * fails:  NO_PLACEHOLDER  B deletes the witness and stores nothing in its place
 * fails:  KEEP_ENTRY      B locks through the key and leaves A's conflicting entry or placeholder
 * fails:  SILENT_TEST     B finds the lock free by F_GETLK and leaves A's entry
 * fails:  HISTORY_FIRST   A reads the history before it takes the lock
 * fails:  TRUST_COMPACTED a compacted history counts as empty
 * fails:  NO_RELEASED     a released lock needs no proof
 * fails:  ONLY_HOLDER     a lock does not cover the holder's descendants
 * fails:  TRUST_UNKNOWN   an unidentified writer counts as a bystander
 * fails:  ALL_OR_NOTHING  a lock without proof covers every change
 * fails:  NO_VERSION      A repeats the write without checking the file
 * fails:  NAMES_GO_ON     A repeats a name that follows a discarded write
 * fails:  NO_LOOKAHEAD    A repeats the removal before it has examined the buffered write
 * fails:  ONLY_WRITER     A bars the writer and not its service
 * fails:  NO_SESSION      a writer that exits before its lookup has no service
 * fails:  BAR_ALL         A bars every service
 * fails:  NO_JOURNAL      the next serving process forgets the bar
 * fails:  OLD_DESCRIPTOR  an old descriptor goes on writing
 * fails:  KEEP_WRITER     a writer whose data is discarded keeps its other lock
 * fails:  SERVE_FIRST     A serves before it has stopped the holder
 * fails:  NO_BARRIER      a rename ignores the discarded write
 */
mtype = { none, a, b, itself, descendant, bystander };
bool in_key, released, shared;   /* how A had the lock */
bool had_proof;                  /* in etcd, at the fence */
mtype writer;
bool identified, after_lock;     /* of the write */
bool witness, entry;             /* etcd: the witness, and A's entry or placeholder in the key */
bool history_b, compacted;       /* etcd: B has had X of the lock file */
bool erase_pending, put_pending; /* in B's commit stream, in this order */
bool b_wrote;                    /* etcd: the data file has changed */
mtype x = none, holder = none;   /* of the lock file: X, and the advisory lock unless B's is compatible */
bool b_had_lock;                 /* a conflicting one */
bool b_old, b_died;
bool killed, writer_killed, serving, discarded;
bool barred, others_barred, outdated, b_wrote_in_fence;

#define IN_MEMORY (x == b && !in_key && !put_pending)
#if defined(NO_ERASE)
#define ERASED true
#elif defined(NO_WAIT)
#define ERASED (!witness || erase_pending)
#else
#define ERASED (!witness)
#endif

proctype B() {
  do
  :: atomic { !in_key && x == none && holder == none -> x = b; history_b = true }
#ifdef NO_PLACEHOLDER
  :: atomic { x == b && witness -> erase_pending = true }
#else
  :: atomic { x == b && witness -> erase_pending = true; put_pending = !b_old }
#endif
  :: atomic { erase_pending -> witness = false; erase_pending = false }
  :: atomic { put_pending && !erase_pending -> in_key = true; entry = true; put_pending = false }
  :: atomic { IN_MEMORY && holder == none && ERASED -> holder = b; b_had_lock = true }
#ifdef KEEP_ENTRY
  :: atomic { in_key && holder == none -> holder = b; b_had_lock = true }
#else
  :: atomic { in_key && holder == none -> holder = b; b_had_lock = true; entry = false }
#endif
  :: atomic { in_key && holder == none ->  /* a shared lock, and its release */
       b_had_lock = b_had_lock || !shared; entry = entry && shared }
#ifdef SILENT_TEST
  :: atomic { in_key && holder == none -> b_had_lock = true }
#else
  :: atomic { in_key && holder == none -> b_had_lock = true; entry = false }  /* a test */
#endif
  :: atomic { holder == b -> holder = none }
  :: atomic { x == b && holder != b && !erase_pending && !put_pending -> x = none }
  :: b_wrote = true
  :: compacted = true
  :: atomic { b_died = put_pending; erase_pending = false; put_pending = false;
              x = (x == b -> none : x); holder = (holder == b -> none : holder) }; break
  od
}

#ifdef TRUST_COMPACTED
#define CLEAN_HISTORY (compacted || !history_b)
#else
#define CLEAN_HISTORY (!compacted && !history_b)
#endif

#define UNDER_LOCK (after_lock && writer != bystander)
#if defined(ONLY_HOLDER)
#define COVERED (after_lock && (!identified || writer == itself))
#elif defined(TRUST_UNKNOWN)
#define COVERED (after_lock && identified && writer != bystander)
#elif defined(ALL_OR_NOTHING)
#define COVERED true
#else
#define COVERED (after_lock && (!identified || writer != bystander))
#endif

proctype A() {
  bool proven, early, named;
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
  assert(proven || b_had_lock || !had_proof || b_old || b_died);
#ifdef NO_RELEASED
  proven = proven || released;
#endif
  atomic {
    if
#ifdef NO_VERSION
    :: proven || !COVERED ->
#else
    :: (proven || !COVERED) && !b_wrote ->
#endif
       assert(!(UNDER_LOCK && b_had_lock) && !b_wrote)
    :: else ->
       discarded = true;
       assert(b_wrote || (!proven && (UNDER_LOCK || !identified)))
    fi;
    b_wrote_in_fence = b_wrote;
#ifndef OLD_DESCRIPTOR
    outdated = b_wrote;
#endif
  };
#if defined(NAMES_GO_ON)
  named = true;
#elif defined(NO_LOOKAHEAD)
  named = proven || !COVERED;
#else
  named = !discarded;
#endif
  assert(!(named && discarded));
#ifdef SERVE_FIRST
  serving = true;
#endif
#if defined(NO_SESSION)
  barred = discarded && identified;
#elif !defined(ONLY_WRITER)
  barred = discarded;
#endif
#ifdef BAR_ALL
  others_barred = discarded;
#endif
  killed = !proven && !released;
#ifndef KEEP_WRITER
  writer_killed = discarded;
#endif
  serving = true
}

proctype Holder() {
end:
  atomic { serving && !killed -> assert(released || !b_had_lock) };
#ifndef NO_BARRIER
end_refused:
  !discarded;
#endif
  assert(!discarded)  /* the rename */
}

proctype Writer() {
end:
  atomic { serving -> assert(writer_killed == discarded) }
}

proctype Programs() {
end:
  serving;
#ifdef NO_JOURNAL
  if :: barred = false :: skip fi;
#endif
  atomic {
    assert(barred == discarded);  /* the script's removal fails */
    assert(!others_barred);
    assert(outdated == b_wrote_in_fence)
  }
}

inline choose(flag) { if :: flag = true :: skip fi }

init {
  atomic {
    if
    :: witness = true; choose(released)
    :: in_key = true; entry = true
    :: choose(released)
    fi;
    had_proof = witness || entry;
    if :: writer = itself :: writer = descendant :: writer = bystander fi;
    choose(shared); choose(identified); choose(after_lock); choose(b_old);
    run A(); run B(); run Holder(); run Writer(); run Programs()
  }
}
