/* A path operation on node B races with the removal of the file by node A
 * (docs/architecture/inode-lifetime.md, src/fs/kernel/inode_retainer.cc).
 *
 * Shows: a file that a LOOKUP has returned exists for as long as the kernel uses it, and it is deleted
 * in the end. Abstraction: one file and two lookups. A reply and a FORGET each take time. The lock
 * moves once. Eviction never removes an inode that is in use.
 *
 * passes: 1
 * passes: RESTART            B's process may restart, without its counts, while no reply is in flight
 * fails:  NO_COUNTS          only the kernel is asked, which has not yet seen a reply in flight
 * fails:  RESTART NO_PROBE   only the counts are consulted
 * fails:  HOLD_BEFORE_CLOSE  the hold is decided while lookups are still served
 * fails:  NO_EVICTION        a name that stays cached keeps the file for ever
 * fails:  LOOK_BEFORE_DROP   B looks for the orphan key before its hold is gone
 */
bool serves = true;          /* B answers lookups */
bool granted;                /* A has the lock */
bool hold, orphan, deleted;  /* etcd */
byte counted;                /* B's lookup count */
byte in_flight, nlookup, users, forgets;  /* B's kernel */

#if defined(NO_COUNTS)
#define IN_USE (nlookup > 0)
#elif defined(NO_PROBE)
#define IN_USE (counted > 0)
#else
#define IN_USE (counted > 0 || nlookup > 0)
#endif

active [2] proctype Caller() {
end:
  atomic { serves -> counted++; in_flight++ };
  atomic { in_flight--; nlookup++; users++ };
  atomic { assert(!deleted); users-- }
}

active proctype Kernel() {
end:
  do
#ifndef NO_EVICTION
  :: atomic { !serves && nlookup > 0 && users == 0 -> forgets = forgets + nlookup; nlookup = 0 }
#endif
  :: atomic { forgets > 0 -> counted = (counted > forgets -> counted - forgets : 0); forgets = 0 }
#ifdef RESTART
  :: atomic { !serves && counted > 0 && in_flight == 0 -> counted = 0 }
#endif
  od
}

active proctype NodeB() {
  bool found;
#ifdef HOLD_BEFORE_CLOSE
  hold = IN_USE; serves = false;
#else
  serves = false; hold = IN_USE;
#endif
  granted = true;
end:
  hold && !IN_USE;
#ifdef LOOK_BEFORE_DROP
  found = orphan; hold = false;
#else
  hold = false; found = orphan;
#endif
  deleted = deleted || found
}

active proctype NodeA() {
  granted;
  orphan = true;
  deleted = deleted || !hold
}

active proctype End() {
  timeout -> assert(deleted)
}
