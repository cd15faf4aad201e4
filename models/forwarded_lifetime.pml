/* A file that a sender has got from a forwarded request stays alive while it is used
 * (docs/architecture/forwarding.md, "Lifetime"; src/fs/forward/registrations.h, orphan_poll.h).
 *
 * Shows: no holder deletes a file that the sender uses, and the file is deleted in the end.
 * Abstraction: one file, one sender and one forwarded lookup. The holder may be replaced at any time, by a
 * release or a fence, and its questions can be lost.
 *
 * passes: AS_DESIGNED              the protocol
 * fails:  NOT_REGISTERED           the request is sent before the registration has committed
 * fails:  SENDER_NOT_NOTED         the serving node does not remember whom it has answered
 * fails:  REPLY_NOT_AWAITED        the sender answers a question while a reply is on its way
 * fails:  LEAVES_EARLY             the registration ends while a reply is on its way
 * fails:  HOLD_NOT_STORED          it ends without the open reference
 * fails:  HOLD_NOT_ADOPTED         the holder forgets a sender that has left, and ignores its references
 * fails:  USER_NOT_PUBLISHED       a sender that uses the orphan does not look for it at its last close
 */

/* etcd. */
bool registered, hold, orphan, deleted;

/* The holder. */
bool serving = true;
bool knows_sender, knows_hold;
bool queued;                    /* for the reaper */

/* The sender. */
bool in_flight, in_use, published, done;

inline publish() { published = true; hold = true }

active proctype Sender() {
#ifndef NOT_REGISTERED
  registered = true;
#endif
  atomic {
    if
    :: serving && !orphan -> in_flight = true;
#ifndef SENDER_NOT_NOTED
       knows_sender = true
#endif
    :: else
    fi };
  atomic { in_use = in_flight; in_flight = false };
  assert(!in_use || !deleted);
  atomic { in_use = false; hold = false };
  atomic { if :: published && orphan -> queued = true :: else fi; done = true }
}

active proctype Leave() {
end:
  atomic {
#ifdef LEAVES_EARLY
    registered && (in_flight || in_use || done) ->
#else
    registered && (in_use || done) ->
#endif
#ifndef HOLD_NOT_STORED
    if :: in_use -> publish() :: else fi;
#endif
    registered = false }
}

/* The next holder reads the references with its grant. */
active proctype Handoff() {
  atomic { serving = false; knows_sender = registered; knows_hold = hold }
}

active proctype Unlink() { atomic { orphan = true; queued = true } }

active proctype Reaper() {
  bool ask, used;
end:
  do
  :: atomic { queued -> queued = false; ask = knows_sender; used = false };
     if
     :: !ask
#ifdef REPLY_NOT_AWAITED
     :: atomic { ask ->
#else
     :: atomic { ask && !in_flight ->
#endif
          used = in_use;
#ifndef USER_NOT_PUBLISHED
          if :: used -> publish() :: else fi
#endif
        }
     :: atomic { ask && !registered -> knows_sender = false;   /* no answer, so it reads etcd */
#ifndef HOLD_NOT_ADOPTED
          knows_hold = hold; used = hold
#endif
        }
     fi;
     atomic { if :: knows_hold -> knows_hold = hold :: else fi };
     atomic { if :: !used && !knows_hold -> deleted = true :: else fi }
  od
}

active proctype Check() {
  timeout;
  assert(deleted)
}
