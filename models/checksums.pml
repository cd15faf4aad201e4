/* Reports of damaged data (docs/architecture/checksums.md).
 *
 * Shows: on a disk without faults, neither a node nor the scrubber reports a mismatch, however
 * their reads interleave with redirected writes, writes in place, the reuse of blocks, a fence and
 * a power cut. A writer that dies is one that takes no further step.
 * Abstraction: one file of one block, two device blocks, and a sum that equals its data.
 *
 * passes: AS_DESIGNED        the protocol
 * fails:  WRITE_BEFORE_DROP  a write in place does not wait for the removal of the sums to commit
 * fails:  COMMIT_BEFORE_FLUSH  the sums commit before the data is durable
 * fails:  NO_RECHECK         the scrubber does not read the record again
 * fails:  NO_LEASE           a fenced node reports what it has read
 */
#define NO_SUM 0

/* In etcd. */
byte place, sum = 1, revision;
bool fenced;
/* The device, with and without its cache. */
byte cached[2] = 1, stable[2] = 1;
bool cut;

#define COMMIT(where, value) atomic { !cut; place = where; sum = value; revision++ }
#define WRITE(where, value) atomic { !cut; cached[where] = value }
#define FLUSH atomic { !cut; stable[0] = cached[0]; stable[1] = cached[1] }

/* It gets the file's lock by fencing the reader. */
active proctype writer() {
  byte data = 2;
  fenced = true;
  do
  :: data < 6 ->
    {
      if
      :: WRITE(1 - place, data);
#ifndef COMMIT_BEFORE_FLUSH
        FLUSH;
#endif
        COMMIT(1 - place, data)
      ::
#ifndef WRITE_BEFORE_DROP
        COMMIT(place, NO_SUM);
#endif
        WRITE(place, data);
        FLUSH;
        COMMIT(place, NO_SUM)
      :: sum == NO_SUM -> COMMIT(place, cached[place])  /* etcfsctl checksum add */
      fi
    } unless { cut };
    data++
  :: else -> break
  od
}

active proctype power() {
  atomic { cut = true; cached[0] = stable[0]; cached[1] = stable[1] }
}

active proctype reader() {
  bool mismatch;
  mismatch = cached[0] != 1;
#ifndef NO_LEASE
  mismatch = mismatch && !fenced;
#endif
  assert(!mismatch)
}

active proctype scrubber() {
  byte where, expected, seen_at;
  bool mismatch;
  atomic { where = place; expected = sum; seen_at = revision };
  mismatch = expected != NO_SUM && cached[where] != expected;
#ifndef NO_RECHECK
  mismatch = mismatch && revision == seen_at;
#endif
  assert(!mismatch)
}
