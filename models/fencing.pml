/* A fenced node's late device writes and late commits, in the three modes of overwriting (design
 * sections 6 and 9).
 *
 * Shows: once a survivor has taken over a file, its content is what the dead node had synced or later,
 * and from then on only the survivor changes it (I5, I7, I9).
 * Abstraction: one file of one block; its content counts the overwrites. The dead node has it in an arena
 * of its own; the survivor writes to an arena of its own (what becomes of the dead node's: arenas.pml). A
 * device request takes up to REQUEST steps of time, a commit any time. The epoch is raised after the
 * node's deadline (suspend.pml). With an agent and with redirect the dead node may be stopped at any
 * instruction and go on later: it never looks at its deadline here.
 *
 * passes: IN_PLACE_GRACE                in place; the survivor waits out the longest device request
 * passes: IN_PLACE_AGENT                in place; the survivor waits until an agent has cut the node off
 * passes: REDIRECT                      never in place; the survivor waits for nothing
 * passes: IN_PLACE_AGENT QUEUEING       the host holds a request for any time before the target gets it
 * passes: REPLACED_KEY QUEUEING         no abort; the grace period starts when the key is seen to be gone
 * passes: STATED_BOUND                  the dead node states its bound, or that it has none; its name may
 *                                       join elsewhere; the survivor waits that long, or for a proof
 * fails:  STATED_BOUND OWN_TIMER        the survivor waits for its own grace period instead
 * fails:  STATED_BOUND JOIN_FORGETS     a join replaces the heartbeat without keeping the bound
 * fails:  STATED_BOUND BOUND_WHEN_PAUSED  a host that can be paused states its device's bound
 * fails:  REPLACED_KEY QUEUEING FROM_FENCE  it starts when the epoch is raised
 * fails:  IN_PLACE_GRACE QUEUEING       the grace period alone does not cover a queue
 * fails:  IN_PLACE_GRACE TRUST_BOOT_ID  a clone raises the epoch before its original's deadline
 * fails:  IN_PLACE_GRACE WITHOUT_GRACE  the survivor does not wait
 * fails:  IN_PLACE_GRACE SHORT_GRACE    grace not longer than the longest request
 * fails:  IN_PLACE_GRACE PAUSED         assumption removed: the node is stopped between looking at its
 *                                       deadline and the device request
 * fails:  IN_PLACE_AGENT WITHOUT_PROOF  the survivor does not wait for the agent
 * fails:  IN_PLACE_AGENT WITHOUT_ABORT  the agent refuses new requests, but lets old ones end
 * fails:  REDIRECT WITHOUT_EPOCH_COMPARE  a publication does not compare the epoch
 * fails:  REDIRECT PUBLISH_FIRST        extents are published before the device has the bytes
 */
#define REQUEST 2
#ifdef SHORT_GRACE
#define GRACE REQUEST
#else
#define GRACE (REQUEST + 1)
#endif
#define WRITES 2
#define OWN_GRACE 1          /* of the survivor, which knows nothing of the dead node's device */
#define NO_BOUND 255

/* Blocks 0, 1 and 2 are in the dead node's arena (0 is the file's at first), 3 in the survivor's. */
byte device[4];
byte extent;                 /* in etcd: the block of the file */
byte synced;                 /* last overwrite that the dead node has answered an fsync for */

/* Device requests of the dead node: one at a time. */
bool under_way, cut;
byte target, content, age;
/* Its publication, on its way to etcd. */
mtype = { kNone, kSent, kDone };
mtype publication;
byte published;

bool past_deadline, raised;
byte since_fence;
/* With STATED_BOUND. In etcd: the wait that the heartbeat and host/<node>/unproven state; 0: none. */
bool started, pausable;
byte heartbeat, unproven;

inline submit(block, value) {
  atomic {
#if defined(IN_PLACE_GRACE) && !defined(PAUSED)
    if
    :: past_deadline -> goto stopped
    :: else
    fi;
#endif
#ifdef STATED_BOUND
    if
    :: past_deadline && !pausable -> goto stopped
    :: else
    fi;
#endif
#ifdef QUEUEING
    skip
  };
  atomic {
#endif
    if
    :: cut -> goto stopped                    /* the device refuses */
    :: else -> target = block; content = value; age = 0; under_way = true
    fi
  }
}

active proctype Dead() {
  byte n;
#ifdef STATED_BOUND
  atomic {
    if
    :: heartbeat = GRACE
#ifdef BOUND_WHEN_PAUSED
    :: pausable = true; heartbeat = GRACE
#else
    :: pausable = true; heartbeat = NO_BOUND
#endif
    fi;
    started = true
  };
#endif
end:
  do
  :: n < WRITES ->
     n++;
#ifdef REDIRECT
     submit(n, n);
#ifndef PUBLISH_FIRST
     !under_way;
#endif
     atomic { published = n; publication = kSent };
     publication == kDone;
     !under_way;
#else
     submit(0, n);
     !under_way;
     if
     :: cut && device[0] != n -> break        /* an aborted request is an error */
     :: else
     fi;
#endif
     synced = n
  :: else -> break
  od;
stopped:
  skip
}

active proctype World() {
end:
  do
  :: atomic { under_way -> device[target] = content; under_way = false }
  :: atomic { publication == kSent ->
       if
#ifndef WITHOUT_EPOCH_COMPARE
       :: raised -> publication = kNone
#endif
       :: else -> extent = published; publication = kDone
       fi }
  :: atomic { !under_way || age < REQUEST ->  /* time passes */
       if
       :: under_way -> age++
       :: else
       fi;
       if
       :: raised && since_fence < GRACE -> since_fence++
       :: else
       fi }
  :: past_deadline = true
#ifdef STATED_BOUND
  :: atomic { raised && heartbeat != 0 ->     /* the name joins on another host */
#ifndef JOIN_FORGETS
       unproven = heartbeat;
#endif
       heartbeat = 0 }
  :: atomic { raised -> cut = true; under_way = false; heartbeat = 0; unproven = 0 }  /* a proof */
#endif
  od
}

active proctype Survivor() {
  byte seen, bound;
#ifdef STATED_BOUND
  started;
#endif
#ifdef TRUST_BOOT_ID
  raised = true;
#else
  atomic { past_deadline -> raised = true };
#endif
#ifdef STATED_BOUND
#ifndef OWN_TIMER
  bound = (heartbeat != 0 -> heartbeat : unproven);
#endif
end_wait:
  cut || since_fence >= (bound != 0 -> bound : OWN_GRACE);
#endif
#ifdef REPLACED_KEY
  cut = true;
#ifndef FROM_FENCE
  since_fence = 0;
#endif
  since_fence == GRACE;
#endif
#if defined(IN_PLACE_GRACE) && !defined(WITHOUT_GRACE)
  since_fence == GRACE;
#endif
#ifdef IN_PLACE_AGENT
#ifndef WITHOUT_PROOF
  atomic {
    cut = true;
#ifndef WITHOUT_ABORT
    under_way = false
#endif
  };
#endif
#endif
  /* The file is ours. */
  atomic { seen = device[extent]; assert(seen >= synced) };
  assert(device[extent] == seen);             /* nobody has written since */
  atomic { device[3] = 100; extent = 3 };
  assert(device[extent] == 100)
}
