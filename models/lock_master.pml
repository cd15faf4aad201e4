/* A master keeps a lock list for the clients A and B (docs/architecture/lock-masters.md,
 * src/fs/advisory).
 *
 * Shows: the lock has one holder. A key without a master has exactly the locks that processes hold.
 * A placeholder of the fenced A is true: B has not acquired the lock since, or has not even held it.
 * Abstraction: one exclusive lock without waiters, one tenure, and two delegations. Any request or
 * reply may be lost or late. The master may die or restart, and A may be fenced. The master's own
 * locks are like a client's, and a client's restart is like a lost reply.
 *
 * passes: 1
 * fails:  NO_REGISTER    a client calls the master without a record
 * fails:  LATE_REGISTER  a client can register after the tenure has ended
 * fails:  NO_ATTACH      a client leaves its old entry in the key
 * fails:  NO_SERIAL      the master applies a request of an earlier delegation
 * fails:  LEAVE_FIRST    a client deletes its record before it has stored its entry
 * fails:  NO_WAIT        a node completes the list while a live client has a record
 * fails:  MASTER_ALIVE   a node completes the list while the master can still store it
 * fails:  KEEP_RELEASED  a client stores a lock that it was releasing
 * fails:  NO_RERUN       an unlock without a reply counts as done
 * fails:  NO_LEASES      the master serves after a client can have been fenced
 * fails:  NO_PING        a client registers before the master watches its lease
 * fails:  NO_CARVE       a placeholder survives another node's lock
 * fails:  NO_DOUBT       a placeholder ignores a release in doubt
 */
#define A 0
#define B 1
mtype = { none, lock, unlock, yes, no, untaken, unused };

/* etcd */
byte named;                      /* the key's delegation; 0: it has the whole list */
bool entry[2], doubt;
mtype placeholder = none;        /* of A */
bool open = true, master_record = true, record[2];
bool master_alive = true, a_fenced;

/* the master's memory */
byte serial, served;
bool list[2], admitted[2];

/* clients */
bool joining[2], member[2], left[2];
byte attached[2];
bool own[2], releasing[2];
mtype call[2] = none;            /* of the process */
bool holding[2];
bool waiting[2];                 /* for a reply */
mtype request[2] = none, reply[2] = none;
byte request_serial[2];

bool a_held, b_took, b_held;     /* at or since A's fence */

#define ALIVE(n) (n == B || !a_fenced)
#define LIVE_RECORD(n) (record[n] && ALIVE(n))
#ifdef NO_LEASES
#define SERVING master_alive
#else
#define SERVING (master_alive && !(admitted[A] && a_fenced))
#endif

inline finish(n, granted) {
  holding[n] = granted;
  call[n] = none;
  if
  :: granted && n == B && a_fenced -> b_held = true
  :: else
  fi
}

inline carve() {
#ifndef NO_CARVE
  placeholder = (entry[B] -> none : placeholder)
#else
  skip
#endif
}

proctype Client(bit n) {
end:
  do
  :: d_step { ALIVE(n) && call[n] == none -> call[n] = (holding[n] -> unlock : lock); holding[n] = false }
  :: d_step { ALIVE(n) && call[n] != none && named == 0 && !waiting[n] ->  /* through the key */
       entry[n] = call[n] == lock && !(entry[1 - n] && ALIVE(1 - n));
       entry[1 - n] = entry[1 - n] && !entry[n];
       b_took = b_took || (n == B && entry[n] && a_fenced);
       carve();
       attached[n] = 0; own[n] = false; releasing[n] = false;
       finish(n, entry[n]) }
  :: d_step { ALIVE(n) && open && !joining[n] && !member[n] && !left[n] && SERVING ->
#ifndef NO_PING
       admitted[n] = true;
#endif
       joining[n] = true }
#if defined(NO_REGISTER)
  :: d_step { ALIVE(n) && joining[n] -> joining[n] = false; member[n] = true }
#elif defined(LATE_REGISTER)
  :: d_step { ALIVE(n) && joining[n] -> joining[n] = false; member[n] = true; record[n] = true }
#else
  :: d_step { ALIVE(n) && joining[n] && open -> joining[n] = false; member[n] = true; record[n] = true }
#endif
  :: d_step { ALIVE(n) && member[n] && named != 0 && attached[n] != named && !waiting[n] ->
       attached[n] = named; own[n] = entry[n];
#ifndef NO_ATTACH
       entry[n] = false
#endif
     }
  :: d_step { ALIVE(n) && member[n] && attached[n] != 0 && call[n] != none && !waiting[n] ->
       releasing[n] = call[n] == unlock;
       request[n] = call[n]; request_serial[n] = attached[n]; reply[n] = none; waiting[n] = true }
  :: d_step { ALIVE(n) && waiting[n] && reply[n] != none ->
       waiting[n] = false; releasing[n] = false; own[n] = reply[n] == yes; reply[n] = none;
       finish(n, own[n]) }
  :: d_step { waiting[n] && request[n] != none && request_serial[n] != served ->  /* not served */
       waiting[n] = false; releasing[n] = false; request[n] = none }
  :: d_step { ALIVE(n) && member[n] ->  /* a timeout, or the tenure has ended */
#ifdef NO_RERUN
       call[n] = (releasing[n] -> none : call[n]);
#endif
       member[n] = false; left[n] = true; waiting[n] = false; open = false }
#ifdef LEAVE_FIRST
  :: d_step { ALIVE(n) && left[n] -> record[n] = false }
#endif
  :: d_step { ALIVE(n) && left[n] && attached[n] != 0 ->
       if
       :: named == attached[n] && (own[n] || releasing[n]) ->
#ifdef KEEP_RELEASED
          entry[n] = own[n];
#else
          entry[n] = own[n] && !releasing[n];
#endif
          doubt = doubt || releasing[n]
       :: else
       fi;
       attached[n] = 0; own[n] = false; releasing[n] = false }
  :: d_step { ALIVE(n) && left[n] && attached[n] == 0 -> record[n] = false }
  od
}

inline serve(n) {
  admitted[n] = true;
  list[n] = request[n] == lock && !list[1 - n];
  b_took = b_took || (n == B && list[n] && a_fenced);
  reply[n] = (list[n] -> yes : no);
  request[n] = none
}

#ifdef NO_SERIAL
#define SERVES(n) (SERVING && served != 0 && request[n] != none && ALIVE(n))
#else
#define SERVES(n) (SERVING && served != 0 && request[n] != none && ALIVE(n) && request_serial[n] == served)
#endif

proctype Master() {
end:
  do
  :: d_step { SERVING && master_record && named == 0 && serial < 2 && !(entry[A] && a_fenced) ->
       serial++; served = serial; named = serial; placeholder = none;
       list[A] = entry[A]; list[B] = entry[B] }
  :: d_step { SERVES(A) -> serve(A) }
  :: d_step { SERVES(B) -> serve(B) }
  :: d_step { master_alive && served != 0 ->  /* stores the list */
       served = 0; named = 0; doubt = false; entry[A] = list[A]; entry[B] = list[B];
       list[A] = false; list[B] = false }
  :: d_step { master_alive && served == 0 && master_record ->
       open = false; master_record = false; record[A] = false; record[B] = false }
  :: d_step { master_alive -> master_alive = false; served = 0; list[A] = false; list[B] = false }
  od
}

#if defined(NO_WAIT)
#define OVER (!open && !master_alive)
#elif defined(MASTER_ALIVE)
#define OVER (!open && !LIVE_RECORD(A) && !LIVE_RECORD(B))
#else
#define OVER (!open && !master_alive && !LIVE_RECORD(A) && !LIVE_RECORD(B))
#endif

/* Reads the records, and then completes the list in a second step. */
proctype AnyNode() {
  bool a_ended;
  open = false;
end:
  atomic { named != 0 && OVER -> a_ended = record[A] };
end_complete:
  d_step { named != 0 ->
    named = 0;
#ifdef NO_DOUBT
    doubt = false;
#endif
    placeholder = (a_ended -> (doubt -> untaken : unused) : none);
    carve() }
}

proctype Fence() {
  d_step { a_fenced = true; a_held = holding[A]; holding[A] = false; b_held = holding[B] }
}

#define EXACT(n) (named != 0 || call[n] != none || !ALIVE(n) || entry[n] == holding[n])
#define VALID (!(holding[A] && holding[B]) && EXACT(A) && EXACT(B) && \
               (named != 0 || a_fenced || !(entry[A] && entry[B])) && \
               (named != 0 || !a_held || !entry[A] || !b_took) && \
               (placeholder == none || !a_held || !b_took) && (placeholder != unused || !b_held))

proctype Checker() {
end:
  atomic { !VALID -> assert(false) }
}

init {
  atomic { run Client(A); run Client(B); run Master(); run AnyNode(); run Fence(); run Checker() }
}
