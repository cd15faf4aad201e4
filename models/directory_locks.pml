/* A flock on a directory, which each kernel grants without a request
 * (docs/architecture/advisory-locks.md, "Locks on directories"; src/fs/advisory/host).
 *
 * Shows: a holder's write passes only if no other node has written since that holder took its lock.
 * Abstraction: two nodes with one program each, exclusive locks, and no failures. A node's watch lags
 * by up to three events. It may give the lock up at any time, as after a wrong sample.
 *
 * passes: AS_DESIGNED         the protocol
 * fails:  EXPOSURE_ENDS       an exposure ends with the other node's lock
 * fails:  COMMIT_SUFFICES     a node uses its lock before the watch has shown it
 * fails:  USED_WHILE_LEAVING  a node uses its lock while the release is in flight
 */
#define NOBODY 2

byte owner = NOBODY;               /* the key in etcd */
chan events[2] = [3] of { byte };
byte view[2] = NOBODY;
bool locked[2], proxy[2];          /* the kernel's flock */
bool exposed[2], leaving[2];
bool outdated[2];                  /* another node has written since the program locked */

inline commit(value) { owner = value; events[0]!value; events[1]!value }

#ifdef COMMIT_SUFFICES
#define HAS_LOCK (owner == me)
#else
#define HAS_LOCK (view[me] == me)
#endif
#ifdef USED_WHILE_LEAVING
#define MAY_WRITE (HAS_LOCK && !exposed[me])
#else
#define MAY_WRITE (HAS_LOCK && !exposed[me] && !leaving[me])
#endif

active [2] proctype node() {
  byte me = _pid;
  do
  /* The program. */
  :: atomic { !locked[me] && !proxy[me] -> locked[me] = true; outdated[me] = false }
  :: atomic { locked[me] -> locked[me] = false }
  :: atomic { locked[me] && MAY_WRITE -> assert(!outdated[me]); outdated[1 - me] = true }
  /* The watch. */
  :: atomic { nempty(events[me]) ->
       events[me]?view[me];
       if
       :: view[me] == 1 - me && !proxy[me] -> exposed[me] = true
#ifdef EXPOSURE_ENDS
       :: view[me] != 1 - me -> exposed[me] = false
#endif
       :: else
       fi;
       leaving[me] = leaving[me] && view[me] == me }
  /* The proxy. */
  :: atomic { !locked[me] && !proxy[me] -> proxy[me] = true; exposed[me] = false }
  :: atomic { proxy[me] && view[me] != 1 - me -> proxy[me] = false }
  /* The node's entry, by compare-and-swap. */
  :: atomic { view[me] == NOBODY && owner == NOBODY && nfull(events[0]) && nfull(events[1]) -> commit(me) }
  :: atomic { view[me] == me && !leaving[me] -> leaving[me] = true }
  :: atomic { leaving[me] && owner == me && nfull(events[0]) && nfull(events[1]) -> commit(NOBODY) }
  od
}
