/* The overwrite reserve (docs/space.md, src/fs/file/space_admission.cc).
 *
 * Shows: the count that decides on ENOSPC never falls below the reserve, so no overwrite is refused,
 * however growth, overwrites, arena handovers and crashes interleave.
 * Abstraction: two nodes, two arenas, blocks as numbers. arenas.pml covers quarantine and block contents.
 *
 * passes: AS_DESIGNED               the protocol
 * fails:  ADMIT_BY_CLUSTER_COUNT    growth checks the count in etcd, not the node's own arenas
 * fails:  RELEASE_WHILE_RESERVED    an arena changes owner while dirty data has a reservation in it
 * fails:  COUNT_WITHOUT_FREED       the count ignores blocks that wait under freed/
 */
#define SIZE 3
#define RESERVE 2
#define NOBODY 2

byte owner[2] = NOBODY, vacant[2] = SIZE, freed[2];  /* by arena, in etcd */
byte growing[2], overwriting[2];                     /* by node: reservations of dirty data */

#define used(a) (SIZE - vacant[a] - freed[a])
#define own(a) (owner[a] == me -> vacant[a] : 0)
#define unreserved (own(0) + own(1) - growing[me] - overwriting[me])
#ifdef COUNT_WITHOUT_FREED
#define counted (vacant[0] + vacant[1])
#else
#define counted (vacant[0] + vacant[1] + freed[0] + freed[1])
#endif

active [2] proctype Node() {
  byte me = _pid;
  bit a;  /* the arena that the next action concerns */
  do
  :: a = 1 - a
  :: atomic { owner[a] == NOBODY -> owner[a] = me }
#ifdef RELEASE_WHILE_RESERVED
  :: atomic { owner[a] == me -> owner[a] = NOBODY }
#else
  :: atomic { owner[a] == me && unreserved >= vacant[a] -> owner[a] = NOBODY }
#endif
  /* Admission. */
#ifdef ADMIT_BY_CLUSTER_COUNT
  :: atomic { unreserved > 0 && counted - growing[me] > RESERVE -> growing[me]++ }
#else
  :: atomic { unreserved > RESERVE -> growing[me]++ }
#endif
  :: atomic { unreserved > 0 && used(0) + used(1) > 0 -> overwriting[me]++ }
  /* Commits. */
  :: atomic { growing[me] > 0 && own(a) > 0 -> growing[me]--; vacant[a]--; assert(counted >= RESERVE) }
  :: atomic { overwriting[me] > 0 && own(a) > 0 ->
       if
       :: used(0) > 0 -> freed[0]++
       :: used(1) > 0 -> freed[1]++
       fi;
       overwriting[me]--; vacant[a]--; assert(counted >= RESERVE) }
  :: atomic { owner[a] == me && freed[a] > 0 -> freed[a]--; vacant[a]++ }
  /* A crash discards dirty data. */
  :: atomic { growing[me] + overwriting[me] > 0 -> growing[me] = 0; overwriting[me] = 0 }
  od
}
