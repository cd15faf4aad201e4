/* Fencing with persistent reservations (src/cluster/reservation_agent.cc, fencing/monitored_device.cc).
 *
 * Shows: after a fence is reported as done, no write of the fenced host reaches the device.
 * Abstraction: the victim has one registered path and one new path. It may pause anywhere and never notices the
 * fence by itself. Before the fence, other software may have replaced its key or released the reservation.
 * A preempt may meet an unregistered path and do nothing. The survivor unmounts after the fence.
 *
 * passes: 1
 * fails:  NO_CONFIRMATION         a path is registered without a check of the epoch afterwards
 * fails:  NO_DRAIN                a path is registered while a write is in flight
 * fails:  NO_READ_BACK            a conflict counts as "the key is gone"
 * fails:  IGNORE_UNKNOWN_KEYS     only the victim's own key is looked for
 * fails:  IGNORE_RESERVATION      only the keys are read back
 * fails:  SURVIVOR_UNREGISTERS    the last survivor removes its key when it unmounts
 */
#define NONE 0
#define OWN 1
#define UNKNOWN 2
#define LISTED(k) (key[0] == k || key[1] == k)

byte key[2];                 /* of the victim's paths */
bool reserved = true;
bool epoch_raised, done;
bool held, in_flight;        /* the victim's writes */

proctype Writes() {
end:
  do
  :: atomic { !held && !in_flight -> in_flight = true }
  :: atomic { in_flight ->   /* it arrives, on either path */
       assert(!done || (reserved && key[0] == NONE && key[1] == NONE));
       in_flight = false }
  od
}

proctype Repair() {
  held = true;
#ifndef NO_DRAIN
  !in_flight;
#endif
end:
  !epoch_raised;
  key[1] = OWN;
  if
#ifndef NO_CONFIRMATION
  :: epoch_raised -> key[1] = NONE
#endif
  :: else -> held = false
  fi
}

proctype Survivor() {
  bool doubt;
  epoch_raised = true;
  do
  :: if
     :: atomic { key[0] = (key[0] == OWN -> NONE : key[0]); key[1] = NONE }
     :: skip
     fi;
     atomic {
       doubt = false;
#ifndef NO_READ_BACK
       doubt = doubt || LISTED(OWN);
#endif
#ifndef IGNORE_UNKNOWN_KEYS
       doubt = doubt || LISTED(UNKNOWN);
#endif
     };
#ifndef IGNORE_RESERVATION
     doubt = doubt || !reserved;
#endif
     if
     :: doubt -> reserved = true
     :: else -> break
     fi
  od;
  done = true;
#ifdef SURVIVOR_UNREGISTERS
  reserved = LISTED(OWN)
#endif
}

init {
  key[0] = OWN;
  if
  :: key[0] = UNKNOWN
  :: reserved = false
  :: skip
  fi;
  atomic { run Writes(); run Repair(); run Survivor() }
}
