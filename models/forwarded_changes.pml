/* A forwarded change takes effect once (docs/architecture/forwarding.md, "Exactly once";
 * src/fs/forward/forwarder.h, executor.h, inherited_receipts.h).
 *
 * Shows: a change that has returned success is stored exactly once, any other at most once, and none is
 * executed after its sender was fenced (I7). A change that a program on the serving node has seen is not
 * undone (src/fs/cache/forwarding/forwarded_changes.h).
 * Abstraction: one append, which is buffered, then published by a step, then committed. A change of names
 * is the case in which the first two are one action. The request and the reply can be lost or late. Each
 * serving process may restart once, and each node may be fenced; the serving node then rejoins.
 * It may also withdraw a write that is still buffered, whose writeback ends later.
 *
 * passes: AS_DESIGNED              the protocol
 * fails:  TENURE_NOT_CHECKED       a late request runs in a later tenure
 * fails:  TENURE_TOLD_EARLY        the sender learns a tenure before it has begun
 * fails:  TENURE_REUSED            a restarted process starts with the same tenure number
 * fails:  RECEIPT_WITHOUT_LOCK     the sender reads the receipt without acquiring the lock
 * fails:  RECEIPT_WITHOUT_FILE     it acquires only the directory's lock
 * fails:  RECEIPT_IN_OWN_STEP      the receipt commits after the data
 * fails:  REPLY_BEFORE_COMMIT      the reply does not wait for the commit
 * fails:  RECEIPT_NOT_INHERITED    a restarted process restores the data and forgets its receipt
 * fails:  ID_NOT_JOURNALED         a restarted sender executes the request as a new one
 * fails:  REJOIN_REPEATS           the serving node repeats the change after its fence
 * fails:  SENDER_NOT_CHECKED       the change is executed without a look at the sender's lease
 * fails:  SHOWN_BEFORE_COMMIT      a local program sees the change, and the rejoin then skips it
 * fails:  WITHDRAWN_AFTER_STEP     a write is withdrawn although a step has its data
 * fails:  WITHDRAWN_PUBLISHED      the late writeback of a withdrawn write publishes it
 * fails:  WITHDRAWN_KEEPS_RECEIPT  a restarted process completes the receipt of a withdrawn write
 */

mtype = { kNobody, kServer, kSender, kNone, kDone, kRefused };

/* etcd. */
mtype lock = kServer;
byte stored;                    /* how often the change is in the file */
bool receipt;

/* The serving node. */
byte tenure = 1, last_tenure = 1;
bool buffered, has_receipt;     /* in the write buffer */
bool step_data, step_receipt;   /* in the commit stream */
bool replying, restarted, server_fenced, to_repeat;
bool withdrawn;
bool seen;                      /* by a local program */

/* The channel and the sender. */
byte request;                   /* the tenure that it names */
mtype reply = kNone;
bool sender_fenced, succeeded;

#define CLEAN (!buffered && !step_data && !step_receipt)

active proctype Server() {
end:
  do
  :: atomic { request != 0 ->
       if
#ifdef TENURE_NOT_CHECKED
       :: tenure != 0 && !sender_fenced
#elif defined(SENDER_NOT_CHECKED)
       :: request == tenure
#else
       :: request == tenure && !sender_fenced
#endif
          -> assert(!sender_fenced); buffered = true; has_receipt = true; replying = true
       :: else -> reply = kRefused
       fi;
       request = 0 }
  :: atomic { buffered -> buffered = false; step_data = true;
       step_receipt = has_receipt; has_receipt = false }
#ifdef WITHDRAWN_AFTER_STEP
  :: atomic { (buffered || step_data) && replying ->
#else
  :: atomic { buffered && replying ->
#endif
       buffered = false; has_receipt = false; replying = false; withdrawn = true; reply = kRefused }
#ifdef WITHDRAWN_PUBLISHED
  :: atomic { withdrawn && !server_fenced -> withdrawn = false; step_data = true }
#elif defined(WITHDRAWN_KEEPS_RECEIPT)
  :: atomic { withdrawn && restarted && lock == kServer -> withdrawn = false; receipt = true }
#endif
#ifdef RECEIPT_IN_OWN_STEP
  :: atomic { step_data -> step_data = false; stored++ }
  :: atomic { !step_data && step_receipt -> step_receipt = false; receipt = true }
#else
  :: atomic { step_data -> step_data = false; stored++; receipt = step_receipt; step_receipt = false }
#endif
#ifdef REPLY_BEFORE_COMMIT
  :: atomic { replying -> replying = false; reply = kDone }
#else
  :: atomic { replying && CLEAN -> replying = false; reply = kDone }
#endif
  :: atomic { tenure != 0 -> tenure = 0 }                                /* a release begins */
  :: atomic { lock == kServer && tenure == 0 && CLEAN -> lock = kNobody }
  :: atomic { lock == kNobody && !server_fenced -> lock = kServer }
  :: atomic { lock == kServer && tenure == 0 && last_tenure < 3 -> last_tenure++; tenure = last_tenure }
  :: atomic { !restarted && !server_fenced -> restarted = true; tenure = 0; replying = false;
#ifdef TENURE_REUSED
       last_tenure = 0;
#endif
#ifdef RECEIPT_NOT_INHERITED
       has_receipt = false
#endif
     }
  :: atomic { !server_fenced -> server_fenced = true; tenure = 0; replying = false;
#ifdef REJOIN_REPEATS
       to_repeat = buffered || step_data;
#endif
       buffered = false; step_data = false; step_receipt = false;
       if :: lock == kServer -> lock = kNobody :: else fi }
  /* The rejoin repeats a change if no other node has changed the file. */
  :: atomic { to_repeat && lock == kNobody && stored == 0 -> to_repeat = false; stored++ }
  od
}

inline execute() {
  atomic { lock == kNobody && !sender_fenced -> stored++; succeeded = true }
}

active proctype Sender() {
  bool found;
#ifdef TENURE_TOLD_EARLY
  request = last_tenure + 1;
#else
  request = 1;
#endif
end_waiting:
  if
  :: atomic { reply == kDone && !sender_fenced -> succeeded = true }
  :: reply == kRefused -> end_refused: execute()
#ifdef ID_NOT_JOURNALED
  :: skip -> end_replayed: execute()
#endif
  :: skip ->                    /* a timeout, a lost connection or a restart */
#ifndef RECEIPT_WITHOUT_LOCK
end_locking:
#ifdef TENURE_TOLD_EARLY
     tenure == 0;
#else
     tenure != 1;               /* the directory's lock */
#endif
end_file:
#ifndef RECEIPT_WITHOUT_FILE
     CLEAN;                     /* the file's lock, which may be a loan of a later tenure */
#endif
#endif
     found = receipt;
     if
     :: found -> succeeded = true
     :: else -> end_absent: execute()
     fi
  fi
}

active proctype LocalReader() {
end:
#ifdef SHOWN_BEFORE_COMMIT
  atomic { lock == kServer -> seen = stored > 0 || buffered || step_data }
#else
  atomic { lock == kServer && CLEAN -> seen = stored > 0 }
#endif
}

active proctype Fence() { sender_fenced = true }

active proctype Check() {
end:
  atomic { stored > 1 || ((succeeded || seen) && stored == 0 && CLEAN) -> assert(false) }
}
