/* The escrow of a volume's quota (docs/architecture/volumes.md).
 *
 * Shows: the usage never exceeds the limit, a volume does not grow beyond a lowered limit once the resize has
 * returned, and a node gets EDQUOT only if the volume is full or the other node has been using it meanwhile.
 * That also holds for a refusal without a recall, unless a call that frees is still waiting for its announcement.
 * Abstraction: two nodes and one resource, which changes by one unit at a time. Each run has one fault: a fence, a
 * process restart, or a lost reply whose transaction may apply later. RESIZE lowers the limit, and frees nothing.
 *
 * passes: FREES
 * passes: RESIZE
 * fails:  FREES LOWER_WITHOUT_WAITING       a node stores a lower allowance while its frees are uncommitted
 * fails:  FREES STORE_BEFORE_LOWERING       ... before it has lowered its ceiling in memory
 * fails:  FREES LOWER_WITHOUT_COMPARE       ... without a compare, so that it may apply late
 * fails:  FREES TRUST_STORED_ALLOWANCE      a node raises its ceiling to the stored allowance without a put
 * fails:  FREES RAISE_WITHOUT_COMPARE       a raise does not compare the other allowances
 * fails:  FREES RAISE_COUNTS_USAGE          a raise counts the usage of a current epoch instead of its allowance
 * fails:  FREES RAISE_IGNORES_ENDED         ... or does not count the usage of an ended epoch
 * fails:  FREES CREDIT_BEFORE_STEP          a free makes room before its step is in the commit stream
 * fails:  FREES REFUSE_WITHOUT_RECALL       a node returns EDQUOT without a recall
 * fails:  FREES RECALL_BEFORE_COMMITS       ... or recalls before a node without a quota key has committed its frees
 * fails:  FREES SILENT_FREE                 a call that frees returns without an announcement
 * fails:  FREES SILENT_RAISE                a raise does not say that the node may have room to spare
 * fails:  FREES ANNOUNCE_ONCE               a node does not announce again after a recall
 * fails:  RESIZE RAISE_IGNORES_RECORD       a raise does not compare the volume's record
 * fails:  RESIZE RESIZE_WITHOUT_RECALL      a resize returns without a recall
 */
#ifdef RESIZE
#define LIMIT 3
#else
#define LIMIT 2
#endif

/* etcd. */
short limit = LIMIT, usage[2], allowance[2];
bool has_key[2], ended[2];
bool owes[2];                /* the allowance is older than `recall/` */
bool loosened = true;        /* since node 0's last recall, or there was none */

/* Each node's memory. */
short ceiling[2];
bool growth[2], freed[2];    /* accepted and not committed; the step of a free precedes that of the growth */
bool tight[2] = true;        /* it announces its next free */
bool freeing[2];             /* it has lowered its ceiling over a free that it has yet to announce */
mtype = { kIdle, kRaising, kRaised, kLowering, kStoring };
mtype state[2] = kIdle;
short value[2];              /* of the put that it prepares or has sent */
bool holds[2];               /* the compares of that put would succeed */

/* A put whose sender no longer waits for it. */
bool late, late_raise;
bit late_node;
short late_value;

bool faulted;
bool asking;                 /* node 0 has a write that it cannot accept, and has recalled */
bool contended;              /* node 1 has used the volume since then */
byte resizing;
short bound = LIMIT;         /* the oracle */

#define need(n) (usage[n] + growth[n] - freed[n])
#ifdef SILENT_FREE
#define unannounced(n) false
#else
#define unannounced(n) (!ended[n] && tight[n] && (freeing[n] || need(n) < ceiling[n]))
#endif
#define replied(n) (ended[n] || !owes[n])
#define charged(n) (ended[n] -> usage[n] : allowance[n])
#define accepted(n) (ended[n] -> usage[n] : need(n))

#ifdef RAISE_COUNTS_USAGE
#define room(n) (limit - usage[1 - n])
#elif defined(RAISE_IGNORES_ENDED)
#define room(n) (limit - (ended[1 - n] -> 0 : allowance[1 - n]))
#else
#define room(n) (limit - charged(1 - n))
#endif

inline store(n, amount) {
  allowance[n] = amount; has_key[n] = true; owes[n] = false; holds[n] = false;
#ifndef RAISE_WITHOUT_COMPARE
  holds[1 - n] = holds[1 - n] && state[1 - n] != kRaising;
#endif
#ifdef LOWER_WITHOUT_COMPARE
  late = late && !late_raise
#else
  late = late && !late_raise && late_node != n
#endif
}
inline idle(n) { state[n] = kIdle; value[n] = 0; holds[n] = false }
inline abandon(n) {
  if
  :: holds[n] && state[n] != kLowering ->
     late = true; late_node = n; late_value = value[n]; late_raise = state[n] == kRaising
  :: else
  fi;
  idle(n); faulted = true; contended = asking
}
inline recall() { owes[0] = has_key[0]; owes[1] = has_key[1] }
inline announce(n) {
#ifdef FREES
  loosened = true; tight[n] = false; freeing[n] = false
#else
  skip
#endif
}
inline use(n) { contended = contended || (asking && n == 1) }

proctype Node(bit me) {
end:
  do
  :: d_step { !ended[me] && !growth[me] && need(me) < ceiling[me] && (me == 1 || !asking) ->
       growth[me] = true; use(me) }
#ifdef CREDIT_BEFORE_STEP
  :: d_step { !ended[me] && growth[me] ->
#else
  :: d_step { !ended[me] && growth[me] && !freed[me] ->
#endif
       growth[me] = false; usage[me]++; assert(usage[0] + usage[1] <= bound) }
#ifdef FREES
  :: d_step { !ended[me] && !growth[me] && !freed[me] && usage[me] > -me && (me == 1 || !asking) &&
              usage[0] + usage[1] - freed[1 - me] > 0 -> freed[me] = true; use(me) }
#endif
  :: d_step { !ended[me] && freed[me] -> freed[me] = false; usage[me]--; has_key[me] = true }

  /* A raise reads at one revision, and takes its need or all that is left. */
  :: atomic { !ended[me] && state[me] == kIdle && need(me) >= ceiling[me] && need(me) < room(me) &&
              (me == 1 || !asking) ->
       if
       :: value[me] = need(me) + 1
       :: value[me] = room(me)
       fi;
       state[me] = kRaising; holds[me] = true; use(me) }
#ifdef TRUST_STORED_ALLOWANCE
  :: d_step { !ended[me] && state[me] == kIdle && !asking -> ceiling[me] = allowance[me] }
#endif
  :: d_step { !ended[me] && state[me] == kRaising && holds[me] ->
#ifdef SILENT_RAISE
       tight[me] = false;
#else
       announce(me);
#endif
       store(me, value[me]); state[me] = kRaised; use(me) }
#ifdef FREES
  :: d_step { state[me] == kIdle && unannounced(me) && !owes[me] -> announce(me); has_key[me] = true }
#endif
  :: d_step { state[me] == kRaised -> ceiling[me] = value[me]; idle(me) }

  /* A node lowers its allowance when it is idle or recalled. */
  :: d_step { !ended[me] && state[me] == kIdle && has_key[me] && (owes[me] || need(me) < ceiling[me]) ->
#ifdef FREES
       freeing[me] = unannounced(me);
#ifndef ANNOUNCE_ONCE
       tight[me] = tight[me] || owes[me];
#endif
#endif
#ifndef STORE_BEFORE_LOWERING
       ceiling[me] = need(me);
#endif
       value[me] = need(me); state[me] = kLowering; holds[me] = true }
#ifdef LOWER_WITHOUT_WAITING
  :: d_step { state[me] == kLowering -> state[me] = kStoring }
#else
  :: d_step { state[me] == kLowering && !freed[me] -> state[me] = kStoring }
#endif
  :: d_step { state[me] == kStoring && holds[me] ->
       contended = contended || (asking && me == 1 && value[me] != need(me));
       ceiling[me] = value[me]; store(me, value[me]); idle(me) }
  :: d_step { (state[me] == kRaising || state[me] == kStoring) && !holds[me] -> idle(me) }

  /* Faults. A restarted process first commits the old one's steps, and keeps the growth that it had accepted. */
  :: d_step { !faulted && state[me] != kIdle -> abandon(me) }
  :: d_step { !faulted && !freed[me] -> abandon(me); ceiling[me] = need(me);
       if
       :: has_key[me] -> announce(me)
       :: else
       fi }
  :: d_step { !faulted && (me == 1 || !asking) ->
       idle(me); faulted = true; ended[me] = true; growth[me] = false; freed[me] = false; ceiling[me] = 0 }
  od
}

init {
  atomic { run Node(0); run Node(1) };
end:
  do
  :: d_step { late ->
       loosened = loosened || late_raise; late = false; contended = asking; store(late_node, late_value); late_value = 0 }
#ifdef FREES
  :: d_step { !asking && !ended[0] && need(0) >= ceiling[0] &&
#ifndef RECALL_BEFORE_COMMITS
              !freed[1] &&
#endif
              need(0) >= room(0) ->
#ifndef REFUSE_WITHOUT_RECALL
       recall();
#endif
       asking = true; loosened = false }
  :: d_step { !asking && !loosened && !ended[0] && state[0] == kIdle && need(0) >= ceiling[0] && need(0) >= room(0) &&
              !unannounced(0) && !unannounced(1) ->
       assert(need(0) + accepted(1) >= limit) }
  :: d_step { asking && replied(0) && replied(1) ->
       assert(need(0) < room(0) || contended || need(0) + accepted(1) >= limit);
       asking = false; contended = false }
#else
  :: d_step { resizing == 0 ->
       limit--; resizing = 1;
#ifndef RAISE_IGNORES_RECORD
       holds[0] = holds[0] && state[0] != kRaising; holds[1] = holds[1] && state[1] != kRaising;
       late = late && !late_raise
#endif
     }
  :: d_step { resizing == 1 ->
#ifndef RESIZE_WITHOUT_RECALL
       recall();
#endif
       resizing = 2 }
  :: d_step { resizing == 2 && replied(0) && replied(1) ->
       bound = accepted(0) + accepted(1); bound = (bound > limit -> bound : limit); resizing = 3 }
#endif
  od
}
