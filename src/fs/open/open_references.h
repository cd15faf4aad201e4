// OpenReferences: the hold/ keys, which tell the holder of a file's lock that another node has the
// file open (docs/architecture/inode-lifetime.md). Members block only if they read etcd.
#pragma once

#include <set>
#include <utility>
#include <vector>

#include "cluster/membership.h"
#include "fs/cache/metadata_cache.h"
#include "fs/damage/damage.h"
#include "fs/open/open_file_table.h"
#include "fs/store/record_reader.h"
#include "meta/commit_stream.h"
#include "meta/guard.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

class OpenReferences {
 public:
  struct Deps {
    const meta::Keys& keys;
    const meta::Guard& guard;
    meta::CommitStream& stream;
    const cluster::Membership& membership;
    const RecordReader& reader;
    MetadataCache& cache;
    Damage& damage;
    OpenFileTable& opens;
  };
  explicit OpenReferences(const Deps& deps) : d_(deps) {}

  // Adds this node's references to a release that ends the `lost` locks, except for those in
  // `keep`.
  void publish(Family f, const FileModes& lost, const FileModes& keep,
               std::vector<meta::Mutation>& out);
  // For a restarted process, which does not know which references are stored already.
  void publish_all();
  // Rewrites a stored reference after an open or close by execve(2).
  void publish_execution(Ino ino, const OpenInfo& info);
  // Deletes this node's reference after the last close.
  StepNo withdraw(Ino ino);

  // A witness is a reference that says that this node keeps advisory locks of the file in memory.
  // Whoever locks the file after this epoch has ended deletes it (docs/architecture/rejoin.md).
  bool lacks_witness(Ino ino) const;
  void store_witness(Ino ino);  // under the exclusive lock, whose release ends it
  struct ErasedWitnesses {
    Epoch own;      // of this node's witness; 0: there was none
    StepNo others;  // that deletes those of other nodes; 0: there were none
    std::vector<std::pair<NodeName, Epoch>> epochs;  // of those
  };
  ErasedWitnesses erase_witnesses(Ino ino);  // under the exclusive lock

  // Caches the references of the `fresh` files from the records of a lock grant.
  void load(FamilyState& fam, const FileModes& fresh, const std::vector<meta::KeyValue>& records);
  // Forgets the references that other nodes have withdrawn. The exclusive lock rules out new ones.
  // False if the lock has changed during the read, which then has no effect.
  Result<bool> refresh(Ino ino);
  void drop_dead_nodes();

  // A sender's registration is its open reference of the directory, and stands for all files of the
  // family (docs/architecture/forwarding.md). Its end stores the references of those that are open.
  StepNo register_sender(Family f);
  void unregister_sender(Family f);
  void publish_unlocked(Ino file);
  void note_sender(FamilyState& fam, const NodeName& node, Epoch epoch);
  struct Senders {
    std::set<NodeName> registered;
    std::set<Ino> open;  // on other nodes
  };
  // Reads the family's references after this node's steps have committed, and replaces the cached
  // senders that have left with their open references. Blocks.
  Result<Senders> refresh_senders(Family f);

  bool is_open_here(Ino ino) const { return d_.opens.open_by_user(ino); }
  // Whether a live node other than this one executes the file.
  Result<bool> runs_elsewhere(Ino ino) const;

 private:
  meta::Mutation own_record(Ino ino, const OpenInfo& info) const;
  void erase_stale(std::vector<std::pair<Ino, NodeName>> stale);

  const Deps d_;
};

}  // namespace etcfs::fs
