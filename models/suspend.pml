/* Beat, deadline and fencing, by two clocks that drift (design section 9).
 *
 * Shows: when a survivor has raised the epoch, the node answers nothing any more, neither itself nor by
 * what its kernel has cached (I7). The deadline is the start of the last proven beat + TTL - margin by the
 * node's clock; the survivor fences one TTL after it saw the beat move, by its own clock, and compares
 * the revision of the beat.
 * Abstraction: time goes in steps of TTL/5; in any TTL one clock gains at most one step on the other, and
 * the margin is one step. Beats, answers, watch events and fences take any time or are lost. An answer
 * reaches the kernel in the same moment in which its timeout was worked out; see PAUSED_BEFORE_ANSWER.
 *
 * passes: AS_DESIGNED                   the protocol
 * fails:  DEADLINE_FROM_END             deadline counted from the answer to the beat, not from its start
 * fails:  WITHOUT_BEAT_REVISION         the fence compares the epoch only
 * fails:  WITHOUT_MARGIN                clocks drift, and the deadline has no margin
 * fails:  WITHOUT_BEAT_GUARD            a beat does not compare the epoch: a fenced node resumes
 * fails:  TIMEOUT_BEYOND_DEADLINE       the kernel may keep attributes for a fixed time
 * fails:  JOIN_OVER_BAR                 a node whose epoch an operator has barred joins again at once
 * fails:  PAUSED_BEFORE_ANSWER          assumption removed: the daemon is stopped between working out
 *                                       the timeout and handing the answer over
 */
#define TTL 5
#ifdef WITHOUT_MARGIN
#define DEADLINE TTL
#else
#define DEADLINE (TTL - 1)
#endif

/* The node, by its own clock. Ages stop at TTL. */
byte proven;                 /* since the start of the last proven beat */
byte started;                /* since the start of the beat under way */
mtype = { kIdle, kSent, kDone, kRefused };
mtype beat = kIdle;
bool stray;                  /* an earlier beat, given up by the node, may still arrive */
bool fenced;                 /* the node knows */
byte cached;                 /* how long the kernel will answer by itself */
byte answer;                 /* timeout of an answer on its way to the kernel */

/* etcd */
bool raised;
bool barred;                 /* by etcfsctl fence: guards fail, but the epoch stands */
/* The survivor, by its own clock. */
byte silent;                 /* since it saw the beat move */
bool seen_last = true;       /* what it saw is the present revision of beat/ */
bool fence_sent, fence_fits; /* the revision that the fence compares is the present one */

byte steady;                 /* steps until a clock may gain on the other again */

#define older(age) if :: age < TTL -> age++ :: else fi
#define younger(left) if :: left > 0 -> left-- :: else fi

inline put_beat() {
  seen_last = false;
  fence_fits = false
}

active proctype Clocks() {
  bool node_ticks, survivor_ticks;
end:
  do
  :: atomic {
       if
       :: node_ticks = true; survivor_ticks = true
       :: steady == 0 -> node_ticks = true; survivor_ticks = false; steady = TTL + 1
       :: steady == 0 -> node_ticks = false; survivor_ticks = true; steady = TTL + 1
       fi;
       younger(steady);
       if
       :: node_ticks -> older(proven); older(started); younger(cached)
       :: else
       fi;
       if
       :: survivor_ticks -> older(silent)
       :: else
       fi;
       node_ticks = false; survivor_ticks = false
     }
  od
}

active proctype Beats() {
end:
  do
  :: atomic { beat == kIdle && !fenced -> beat = kSent; started = 0 }
  :: atomic { beat == kSent ->                      /* arrives in etcd */
       if
#ifndef WITHOUT_BEAT_GUARD
       :: raised || barred -> beat = kRefused
#endif
       :: else -> put_beat(); beat = kDone
       fi }
  :: atomic { beat == kDone ->                      /* the answer */
#ifdef DEADLINE_FROM_END
       proven = 0;
#else
       proven = started;
#endif
       beat = kIdle; started = 0 }
  :: atomic { beat == kRefused -> fenced = true; beat = kIdle; started = 0 }
  :: atomic { beat == kSent && !stray -> stray = true; beat = kIdle; started = 0 }
  :: atomic { beat == kDone -> beat = kIdle; started = 0 }   /* the answer is lost */
  :: atomic { stray -> stray = false;
       if
       :: !raised && !barred -> put_beat()
       :: else
       fi }
  od
}

active proctype Requests() {
end:
  do
  :: atomic { !fenced && proven < DEADLINE && answer == 0 ->
       assert(!raised);                             /* I7: the node answers */
#ifdef TIMEOUT_BEYOND_DEADLINE
       answer = 2;
#else
       answer = DEADLINE - proven;
#endif
#ifndef PAUSED_BEFORE_ANSWER
       cached = answer; answer = 0
     }
#else
     }
  :: atomic { answer > 0 -> cached = answer; answer = 0 }
#endif
  :: atomic { cached > 0 -> assert(!raised) }       /* I7: the kernel answers */
  od
}

active proctype Survivor() {
end:
  do
  :: atomic { !seen_last -> seen_last = true; silent = 0 }   /* the watch, at any time */
  :: atomic { !barred -> barred = true }
#ifdef JOIN_OVER_BAR
  :: atomic { fenced -> raised = true }
#endif
  :: atomic { silent == TTL && !fence_sent && !raised -> fence_sent = true; fence_fits = seen_last }
  :: atomic { fence_sent ->                                  /* arrives in etcd */
       fence_sent = false;
       if
#ifdef WITHOUT_BEAT_REVISION
       :: true -> raised = true
#else
       :: fence_fits -> raised = true
       :: else
#endif
       fi;
       fence_fits = false }
  :: atomic { fence_sent -> fence_sent = false; fence_fits = false }  /* lost */
  od
}
