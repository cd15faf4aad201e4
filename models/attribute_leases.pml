/* Attribute leases of a serving node (docs/architecture/forwarding.md, "Attribute leases";
 * src/fs/cache/forwarding/attribute_leases.h, src/fs/forward/lease_giver.h, leased_answers.h).
 *
 * Shows: after a change has returned, no node answers from a lease with the state before it (I6), and
 * a lease shows nothing that the death of the serving node could undo.
 * Abstraction: one inode, whose version stands for its attributes. The holder asks for leases again and
 * again. A third node's forwarded change, a program on the serving node and the next owner of the lock
 * each change the inode once. The next owner is the holder itself or another node. The holder's end of a
 * lease is never later than that of the serving node.
 *
 * passes: AS_DESIGNED              the protocol
 * fails:  COMMIT_NOT_POSTPONED     a forwarded change is acknowledged during a lease
 * fails:  LOCAL_CHANGE_AT_ONCE     a local change does not wait for the lease
 * fails:  LOCK_LEAVES_AT_ONCE      the lock goes to another node during a lease
 * fails:  GRANT_KEEPS_LEASES       the holder keeps its lease when it gets the lock
 * fails:  LATE_REPLY_COUNTS        it takes a lease from a reply that a grant has overtaken
 * fails:  LEASES_UNCOMMITTED       a lease shows a local change that has not committed
 */

#define NONE 255

byte version, committed, returned;
byte forwarded;          /* the version of an uncommitted forwarded change, or 0 */
bool serving = true;  /* the serving node has the lock */
bool promised;        /* its lease lasts */
byte in_flight = NONE, leased = NONE;
bool overtaken;       /* the holder has had a grant since its request */

#define note_returned(mine) if :: mine > returned -> returned = mine :: else fi

active proctype Holder() {
end:
  do
#ifdef LEASES_UNCOMMITTED
  :: atomic { serving && in_flight == NONE ->
#else
  :: atomic { serving && in_flight == NONE && committed + (forwarded > 0) == version ->
#endif
       in_flight = (forwarded > 0 -> forwarded - 1 : version); promised = true; overtaken = false }
  :: atomic { in_flight != NONE ->
#ifdef LATE_REPLY_COUNTS
       leased = in_flight;
#else
       if :: !overtaken -> leased = in_flight :: else fi;
#endif
       in_flight = NONE }
  :: atomic { leased != NONE -> assert(leased >= returned && leased <= committed) }
  od
}

active proctype Clock() {
end:
  do
  :: atomic { promised -> promised = false; leased = NONE; in_flight = NONE }
  od
}

/* The serving node learns of a commit. */
active proctype Commit() {
end:
  do
#ifdef COMMIT_NOT_POSTPONED
  :: atomic { committed < version ->
#else
  :: atomic { committed < version && !promised ->
#endif
       committed++; if :: committed >= forwarded -> forwarded = 0 :: else fi }
  od
}

active proctype ForwardedChange() {
  byte mine;
end:
  atomic { serving -> version++; mine = version; forwarded = version };
  atomic { committed >= mine -> note_returned(mine) }
}

/* It returns before its commit. */
active proctype LocalChange() {
end:
#ifdef LOCAL_CHANGE_AT_ONCE
  atomic { serving && forwarded == 0 -> version++; returned = version }
#else
  atomic { serving && forwarded == 0 && !promised -> version++; returned = version }
#endif
}

active proctype NextOwner() {
end:
  if
#ifdef LOCK_LEAVES_AT_ONCE
  :: atomic { committed == version -> serving = false }
#else
  :: atomic { committed == version && !promised -> serving = false }
#endif
  :: atomic { committed == version -> serving = false;
#ifndef GRANT_KEEPS_LEASES
       leased = NONE;
#endif
       overtaken = true }
  fi;
  atomic { version++; committed = version; returned = version }
}
