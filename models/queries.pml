/* A holder answers queries for a file's attributes and keeps its lock (docs/architecture/family-locks.md,
 * "Queries").
 *
 * Shows: a stat returns a size that the file had during the call, and that survives the holder's death.
 * Abstraction: the size only grows. Two calls on one node share its request key, whose mirrors lag.
 *
 * passes: AS_DESIGNED              the protocol
 * fails:  ANY_ANSWER               a call takes the answer to a query that is older than itself
 * fails:  WITHOUT_WRITEBACK        the answer commits before the size does
 * fails:  DESCRIBED_LATE           the answer has the size after the writeback, even if that has grown again
 */
#define MAX_SIZE 2
#define MAX_SERIAL 3

byte size, stored;                    /* in the holder's memory, and in etcd */
byte key_serial, key_answer;          /* want/ in etcd */
bool key_answered;
byte seen_serial, seen_answer;        /* the requester's view of an answered key */
byte serial;
bool waiting[2];
byte first_query[2];                  /* 0: none has been sent during this call */

active proctype Writer() {
end:
  do
  :: atomic { size < MAX_SIZE -> size++ }
  :: atomic { stored < size -> stored = size }
  od
}

active proctype Holder() {
  byte query, answer;
end:
  do
  :: atomic { key_serial != 0 && !key_answered -> query = key_serial }
     answer = size;
#ifndef WITHOUT_WRITEBACK
     stored = size;
#endif
     atomic {
       if
#ifndef DESCRIBED_LATE
       :: stored < size
#endif
       :: else -> answer = size
       fi }
     atomic {
       if
       :: key_serial == query -> key_answered = true; key_answer = answer
       :: else
       fi }
  od
}

active proctype Requester() {
  byte sent;
end:
  do
  :: atomic { serial < MAX_SERIAL && (waiting[0] || waiting[1]) ->
       serial++; sent = serial;
       first_query[0] = (waiting[0] && first_query[0] == 0 -> serial : first_query[0]);
       first_query[1] = (waiting[1] && first_query[1] == 0 -> serial : first_query[1]) }
     atomic { key_serial = sent; key_answered = false }
  :: atomic { key_answered -> seen_serial = key_serial; seen_answer = key_answer }
  od
}

proctype Stat(byte me) {
  byte before;
  atomic { before = size; waiting[me] = true }
end:
  atomic {
#ifdef ANY_ANSWER
    seen_serial != 0 ->
#else
    first_query[me] != 0 && first_query[me] <= seen_serial ->
#endif
    waiting[me] = false;
    assert(before <= seen_answer && seen_answer <= stored)
  }
}

init {
  atomic { run Stat(0); run Stat(1) }
}
