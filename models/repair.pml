/* An offline repair excludes nodes and other repairs (docs/architecture/fsck.md).
 *
 * Shows: a repair commits only to the state that it has scanned, and no node serves between its first
 * and last transaction, however mounts, two repairs and their crashes interleave.
 * Abstraction: one node; each transaction is one atomic step. A late request is a slow process.
 *
 * passes: AS_DESIGNED         the protocol
 * fails:  SUPER_READ_ONCE     a node reads super only before it joins
 * fails:  MARK_UNCOMPARED     the mark is set without comparing the heartbeats and epochs
 * fails:  NO_TOKEN            a repair that was taken over goes on
 */
bool marked, heartbeat, serving;
byte token;
byte membership_revision, repair_revision, tree_revision;

active proctype Node() {
  byte tries;
  for (tries : 1 .. 2) {
    if
    :: marked
    :: else ->
       atomic { heartbeat = true; membership_revision++ }
       if
#ifndef SUPER_READ_ONCE
       :: marked
#endif
       :: else -> serving = true; atomic { assert(!marked); tree_revision++ }; serving = false
       fi;
       atomic { heartbeat = false; membership_revision++ }
    fi
  }
}

#ifdef MARK_UNCOMPARED
#define unchanged (repair_revision == repair_seen)
#else
#define unchanged (repair_revision == repair_seen && membership_revision == membership_seen)
#endif
#ifdef NO_TOKEN
#define guard true
#else
#define guard (token == _pid)
#endif

/* A repair that blocks at an end label has refused, failed or crashed. */
active [2] proctype Repair() {
  byte membership_seen, repair_seen, tree_seen;
end_scan:
  atomic {
    !heartbeat -> membership_seen = membership_revision; repair_seen = repair_revision; tree_seen = tree_revision
  }
end_mark:
  atomic { unchanged -> marked = true; token = _pid; repair_revision++ }
end_change:
  atomic { guard -> assert(!serving && tree_revision == tree_seen); tree_revision++; repair_revision++ }
end_unmark:
  atomic { guard -> marked = false; token = 0; repair_revision++ }
}
