/* The start of the accounting of one owner in a volume that is in use (docs/architecture/volumes.md).
 *
 * Shows: once the mark says `counted`, the owner's keys add up to its files at every revision. Once the job has ended,
 * data that was accepted before the count has an allowance, so that the escrow of quota.pml takes it into account.
 * Abstraction: two nodes, each with at most one dirty block and one uncommitted step. An epoch may end, and another
 * node may then fold its key. The count may be repeated, as after a takeover.
 *
 * passes: 1
 * fails:  NO_ACKS              the count does not wait for the nodes
 * fails:  ACK_OVERTAKES        an acknowledgement commits before an earlier step that is not counted
 * fails:  TWO_REVISIONS        the count reads the keys later than the files
 * fails:  FOLD_WHILE_COUNTING  a node folds the key of an ended epoch before the mark says `counted`
 * fails:  NO_COVER             the count does not recall the volume
 */
#define MOST 3

/* etcd. */
short files = 1, usage[2], folded;
bool marked, counted, acked[2], ended[2], covered[2];

/* Each node's memory. */
bool counting[2], dirty[2];
short step[2];               /* the change of the files in its uncommitted step */
bool step_counts[2];

#define sum (usage[0] + usage[1] + folded)
#define passed(n) (ended[n] || acked[n])
#define answered(n) (ended[n] || !dirty[n] || covered[n])

proctype Node(bit me) {
end:
  do
  :: d_step { !ended[me] && !dirty[me] && files + step[0] + step[1] + dirty[1 - me] < MOST ->
       dirty[me] = true; covered[me] = counting[me] }
  :: d_step { !ended[me] && dirty[me] && step[me] == 0 && usage[me] < MOST ->
       dirty[me] = false; step[me] = 1; step_counts[me] = counting[me] }
  :: d_step { !ended[me] && step[me] == 0 && files + (step[1 - me] < 0 -> -1 : 0) > 0 && usage[me] > -MOST ->
       step[me] = -1; step_counts[me] = counting[me] }
  :: d_step { !ended[me] && step[me] != 0 ->
       files = files + step[me]; usage[me] = usage[me] + (step_counts[me] -> step[me] : 0);
       step[me] = 0; step_counts[me] = false;
       assert(!counted || sum == files) }
  :: d_step { !ended[me] && marked && !counting[me] -> counting[me] = true }
#ifdef ACK_OVERTAKES
  :: d_step { !ended[me] && counting[me] && !acked[me] -> acked[me] = true }
#else
  :: d_step { !ended[me] && counting[me] && !acked[me] && (step[me] == 0 || step_counts[me]) -> acked[me] = true }
#endif
  /* The answer to the volume's recall. */
  :: d_step { !ended[me] && counting[me] && dirty[me] && !covered[me] -> covered[me] = true }
  :: d_step { !ended[0] && !ended[1] -> ended[me] = true; dirty[me] = false; step[me] = 0; step_counts[me] = false }
#ifdef FOLD_WHILE_COUNTING
  :: d_step { !ended[me] && ended[1 - me] && usage[1 - me] != 0 ->
#else
  :: d_step { !ended[me] && ended[1 - me] && usage[1 - me] != 0 && counted ->
#endif
       folded = folded + usage[1 - me]; usage[1 - me] = 0 }
  od
}

init {
  short seen;
  atomic { run Node(0); run Node(1) };
  marked = true;
#ifndef NO_ACKS
end_acks:
  passed(0) && passed(1);
#endif
#ifndef NO_COVER
end_recall:
  answered(0) && answered(1);
#endif
again:
#ifdef TWO_REVISIONS
  seen = files;
  seen = seen - usage[0] - usage[1];
#else
  seen = files - usage[0] - usage[1];
#endif
  d_step { folded = seen; seen = 0 };
  if
  :: goto again
  :: d_step { counted = true; assert(sum == files); assert(answered(0) && answered(1)) }
  fi
}
