/* Releasing a directory while the kernel's lock on it blocks the expiry of a cached name
 * (docs/architecture/kernel-caches.md, "Blocked expiry"; src/fs/kernel/stale_names.h).
 *
 * Shows: a path walk that starts after another node has changed a name never uses the cached one (I6).
 * Abstraction: one node, two directories and one cached name. One thread holds the kernel's locks on
 * them and waits for the cluster, in a CREATE or in a RENAME of that name. It may send a GETATTR under
 * that lock. The serving process may restart once.
 *
 * passes: AS_DESIGNED              the protocol
 * fails:  GETATTR_NOT_HELD         GETATTR is answered while the expiry is outstanding
 * fails:  ATTRIBUTES_KEPT          the release does not invalidate the directory's attributes
 * fails:  LOOKUP_CACHES            a LOOKUP of the directory lets the kernel cache its attributes
 * fails:  TARGET_NOT_LISTED        a RENAME moves the stale name to a directory whose GETATTRs are answered
 * fails:  TARGET_ATTRIBUTES_KEPT   or to one whose attributes stay cached
 * fails:  RENAME_NOT_FOLLOWED      the expiry misses the new name of a RENAME within the directory
 * fails:  NOT_JOURNALED            a restarted process does not know of the outstanding expiry
 */

/* The kernel. */
mtype = { kNone, kOriginal, kMoved, kElsewhere };
mtype name = kOriginal;         /* where it caches the dentry */
bool attributes = true;         /* of the directory */
bool target_attributes = true;  /* of the other one */
bool directory_locked = true;

/* The daemon. */
bool held = true;
bool listed;                    /* in StaleNames */
bool expiring;                  /* a thread of this process waits to expire the name */

bool following;                 /* it will expire the moved name too */

bool target_listed, target_expiring;

bool name_changed;              /* by another node */

inline getattr() {
#ifndef GETATTR_NOT_HELD
  !listed;
#endif
  attributes = !listed
}

active proctype Walk() {
  bool changed_before;
end:
  do
  :: atomic { if :: attributes :: !attributes -> getattr() fi; changed_before = name_changed };
     atomic { assert(name == kNone || name == kElsewhere || !changed_before); changed_before = false }
  :: atomic { !directory_locked && (target_attributes || !target_listed) -> assert(name != kElsewhere) }
#ifdef LOOKUP_CACHES
  :: atomic { held && name_changed -> attributes = true }
#else
  :: atomic { held && !listed -> attributes = true }
#endif
  od
}

active proctype BlockedCall() {
  name_changed && held;          /* it gets the lock after the other node's turn */
  if
  :: skip                        /* CREATE */
  :: atomic { getattr() }
  :: atomic { expiring || !listed ->   /* a RENAME within the directory */
#ifndef RENAME_NOT_FOLLOWED
       following = expiring;
#endif
       if :: name == kOriginal -> name = kMoved :: else fi }
  :: atomic { listed ->                /* a RENAME into the other directory */
#ifndef TARGET_NOT_LISTED
       target_listed = true;
#endif
       target_expiring = true };
#ifndef TARGET_ATTRIBUTES_KEPT
     target_attributes = false;
#endif
     atomic { if :: name == kOriginal -> name = kElsewhere :: else fi }
  fi;
  directory_locked = false
}

active proctype Daemon() {
  atomic { expiring = true; listed = true };
#ifndef ATTRIBUTES_KEPT
  attributes = false;
#endif
  held = false;
  name_changed = true;
  held = true
}

active proctype Expiry() {
end:
  atomic { expiring && !directory_locked ->
    if :: name == kOriginal || following -> name = kNone :: else fi;
    expiring = false; listed = false }
}

active proctype TargetExpiry() {
end:
  atomic { target_expiring && !directory_locked ->
    if :: name == kElsewhere -> name = kNone :: else fi;
    target_listed = false }
}

active proctype Timeout() {
  name_changed;
  atomic { name = kNone; listed = false; expiring = false; target_listed = false }
}

active proctype Restart() {
end:
  atomic { !held && expiring -> expiring = false;
#ifdef NOT_JOURNALED
    listed = false
#endif
  }
}
