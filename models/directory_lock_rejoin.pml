/* A flock on a directory, whose holder's node is fenced
 * (docs/architecture/advisory-locks.md, D5 and D6; src/fs/advisory/host).
 *
 * Shows: a change that was made under the lock is stored, and its holder goes on, only if the other
 * node has not had the lock since.
 * Abstraction: node a has one program and can be fenced any number of times. Node b never fails.
 * Each sees the key at once; directory_locks.pml covers the watch and the race for a new lock.
 *
 * passes: AS_DESIGNED       the protocol
 * fails:  FREE_SUFFICES     a rejoin takes back any lock that is free
 * fails:  KEEPS_CHANGES     a rejoin repeats the changes under a lost lock
 * fails:  LOWERS_FIRST      a node lowers its entry before its dirty data is stored
 * fails:  LOWERS_IN_REJOIN  a node lowers its entry before it has repeated its changes
 */
mtype = { NOBODY, A, A_ENDED, B, SERVING, FENCED, REJOINING };

mtype entry = NOBODY;     /* the key in etcd */
mtype state = SERVING;    /* of node a */
bool locked, refused;     /* its program */
bool dirty, to_repeat;    /* a change in this epoch, or of the ended one */
bool has_holders;         /* DirectoryHolders knows who has made those changes */
bool outdated;            /* node b has had the lock since the program locked */
bool overtaken;           /* the same, since a change that is not stored yet */

#ifdef FREE_SUFFICES
#define IS_KEPT (entry == A_ENDED || entry == NOBODY)
#else
#define IS_KEPT (entry == A_ENDED)
#endif
#if defined(LOWERS_FIRST)
#define MAY_LOWER (state == SERVING)
#elif defined(LOWERS_IN_REJOIN)
#define MAY_LOWER (state != FENCED && !dirty)
#else
#define MAY_LOWER (state == SERVING && !dirty)
#endif

active proctype cluster() {
  do
  /* The program. */
  :: atomic { state == SERVING && !locked && (entry == NOBODY || entry == A) ->
       entry = A; locked = true; has_holders = true; refused = false; outdated = false }
  :: atomic { locked -> locked = false }
  :: atomic { state == SERVING && locked && !refused -> assert(!outdated); dirty = true }
  /* Node a. */
  :: atomic { state == SERVING && dirty -> assert(!overtaken); dirty = false }
  :: atomic { entry == A && !locked && MAY_LOWER -> entry = NOBODY; has_holders = false }
  :: atomic { state != FENCED ->
       state = FENCED; to_repeat = to_repeat || dirty; dirty = false;
       entry = (entry == A -> A_ENDED : entry) }
  :: atomic { state == FENCED ->
       state = REJOINING;
       if
       :: has_holders && IS_KEPT -> entry = A
       :: has_holders && !IS_KEPT ->
          refused = locked; has_holders = false;
#ifndef KEEPS_CHANGES
          to_repeat = false; overtaken = false
#endif
       :: else
       fi }
  :: atomic { state == REJOINING -> state = SERVING; dirty = to_repeat; to_repeat = false }
  /* Node b. The files' locks make it wait for the dirty data of a node that serves. */
  :: atomic { (entry == NOBODY || entry == A_ENDED) && !dirty ->
       entry = B; outdated = true; overtaken = to_repeat }
  :: atomic { entry == B -> entry = NOBODY }
  od
}
