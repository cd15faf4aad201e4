/* Loans of file locks (docs/architecture/loans.md; src/cluster/locks/lender.h, borrower.h, loan_steps.h).
 *
 * Shows: no two nodes hold a file in conflicting modes. A node that gains the file gets its latest version,
 * and no other node has an uncommitted change of it. Every request in etcd is granted in the end.
 * Abstraction: one file stands for the family. Node 0 lends, and nodes 1 and 2 borrow or claim. A node
 * writes as soon as it has the file exclusively. A copy of the file's record is latest or stale, and has no
 * number. A release includes the invalidation (handover.pml). A fenced node serves nothing (suspend.pml),
 * and a claim of another node stands for its rejoin. A restarted process commits its journaled steps first.
 *
 * passes: MESSAGES                              one borrower, with lost and late messages
 * passes: TWO_BORROWERS                         shared and exclusive loans to two nodes
 * passes: RESTART                               the lender or the borrower restarts, and any node claims
 * passes: FENCE                                 one of them is fenced, and any node claims
 * fails:  FENCE ASKS_BEFORE_RECORD              L1: the request does not wait for the record's commit
 * fails:  FENCE ACCEPTS_AFTER_GAP               L1: a loan is accepted after the record was deleted
 * fails:  FENCE LENDS_WITHOUT_FAMILY            L2: a node lends after its release
 * fails:  FENCE LENDS_WITHOUT_LEASE             L2: a fenced node lends
 * fails:  MESSAGES LENDS_UNCOMMITTED            L3: a loan does not wait for the lender's commit
 * fails:  MESSAGES RETURNS_UNCOMMITTED          L3: a return does not wait for the borrower's
 * fails:  MESSAGES SERIAL_NOT_CHECKED           L4: a late return ends a later loan
 * fails:  MESSAGES RECALL_OVERTAKES             L4: a recall is answered before its loan has arrived
 * fails:  RESTART RECORD_KEEPS_LENT             L5: the record keeps the file after a failed recall
 * fails:  FENCE GRANTS_LENT                     L5: a release grants a lent file
 * fails:  FENCE REQUEST_IGNORED                 L6: a borrower keeps an open file that a peer requests
 * fails:  FENCE CLAIM_KEEPS_LOAN                L6: a borrower's own claim replaces its record under a loan
 * fails:  RESTART LENDER_NOT_JOURNALED          L7: a restarted lender adopts the lent file
 * fails:  RESTART BORROWER_NOT_JOURNALED        L7: a restarted borrower answers before it has restored
 */

/* How many requests for a loan, returns, operations of the lender and claims a run may have. */
#if defined(MESSAGES)
#define BORROWERS 1
byte asks = 3, returns = 1, needs = 1, claims = 0;
#elif defined(TWO_BORROWERS)
#define BORROWERS 2
byte asks = 3, returns = 1, needs = 0, claims = 0;
#else
#define BORROWERS 1
byte asks = 2, returns = 1, needs = 1, claims = 1;
#endif
bool faulted;

/* Modes. A borrower's record conflicts with every mode. */
#define SHARED 1
#define EXCLUSIVE 2
#define BORROWER 3
#define NOTHING 4
#define CONFLICT(a, b) (a && b && a + b > 2)
#define MAX(a, b) ((a) > (b) -> (a) : (b))
#define MIN(a, b) ((a) < (b) -> (a) : (b))
#define LEAVES(mode) (EXCLUSIVE - (mode))

/* A copy of the file's record. With 0, the receiver reads etcd. */
#define LATEST 1
#define STALE 2

/* A node's uncommitted change. */
#define IN_STEP 1
#define BUFFERED 2

/* etcd. */
byte record[3], wants[3];

/* Each node. */
byte held[3], change[3];
byte next_record[3] = NOTHING;  /* in the commit stream */
bool fenced[3];

/* The lender. It makes one loan or recall of the file at a time, for `client`, which may be itself. */
mtype = { kIdle, kRecalling, kLowering, kCommitting };
mtype phase = kIdle;
byte client, wanted;
bool client_waits, recall_failed;
bool lending, must_read;
byte last_serial, lent[3], lent_serial[3], lent_copy, journaled;

/* A borrower. */
bool borrowing[3], inherited[3], asked[3];
byte received[3], serial[3];

/* The channel, by borrower. A message with `unsent` waits for its sender's commit. */
typedef Message { bool exists, unsent; byte mode, number, copy }
byte ask[3], late_ask[3];
Message loan[3], giveback[3], recall[3], answer[3];
bool recalling[3];              /* the lender still waits for the answer */

#define STABLE(n) (next_record[n] == NOTHING)
#define OTHER(n, i) ((n + i) % 3)
#define BLOCKS(m, mode) CONFLICT(record[m], mode)
#define ALLOWS(m, mode) (!mode || fenced[m] || (!CONFLICT(held[m], mode) && !change[m]))
#define LEFT LEAVES(MAX(lent[1], lent[2]))
#define LENDERS_COPY (must_read -> 0 : (held[0] -> LATEST : lent_copy))
#define MAY_RELEASE(n) (!fenced[n] && STABLE(n) && (n != 0 || phase != kLowering))

#if defined(LENDS_WITHOUT_FAMILY)
#define MAY_LEND (!fenced[0])
#elif defined(LENDS_WITHOUT_LEASE)
#define MAY_LEND (lending || held[0] == EXCLUSIVE)
#else
#define MAY_LEND ((lending || held[0] == EXCLUSIVE) && !fenced[0])
#endif

#define OUTDATE(copy) copy = (copy != 0 -> STALE : 0)
#define CLEAR(m) m.exists = false; m.unsent = false; m.mode = 0; m.number = 0; m.copy = 0
#define WRITE_BACK(n) change[n] = (change[n] != 0 -> IN_STEP : 0)
#define PICK(mode) if :: mode = SHARED :: mode = EXCLUSIVE fi

inline gain(n, to, its_copy) {
  assert(ALLOWS(OTHER(n, 1), to) && ALLOWS(OTHER(n, 2), to) && its_copy != STALE);
  held[n] = MAX(held[n], to);
  if
  :: to == EXCLUSIVE -> change[n] = BUFFERED;
     OUTDATE(lent_copy); OUTDATE(loan[1].copy); OUTDATE(loan[2].copy);
     OUTDATE(giveback[1].copy); OUTDATE(giveback[2].copy); OUTDATE(answer[1].copy); OUTDATE(answer[2].copy)
  :: else
  fi
}

inline commit_steps(n) {
  change[n] = (change[n] == IN_STEP -> 0 : change[n]);
  record[n] = (STABLE(n) -> (record[n]) : next_record[n]);
  next_record[n] = NOTHING; giveback[n].unsent = false; answer[n].unsent = false
}

inline end_lending() {
  lending = false; must_read = false; lent_copy = 0; journaled = 0;
  lent[1] = 0; lent[2] = 0; lent_serial[1] = 0; lent_serial[2] = 0
}

/* Releaser::release. */
inline release_lock(n, keep) {
  held[n] = keep; next_record[n] = held[n]; WRITE_BACK(n);
  borrowing[n] = false; inherited[n] = false; received[n] = 0; serial[n] = 0;
  if :: n == 0 -> end_lending() :: else fi
}

/* The lender's fiber ends. A borrower that gets no loan has a refusal. */
inline finish() {
  loan[client].exists = loan[client].exists || client_waits; loan[client].unsent = false;
  phase = kIdle; client = 0; wanted = 0; client_waits = false; recall_failed = false
}

inline start_recall(b) {
  if
  :: b != client && CONFLICT(lent[b], wanted) -> recalling[b] = true;
     recall[b].exists = true; recall[b].mode = LEAVES(wanted); recall[b].number = lent_serial[b]
  :: else
  fi
}

inline note_returned(m) {
  if
#ifdef SERIAL_NOT_CHECKED
  :: lent[me] > m.mode ->
#else
  :: lent[me] > m.mode && lent_serial[me] == m.number ->
#endif
     lent_copy = (lent[me] == EXCLUSIVE -> m.copy : lent_copy); must_read = must_read || !m.copy;
     lent[me] = m.mode; lent_serial[me] = (!m.mode -> 0 : lent_serial[me])
  :: else
  fi;
  CLEAR(m)
}

/* Borrower::give_back. Without a loan it only waits for the commit. */
inline give_back(m, keep, its_number) {
  m.exists = true; m.number = its_number; m.mode = MIN(keep, held[me]);
  if
  :: borrowing[me] -> m.copy = (held[me] && serial[me] == m.number -> LATEST : 0);
     held[me] = m.mode; serial[me] = (!m.mode -> 0 : serial[me]); WRITE_BACK(me)
  :: else -> m.mode = 0
  fi;
#ifndef RETURNS_UNCOMMITTED
  m.unsent = change[me] == IN_STEP || !STABLE(me)
#endif
}

/* The borrower stops waiting for its loan. The request may still arrive. */
inline abandon(b) {
  late_ask[b] = (ask[b] -> (ask[b]) : late_ask[b]); ask[b] = 0; asked[b] = false; CLEAR(loan[b]);
  client_waits = client_waits && client != b
}

/* What every node does through etcd. */
proctype Node(byte me) {
  byte peer;
  bool grants;
end:
  do
  :: d_step { !fenced[me] && (change[me] == IN_STEP || !STABLE(me)) -> commit_steps(me) }
  :: atomic { claims && me != 0 && !fenced[me] && !asked[me] && STABLE(me) && held[me] < EXCLUSIVE ->
       claims--;
#ifdef CLAIM_KEEPS_LOAN
       if :: borrowing[me] -> record[me] = 0; claims++ :: else -> PICK(wants[me]) fi  /* of the directory */
#else
       PICK(wants[me]);
       if :: record[me] == BORROWER -> release_lock(me, 0) :: else fi
#endif
     }
  :: d_step { wants[me] && MAY_RELEASE(me) &&
              (record[me] >= wants[me] ||
               !BLOCKS(OTHER(me, 1), wants[me]) && !BLOCKS(OTHER(me, 2), wants[me])) ->
       gain(me, wants[me], 0); record[me] = held[me]; wants[me] = 0 }
  :: atomic { MAY_RELEASE(me) && (record[me] == BORROWER || held[me] || me == 0 && lending) &&
#ifdef REQUEST_IGNORED
              !(borrowing[me] && held[me]) &&
#endif
              (BLOCKS(me, wants[OTHER(me, 1)]) || BLOCKS(me, wants[OTHER(me, 2)])) ->
       if
       :: BLOCKS(me, wants[OTHER(me, 1)]) -> peer = OTHER(me, 1)
       :: BLOCKS(me, wants[OTHER(me, 2)]) -> peer = OTHER(me, 2)
       fi;
       d_step {
#ifdef GRANTS_LENT
         grants = record[me] == EXCLUSIVE && STABLE(peer);
#else
         grants = record[me] != BORROWER && held[me] == EXCLUSIVE && STABLE(peer);
#endif
         if :: record[me] == BORROWER || wants[peer] == EXCLUSIVE -> held[me] = 0
         :: else -> held[me] = MIN(held[me], SHARED) fi;
         release_lock(me, held[me]);
         if :: grants -> commit_steps(me); record[peer] = wants[peer] :: else fi;
         grants = false; peer = 0 } }
  od
}

proctype Lender() {
  byte left, copy_left;
end:
  do
  :: atomic { phase == kIdle &&
              (ask[1] || ask[2] || late_ask[1] || needs && held[0] < EXCLUSIVE && MAY_RELEASE(0)) ->
       if
       :: ask[1] -> client = 1; wanted = ask[1]; ask[1] = 0; client_waits = true
       :: ask[2] -> client = 2; wanted = ask[2]; ask[2] = 0; client_waits = true
       :: late_ask[1] -> client = 1; wanted = late_ask[1]; late_ask[1] = 0
       :: needs && held[0] < EXCLUSIVE && MAY_RELEASE(0) -> needs--;
          if :: !held[0] -> wanted = SHARED :: wanted = EXCLUSIVE fi
       fi;
       d_step {
         if
         :: client && MAY_LEND || !client && lending -> phase = kRecalling; start_recall(1); start_recall(2);
         :: else -> wants[0] = (!client -> wanted : wants[0]); finish();
         fi } }
  /* Lender::settle, after a recall or a return. */
  :: d_step { lending && LEFT > held[0] && MAY_RELEASE(0) ->
       left = LEFT; copy_left = LENDERS_COPY;  /* spin limits the length of an inline's arguments */
       gain(0, left, copy_left); left = 0; copy_left = 0; journaled = SHARED;
       if :: held[0] == EXCLUSIVE -> end_lending() :: else fi }
  :: d_step { phase == kRecalling && !recalling[1] && !recalling[2] && (fenced[0] || STABLE(0)) &&
              (fenced[0] || recall_failed || !lending || LEFT <= held[0]) ->
       if
       :: client && !recall_failed && MAY_LEND -> phase = kLowering
       :: else ->
          if
          :: !client && !fenced[0] && held[0] < wanted && (recall_failed || !lending) -> wants[0] = wanted;
             if
             :: lending -> release_lock(0, held[0]);
#ifdef RECORD_KEEPS_LENT
                next_record[0] = NOTHING
#endif
             :: else
             fi
          :: else
          fi;
          finish();
       fi }
  /* Lender::note_lent. The lease may have ended since the check. */
  :: d_step { phase == kLowering -> phase = kCommitting; last_serial++;
       lent[client] = MAX(lent[client], wanted); lent_serial[client] = last_serial;
       if
       :: client_waits -> loan[client].exists = true; loan[client].unsent = true;
          loan[client].mode = lent[client]; loan[client].number = last_serial; loan[client].copy = LENDERS_COPY
       :: else
       fi;
       if
       :: !lending || lent[client] == EXCLUSIVE -> lent_copy = 0; must_read = false; journaled = lent[client]
       :: else
       fi;
       lending = true; held[0] = MIN(held[0], LEAVES(wanted)); WRITE_BACK(0) }
#ifdef LENDS_UNCOMMITTED
  :: d_step { phase == kCommitting -> finish() }
#else
  :: d_step { phase == kCommitting && change[0] != IN_STEP -> finish() }
#endif
  :: d_step { phase == kCommitting && change[0] == IN_STEP && fenced[0] ->
       loan[client].mode = (client_waits -> 0 : loan[client].mode); finish() }
  od
}

#ifdef RECALL_OVERTAKES
#define ON_ITS_WAY false
#else
#define ON_ITS_WAY (asked[me] && borrowing[me] && recall[me].number > received[me])
#endif

/* A borrower, and the arrival of its messages at the lender. */
proctype Borrower(byte me) {
end:
  do
  :: d_step { asks && !fenced[me] && !borrowing[me] && !asked[me] && !held[me] && !wants[me] && STABLE(me) ->
       borrowing[me] = true; received[me] = last_serial; next_record[me] = BORROWER }
  :: atomic { asks && borrowing[me] && !inherited[me] && !asked[me] &&
#ifndef ASKS_BEFORE_RECORD
              STABLE(me) &&
#endif
              !fenced[me] -> asks--; asked[me] = true; PICK(ask[me]) }
  :: d_step { loan[me].exists && !loan[me].unsent && STABLE(me) ->
       if
#ifdef ACCEPTS_AFTER_GAP
       :: loan[me].mode ->
#else
       :: loan[me].mode && borrowing[me] ->
#endif
          received[me] = loan[me].number; serial[me] = loan[me].number; gain(me, loan[me].mode, loan[me].copy);
       :: else
       fi;
       asked[me] = false; CLEAR(loan[me]) }
  /* The file is closed. After the last return of a run, it stays open. */
  :: d_step { returns && borrowing[me] && !inherited[me] && held[me] && !giveback[me].exists ->
       returns--; give_back(giveback[me], 0, serial[me]) }
  /* Borrower::end, when the record is idle or a restarted process has restored its data. */
  :: d_step { borrowing[me] && STABLE(me) && (inherited[me] || !held[me] && !asked[me]) -> release_lock(me, 0) }
  :: d_step { recall[me].exists && !fenced[me] && !inherited[me] && !ON_ITS_WAY ->
       give_back(answer[me], recall[me].mode, recall[me].number); CLEAR(recall[me]);
       if :: !recalling[me] -> CLEAR(answer[me]) :: else fi }
  :: d_step { giveback[me].exists && !giveback[me].unsent -> note_returned(giveback[me]) }
  :: d_step { answer[me].exists && !answer[me].unsent -> recalling[me] = false; note_returned(answer[me]) }
  /* A recall is refused or times out. It may still arrive. */
#ifdef TWO_BORROWERS
  :: d_step { recalling[me] && ON_ITS_WAY && ask[me] ->
#else
  :: d_step { recalling[me] ->
#endif
       recalling[me] = false; recall_failed = true; CLEAR(answer[me]) }
#ifdef MESSAGES
  :: d_step { asked[me] -> abandon(me) }
#endif
  od
}

/* What a process loses when it ends. */
inline stop_borrower() {
  abandon(1);
  if :: giveback[1].unsent -> CLEAR(giveback[1]) :: else fi;
  if :: answer[1].unsent -> CLEAR(answer[1]) :: else fi;
  received[1] = 0; serial[1] = 0
}

init {
  atomic {
    record[0] = EXCLUSIVE; held[0] = EXCLUSIVE;
    if :: change[0] = BUFFERED :: skip fi;
    run Lender(); run Node(0); run Node(1); run Node(2); run Borrower(1);
    if :: BORROWERS == 2 -> run Borrower(2) :: else fi };
  do
#ifdef RESTART
  /* Acquisition::adopt. */
  :: d_step { !faulted -> faulted = true; commit_steps(0);
#ifdef LENDER_NOT_JOURNALED
       journaled = 0;
#endif
       held[0] = MIN(record[0], LEAVES(journaled)); record[0] = held[0]; gain(0, held[0], 0);
       wants[0] = 0; end_lending(); recalling[1] = false; CLEAR(answer[1]);
       loan[client].mode = (client_waits -> 0 : loan[client].mode); finish() }
  :: d_step { !faulted -> faulted = true; stop_borrower(); commit_steps(1);
#ifdef BORROWER_NOT_JOURNALED
       held[1] = (borrowing[1] -> 0 : held[1]);
#endif
       borrowing[1] = borrowing[1] && held[1]; inherited[1] = borrowing[1] }
#endif
#ifdef FENCE
  /* The lender keeps its memory, as it may not know of its fence. */
  :: d_step { !faulted -> faulted = true;
       fenced[0] = true; record[0] = 0; wants[0] = 0; next_record[0] = NOTHING }
  :: d_step { !faulted -> faulted = true;
       fenced[1] = true; record[1] = 0; wants[1] = 0; next_record[1] = NOTHING;
       stop_borrower(); borrowing[1] = false; held[1] = 0; change[1] = 0 }
#endif
  :: timeout -> assert(!wants[0] && !wants[1] && !wants[2]); break
  od
}
