/* A removal or rollback with --if-unused, beside a program that opens a file (docs/architecture/volume-changes.md).
 *
 * Shows: no program has a file of the volume open when the volume goes, or opens one afterwards.
 * Abstraction: one other node, whose opens take two steps, and which acknowledges again for other jobs at any time. Its
 * process may restart, and then reads the jobs before it serves a request.
 *
 * passes: 1
 * fails:  OPENS_GO_ON        opens do not wait for the job
 * fails:  IGNORE_OPENING     an open that is admitted, but has no handle yet, does not count
 * fails:  DECIDE_AGAIN       a node that has refused and admits opens again takes its refusal back
 * fails:  FORGET_AT_RECLAIM  the guard ends with the `change` job, although the volume has gone
 */
mtype = { kNoGuard, kNew, kUnused, kRefused, kVolumeGone };

/* etcd */
bool job, gone, acknowledged, refusal;

/* The other node. */
mtype guard = kNoGuard;
bool opening, open;

proctype Coordinator() {
  job = true;
end:
  acknowledged;
  if
  :: refusal -> job = false
  :: else -> d_step { assert(!open); job = false; gone = true }
  fi
}

proctype Node() {
end:
  do
  :: d_step { job && guard == kNoGuard -> guard = kNew }
#ifdef IGNORE_OPENING
  :: d_step { guard == kNew -> guard = (open -> kRefused : kUnused) }
#else
  :: d_step { guard == kNew -> guard = (open || opening -> kRefused : kUnused) }
#endif
#ifdef DECIDE_AGAIN
  :: d_step { guard == kRefused -> acknowledged = true; refusal = open || opening }
#endif
  :: d_step { guard == kUnused || guard == kRefused -> acknowledged = true; refusal = guard == kRefused }
#ifdef FORGET_AT_RECLAIM
  :: d_step { !job && guard != kNoGuard -> guard = kNoGuard }
#else
  :: d_step { !job && guard != kNoGuard -> guard = (gone -> kVolumeGone : kNoGuard) }
#endif
  :: d_step { job -> opening = false; guard = kNew }  /* a restart, which keeps the handles */
#ifdef OPENS_GO_ON
  :: d_step { !open && guard != kVolumeGone -> opening = true }
#else
  :: d_step { !open && (guard == kNoGuard || guard == kRefused) -> opening = true }
#endif
  :: d_step { opening -> opening = false; open = true; assert(!gone) }
  :: d_step { open -> open = false }
  od
}

init { atomic { run Coordinator(); run Node() } }
