/* How long a request between nodes is valid (docs/architecture/peer-channel.md).
 *
 * Shows: the receiver applies no request after its sender's epoch has ended (I7). A request carries
 * the receiver's latest stamp, and the time from that stamp's receipt until the request expires by
 * the sender's clock: at the lease's deadline, or one lifetime after it was sent. The receiver
 * applies it only before the stamp plus 0.9 of that time.
 * Abstraction: each clock starts anywhere, and the sender's gains on the receiver's at any rate up
 * to 10 to 9. The epoch can end at the deadline, or one lifetime after the sender has died or has
 * stopped sending in order to leave. Stamps, requests and handlers take any time. One stamp and one
 * request suffice, because requests do not affect each other.
 *
 * passes: AS_DESIGNED            the protocol
 * fails:  FROM_ARRIVAL           the receiver counts from the request's arrival, not from its stamp
 * fails:  WITHOUT_RATE_MARGIN    the receiver uses the whole time, not 0.9 of it
 * fails:  WITHOUT_LEASE          a request lives for its lifetime, even beyond the deadline
 * fails:  BLOCKS_AFTER_THE_TEST  the handler blocks between the test and the change
 * fails:  JOIN_WITHOUT_WAIT      a new mount or an unmount ends the epoch at once
 */
#define STEP 10      /* of the sender's clock; the receiver's takes 9 to 11 meanwhile */
#define DEADLINE 80
#define LIFETIME 30
#define END 110

byte sender_clock;
short receiver_clock = 50;
bool ended;

mtype = { kNone, kStampSent, kStampReceived, kRequestSent, kArrived, kTested, kDone };
mtype state = kNone;
short stamp, valid_until;
byte stamp_received, lease;

bool stopped;
byte stopped_at;

active proctype Clocks() {
end:
  do
  :: atomic { sender_clock < END ->
       sender_clock = sender_clock + STEP;
       if
       :: receiver_clock = receiver_clock + 9
       :: receiver_clock = receiver_clock + 11
       fi }
  od
}

active proctype Epoch() {
end:
  do
  :: atomic { !ended && sender_clock >= DEADLINE -> ended = true }   /* a fence */
  :: atomic { !stopped -> stopped = true; stopped_at = sender_clock }
#ifdef JOIN_WITHOUT_WAIT
  :: atomic { !ended && stopped -> ended = true }
#else
  :: atomic { !ended && stopped && sender_clock >= stopped_at + LIFETIME -> ended = true }
#endif
  od
}

active proctype Request() {
  byte expires;
end:
  do
  :: atomic { state == kNone -> stamp = receiver_clock; state = kStampSent }
  :: atomic { state == kStampSent -> stamp_received = sender_clock; state = kStampReceived }
  :: atomic { state == kStampReceived && !stopped && sender_clock < DEADLINE ->
       expires = sender_clock + LIFETIME;
#ifndef WITHOUT_LEASE
       if
       :: expires > DEADLINE -> expires = DEADLINE
       :: else
       fi;
#endif
       lease = expires - stamp_received;
       expires = 0; stamp_received = 0;
       state = kRequestSent }
  :: atomic { state == kRequestSent ->
#if defined(FROM_ARRIVAL)
       valid_until = receiver_clock + lease / 10 * 9;
#elif defined(WITHOUT_RATE_MARGIN)
       valid_until = stamp + lease;
#else
       valid_until = stamp + lease / 10 * 9;
#endif
       stamp = 0; lease = 0;
       state = kArrived }
#ifdef BLOCKS_AFTER_THE_TEST
  :: atomic { state == kArrived && receiver_clock < valid_until -> state = kTested }
  :: atomic { state == kTested -> assert(!ended); state = kDone }
#else
  :: atomic { state == kArrived && receiver_clock < valid_until -> assert(!ended); state = kDone }
#endif
  od
}
