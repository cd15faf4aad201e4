/* Grants of locks that the releasing node did not hold exclusively (docs/architecture/family-locks.md,
 * "Releasing"; LockStore::add_guard).
 *
 * Shows: no part of a family has two holders in etcd (I3).
 * Abstraction: three nodes and two parts, as bits; all locks are exclusive, and a release gives up
 * everything. Node 2 makes no requests. A request is stored at any time after it was issued,
 * and a release commits at any time after it was planned. `newer` stands for a record of the requester
 * that is newer than the basis of its request.
 *
 * passes: AS_DESIGNED              the protocol
 * fails:  BASIS_IGNORED            the guard permits any record of the receiver
 * fails:  THIRD_HOLDER_IGNORED     the guard permits records of third nodes
 * fails:  OWN_GRANT_IGNORED        the guard permits a grant that the releaser has not accepted yet
 */
#define other (1 - me)

byte record[3], grant[2], want[2];
bool newer[2];

byte issued[2];                  /* a request on its way to etcd */
bool issued_newer[2];

#define parts(n) (record[n] | grant[n])

inline gained(n) { newer[n] = true; issued_newer[n] = true }

inline check() {
  assert((parts(0) & parts(1)) == 0 && ((parts(0) | parts(1)) & record[2]) == 0)
}

inline choose(mask) { if :: mask = 1 :: mask = 2 :: mask = 3 fi }

inline commit_release() {
  if
  :: asked != 0 && want[other] == asked &&
     ((asked & ~record[me]) == 0 ||
      (asked & record[me]) != 0 &&
#ifndef BASIS_IGNORED
      !(newer[other] && parts(other) != 0) &&
#endif
#ifndef THIRD_HOLDER_IGNORED
      record[2] == 0 &&
#endif
#ifndef OWN_GRANT_IGNORED
      grant[me] == 0 &&
#endif
      true) ->
     grant[other] = grant[other] | asked; want[other] = 0; gained(other)
  :: else
  fi;
  record[me] = 0; asked = 0;
  check()
}

proctype Node(byte me) {
  byte asked, mask;
end:
  do
  :: atomic { issued[me] == 0 -> choose(mask);
       issued[me] = mask & ~record[me]; issued_newer[me] = (grant[me] != 0); mask = 0 }
  :: atomic { choose(mask);                                          /* a claim */
       if
       :: (mask & (parts(other) | record[2])) == 0 ->
          record[me] = parts(me) | mask; grant[me] = 0; want[me] = 0; gained(me); check()
       :: else
       fi; mask = 0 }
  :: atomic { grant[me] != 0 -> record[me] = parts(me); grant[me] = 0 }
  :: atomic { record[me] != 0 -> asked = want[other] };
     atomic { commit_release() }
  od
}

active proctype Network() {
end:
  do
  :: atomic { issued[0] != 0 -> want[0] = issued[0]; newer[0] = issued_newer[0]; issued[0] = 0 }
  :: atomic { issued[1] != 0 -> want[1] = issued[1]; newer[1] = issued_newer[1]; issued[1] = 0 }
  od
}

/* The third node may grant what it holds to node 0. */
active proctype Third() {
end:
  do
  :: atomic { record[2] == 0 -> record[2] = 2 & ~(parts(0) | parts(1)) }
  :: atomic { record[2] != 0 && want[0] == record[2] ->
       grant[0] = grant[0] | want[0]; want[0] = 0; gained(0); record[2] = 0; check() }
  :: atomic { record[2] != 0 -> record[2] = 0 }
  od
}

init {
  atomic { run Node(0); run Node(1) }
}
