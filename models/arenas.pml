/* Quarantine and reuse of arenas (design section 6, src/block/space/).
 *
 * Shows: a block that etcd calls part of a file has that file's bytes, and a read never returns another
 * file's (I4, I5, I8), though a fenced owner's device requests may end at any later time.
 * Abstraction: two nodes, one arena of one block; files are numbered, each node has two numbers of its own,
 * used in turn. Each node sends its steps in order; both may be fenced at any time and know it much later.
 *
 * passes: AS_DESIGNED                   the protocol
 * fails:  WITHOUT_QUARANTINE            a fenced node's arena is claimed without proof that its writes ended
 * fails:  PROOF_WITHOUT_DRAINING        the old process is gone, its device requests are not looked at
 * fails:  WITHOUT_CLAIM_COMPARE         a claim does not compare the arena's record with what was seen
 * fails:  REUSE_BEFORE_COMMIT           a block is given out before the step that dropped it has committed
 * fails:  REUSE_BEFORE_READS_END        ... or before the reads that began earlier have ended
 * fails:  PUBLISH_FIRST                 extents are published before the device has the bytes
 * fails:  GIVE_BACK_WHILE_WRITING       an arena is given back with device requests under way
 */
#define NOBODY 2

/* The device and etcd. */
byte content;                /* the file whose bytes the block has */
byte file;                   /* the file whose extents name the block; 0: none */
byte owner = NOBODY;
bool owner_fenced;           /* the owner's epoch is over */
bool fenced[2], gone[2];     /* gone: it does nothing any more, as has been proven */

/* Device writes under way, by node: the file written; 0: none. */
byte writing[2];

#define intact() assert(file == 0 || content == file)

/* What a node's memory says of the block. */
mtype = { kNotOurs, kFree, kAllocated, kPublished, kDropped };
/* Steps on their way to etcd, in order. */
mtype = { kPublish, kDrop, kGiveBack };

proctype Node(byte me) {
  mtype block = kNotOurs;
  chan stream = [2] of { mtype };
  mtype step;
  byte mine, reading;        /* mine: the file that we put there last */
  bool dropped;              /* the step that dropped it has committed */
  byte seen;
end:
  do
  /* Claiming: look, then one transaction. */
  :: atomic { block == kNotOurs && seen == 0 && !fenced[me] && empty(stream) ->
       if
       :: owner == NOBODY -> seen = 1
#ifdef WITHOUT_QUARANTINE
       :: owner == 1 - me && owner_fenced -> seen = 2
#else
       :: owner == 1 - me && owner_fenced && gone[1 - me] -> seen = 2
#endif
       fi }
  :: atomic { seen > 0 ->
       if
       :: fenced[me]
#ifdef WITHOUT_CLAIM_COMPARE
       :: !fenced[me] ->
#else
       :: !fenced[me] && !(seen == 1 && owner == NOBODY) && !(seen == 2 && owner == 1 - me)
       :: !fenced[me] && ((seen == 1 && owner == NOBODY) || (seen == 2 && owner == 1 - me)) ->
#endif
          owner = me; owner_fenced = false; mine = file;
          if
          :: file == 0 -> block = kFree
          :: else -> block = kPublished
          fi
       fi;
       seen = 0 }
  /* New data: allocate, write, publish. */
  :: atomic { block == kFree ->
       if
       :: mine == 2 * me + 1 -> mine = 2 * me + 2
       :: else -> mine = 2 * me + 1
       fi;
       writing[me] = mine; block = kAllocated }
  :: atomic { writing[me] != 0 -> content = writing[me]; writing[me] = 0; intact() }
#ifdef PUBLISH_FIRST
  :: atomic { block == kAllocated && nfull(stream) ->
#else
  :: atomic { block == kAllocated && writing[me] == 0 && nfull(stream) ->
#endif
       stream!kPublish; block = kPublished }
  /* Reading, and dropping the last reference. */
  :: atomic { block == kPublished && reading == 0 -> reading = mine }
  :: atomic { reading != 0 -> assert(fenced[me] || content == reading); reading = 0 }
  :: atomic { block == kPublished && nfull(stream) ->
       stream!kDrop; block = kDropped; dropped = false }
#ifdef REUSE_BEFORE_COMMIT
  :: atomic { block == kDropped && reading == 0 -> block = kFree }
#else
#ifdef REUSE_BEFORE_READS_END
  :: atomic { block == kDropped && dropped -> block = kFree }
#else
  :: atomic { block == kDropped && dropped && reading == 0 -> block = kFree }
#endif
#endif
#ifdef GIVE_BACK_WHILE_WRITING
  :: atomic { (block == kFree || block == kAllocated) && nfull(stream) ->
#else
  :: atomic { block == kFree && nfull(stream) ->
#endif
       stream!kGiveBack; block = kNotOurs }
  /* etcd applies the next step, or refuses it. */
  :: atomic { nempty(stream) && !fenced[me] ->
       stream?step;
       if
       :: step == kPublish -> file = mine
       :: step == kDrop -> file = 0; dropped = true
       :: step == kGiveBack -> owner = NOBODY
       fi;
       intact() }
  /* The process ends, at any time after it was fenced: all that it does above may still come before. */
#ifdef PROOF_WITHOUT_DRAINING
  :: atomic { fenced[me] && !gone[me] -> gone[me] = true; break }
#else
  :: atomic { fenced[me] && writing[me] == 0 -> gone[me] = true; break }
#endif
  od;
  /* Its device requests may end later. */
  if
  :: atomic { writing[me] != 0 -> content = writing[me]; writing[me] = 0; intact() }
  :: writing[me] == 0
  fi
}

init {
  atomic { run Node(0); run Node(1) };
end:
  do
  :: atomic { !fenced[0] -> fenced[0] = true; owner_fenced = (owner == 0 || owner_fenced) }
  :: atomic { !fenced[1] -> fenced[1] = true; owner_fenced = (owner == 1 || owner_fenced) }
  od
}
