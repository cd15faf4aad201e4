/* The note that an exclusive holder attaches to a grant of the directory: reserved inode indices and
 * the entry history (docs/architecture/family-locks.md, "Grant notes").
 *
 * Shows: no inode index is given out twice, and a node that updates its retained entries from a note
 * has the current ones.
 * Abstraction: three nodes and one directory, whose entries are a version number. A grant is planned
 * from a request and committed later; the requester may withdraw in between. An exclusive holder
 * may die and lose its uncommitted changes. Outcomes are known (commit_stream.pml).
 *
 * passes: AS_DESIGNED              the protocol
 * fails:  CHAIN_NOT_COMPARED       a history is applied to entries from another chain
 * fails:  RESERVE_NOT_STORED       the receiver uses an index that the stored limit does not cover
 */
#define NODES 3
#define NOBODY NODES
#define NONE 0
#define S 1
#define X 2
#define MAX_CHANGES 2
#define MAX_RELEASES 3

/* etcd */
byte record[NODES], grant[NODES], want[NODES];
byte note_chain[NODES], note_turn[NODES], note_first[NODES];
byte note_reserved[NODES];
byte stored_version, bound = 1;

/* Memory of the nodes. A history covers the turns from first to turn. */
byte held[NODES], version[NODES], next[NODES], safe[NODES];
byte chain[NODES], turn[NODES], first[NODES];
bool changed[NODES];
byte kept_chain[NODES], kept_turn[NODES], kept_version[NODES];

byte highest_index, changes, chains, releases;

#define mode(n) (record[n] > grant[n] -> record[n] : grant[n])
#define conflict(a, b) (a + b > 2 && a != NONE && b != NONE)
#define blocked(n, m) (conflict(m, mode((n + 1) % NODES)) || conflict(m, mode((n + 2) % NODES)))

inline load() { version[me] = stored_version; next[me] = bound; safe[me] = bound }

inline forget() {
  held[me] = NONE; version[me] = 0; next[me] = 0; safe[me] = 0;
  chain[me] = 0; turn[me] = 0; first[me] = 0; changed[me] = false
}

inline drop_grant() {
  grant[me] = NONE; note_chain[me] = 0; note_turn[me] = 0; note_first[me] = 0; note_reserved[me] = 0
}

inline accept() {
  if
  :: held[me] == NONE ->
     load();
     if
#ifdef RESERVE_NOT_STORED
     :: note_reserved[me] != 0 -> safe[me]++
#else
     :: note_reserved[me] != 0 -> next[me] = note_reserved[me]
#endif
     :: else
     fi;
     chain[me] = note_chain[me]; turn[me] = note_turn[me]; first[me] = note_first[me];
     if
     :: chain[me] != 0 && kept_chain[me] != 0 &&
#ifndef CHAIN_NOT_COMPARED
        kept_chain[me] == chain[me] &&
#endif
        first[me] <= kept_turn[me] && kept_turn[me] <= turn[me] ->
        assert(kept_version[me] + turn[me] - kept_turn[me] == stored_version)
     :: else
     fi
  :: else
  fi;
  held[me] = (grant[me] > held[me] -> grant[me] : held[me]);
  record[me] = held[me];
  drop_grant()
}

/* Plans the release, after which the node uses nothing. The receiver is NOBODY for an eviction. */
inline plan_release() {
  releases++;
  if
  :: want[(me + 1) % NODES] != NONE -> to = (me + 1) % NODES
  :: want[(me + 2) % NODES] != NONE -> to = (me + 2) % NODES
  :: to = NOBODY
  fi;
  asked = (to == NOBODY -> NONE : want[to]);
  if
  :: held[me] == X && to != NOBODY ->
     if
     :: chain[me] == 0 -> chains++; chain[me] = chains
     :: chain[me] != 0 && changed[me] -> turn[me]++; if :: first[me] = turn[me] - 1 :: skip fi
     :: else
     fi;
     changed[me] = false
  :: else
  fi;
  kept_chain[me] = (changed[me] -> 0 : chain[me]); kept_turn[me] = turn[me]; kept_version[me] = version[me]
}

inline commit_release() {
  if
  :: held[me] == X ->
     stored_version = version[me];
     bound = next[me] + (asked == X -> 1 : 0)
  :: else
  fi;
  if
  :: to != NOBODY && want[to] == asked && grant[to] == NONE && held[me] == X ->
     grant[to] = asked; want[to] = NONE;
     note_chain[to] = chain[me]; note_turn[to] = turn[me];
     note_first[to] = first[me]; note_reserved[to] = (asked == X -> next[me] : 0)
  :: else
  fi;
  record[me] = NONE;
  forget();
  to = 0; asked = NONE
}

proctype Node(byte me) {
  byte to, asked;
end:
  do
  :: atomic { want[me] == NONE && grant[me] == NONE && held[me] != X -> want[me] = X }
  :: atomic { want[me] == NONE && grant[me] == NONE && held[me] == NONE -> want[me] = S }
  :: atomic { want[me] != NONE -> want[me] = NONE }
  :: atomic { want[me] != NONE && !blocked(me, want[me]) ->          /* a claim */
       if :: held[me] == NONE -> load() :: else fi;
       held[me] = want[me]; record[me] = want[me]; want[me] = NONE }
  :: atomic { grant[me] != NONE -> accept() }
  :: atomic { held[me] == X && !changed[me] && changes < MAX_CHANGES ->   /* a create */
       if
       :: next[me] == safe[me] -> safe[me]++; bound = safe[me]       /* waits for this commit */
       :: else
       fi;
       assert(next[me] > highest_index);
       highest_index = next[me]; next[me]++;
       version[me]++; changed[me] = true; changes++ }
  :: atomic { held[me] == X && changed[me] ->                        /* the node dies */
       record[me] = NONE; kept_chain[me] = 0; forget() }
  :: atomic { held[me] != NONE && releases < MAX_RELEASES -> plan_release() };
     atomic { commit_release() }
  od
}

init {
  atomic { run Node(0); run Node(1); run Node(2) }
}
