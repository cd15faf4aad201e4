/* A mount passes between processes of one host (docs/architecture/mount-handover.md).
 *
 * Shows: one process at most serves; no process mounts afresh while another offers the mount; holders that
 * are told to stop never drop the last copy.
 * Abstraction: a scan of the directory is one step, because a scan that meets a change is repeated.
 *
 * passes: AS_DESIGNED          the protocol
 * fails:  LOCK_NOT_INHERITED   the lock is free while the old serving process still runs
 * fails:  FETCH_BEFORE_LOCK    a process decides to mount afresh before it has the lock
 * fails:  LEAVES_UNANNOUNCED   a keeper looks for other holders without announcing that it leaves
 */
byte holders, staying, servers;
bool locked, killed;

inline fetch() {
  if
  :: !holds && holders > 0 -> holds = true; holders++; staying++
  :: else
  fi
}

active [3] proctype Etcfs() {
  bool holds;
  atomic { fetch() }
end:
  atomic { !locked -> locked = true }
  atomic {
#ifndef FETCH_BEFORE_LOCK
    fetch();
#endif
    if
    :: !holds -> assert(holders == 0); holds = true; holders++; staying++
    :: else
    fi;
    servers++;
    assert(servers == 1)
  }
  if
  :: skip /* yields, and stands by */
  :: atomic { holds = false; holders--; staying--; killed = killed || holders > staying || holders == 0 }
  fi;
#ifdef LOCK_NOT_INHERITED
  locked = false;
  servers--;
#else
  servers--;
  locked = false;
#endif
  if
  :: holds -> goto end
  :: else
  fi
}

/* `killed`: a kill hit the last holder, or one on which a leaving keeper may have relied. */
active [2] proctype Keeper() {
end_fetch:
  atomic { holders > 0 -> holders++; staying++ }
#ifdef LEAVES_UNANNOUNCED
end_wait:
  staying > 1;
  staying--;
#else
  staying--;
end_wait:
  staying > 0;
#endif
  atomic { holders--; assert(holders > 0 || killed) }
}
