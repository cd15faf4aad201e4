/* The order of changes in a snapshot (docs/architecture/volumes.md, "Creating a snapshot").
 *
 * Shows: if a snapshot contains a change, it contains every change that had returned before that one began.
 * Abstraction: one program makes three changes in turn, each on either of two nodes. A node can commit any change at
 * any time. Node 1 may join late, and a process may restart between a change and its reply.
 *
 * passes: 1
 * fails:  WITHOUT_CUT          changes stay asynchronous
 * fails:  WRITE_BACK_FIRST     a node writes back before it makes changes synchronous
 * fails:  END_AT_ACK           changes are asynchronous again once the node has acknowledged
 * fails:  JOIN_IGNORES_INTENT  a node that joins does not begin its cut
 * fails:  REPLAY_DOES_NOT_WAIT a restarted process replies without committing
 */
#define CHANGES 3

mtype = { kNone, kFreezing, kReading };
mtype intent = kNone;
bool joined[2], cut[2], acked[2];
byte dirty[2], committed;    /* sets of changes */

inline write_back(n) { d_step { committed = committed | dirty[n]; dirty[n] = 0 } }

proctype Program() {
  byte i; bit n;
  for (i : 0 .. CHANGES - 1) {
    if
    :: n = 0
    :: joined[1] -> n = 1
    fi;
    dirty[n] = dirty[n] | 1 << i;
    if
    :: cut[n] -> write_back(n)
    :: !cut[n]
#ifdef REPLAY_DOES_NOT_WAIT
    :: true
#endif
    fi
  }
}

proctype Writeback(bit n) {
end:
  do
  :: d_step { dirty[n] & 1 -> dirty[n] = dirty[n] & ~1; committed = committed | 1 }
  :: d_step { dirty[n] & 2 -> dirty[n] = dirty[n] & ~2; committed = committed | 2 }
  :: d_step { dirty[n] & 4 -> dirty[n] = dirty[n] & ~4; committed = committed | 4 }
  od
}

proctype Follower(bit n) {
#ifdef JOIN_IGNORES_INTENT
  joined[n] = true;
#else
  d_step { joined[n] = true; cut[n] = intent == kFreezing };
#endif
  intent != kNone;
#ifdef WRITE_BACK_FIRST
  write_back(n); cut[n] = true;
#elif defined(WITHOUT_CUT)
  write_back(n);
#else
  cut[n] = true; write_back(n);
#endif
  acked[n] = true;
#ifndef END_AT_ACK
  intent == kReading;
#endif
  cut[n] = false
}

init {
  atomic { run Follower(0); run Follower(1); run Writeback(0); run Writeback(1) };
  joined[0];
  run Program();
  intent = kFreezing;
  acked[0] && (acked[1] || !joined[1]);
  /* R. The committed changes must be the first ones. */
  d_step { intent = kReading; assert((committed & (committed + 1)) == 0) }
}
