// VolumeBed: hosts, and the operations of users on files, volumes and snapshots. It checks each
// result against the files' histories, and ends the scenario at the first violation.
//
// Operations block, and any number may run at once. Those that return int return 0, an errno value,
// or one of the three constants below. The caller judges the error.
#pragma once

#include <array>
#include <deque>

#include "meta/schema/control.h"
#include "sim/volumes/file_history.h"
#include "sim/volumes/host.h"
#include "sim/volumes/monitor.h"

namespace etcfs::sim {

inline constexpr int kInterrupted = -1;  // the node died or was fenced, and the outcome is unknown
inline constexpr int kDeviceError = -2;  // EIO that errors of the host's device explain
inline constexpr int kRolledBack = -3;   // an error that a concurrent roll_back() explains
inline bool is_explained(int error) { return error < 0; }

// The files that each volume may have.
inline constexpr std::array<std::string_view, 5> kFileNames{"a", "b", "c", "d/a", "d/b"};
using Contents = std::array<std::string, kFileNames.size()>;

// The files of a volume from its creation or a rollback until the next rollback.
struct VolumeState {
  VolumeId id;                     // 0 until it is known
  Tick begun = 0, ended = kNever;  // no path leads to it outside these
  std::array<FileHistory, kFileNames.size()> files;
};

struct TestVolume {
  std::string name;       // its path; "" for volume 0
  VolumeId id;            // roll_back() leaves it, so it is the lineage
  bool created = false;   // its creation has returned
  bool doomed = false;    // it may be absent, because it was not created or its removal has begun
  bool changing = false;  // a rollback or a rename is in progress
  std::deque<VolumeState> states{1};   // a further one for each roll_back(), even if that fails
  Tick last_rollback = 0;              // when it ended; kNever while it runs
  std::vector<std::string> new_names;  // one for each rename(), even if that fails
  // By host and file: when an fsync has last succeeded, or a late EIO was returned.
  std::map<std::pair<std::string, std::size_t>, Time> last_report;
  std::array<bool, kFileNames.size()> busy{};    // a change is in progress
  std::uint64_t uses_begun = 0, uses_ended = 0;  // changes and reads, which open its files
};

struct TestSnapshot {
  std::string name;
  TestVolume* volume = nullptr;
  const VolumeState* state = nullptr;  // null: any that the volume had during the creation
  SnapshotId id;
  Tick begun = 0, done = kNever;
  bool doomed = false;
  std::optional<Contents> contents;  // as first read
};

// A replicated copy in the root of the same filesystem.
struct TestCopy {
  std::string name;
  TestVolume* source = nullptr;
  Tick as_new_as = 0;  // the start of the last run that has succeeded
  bool busy = false, promoted = false;
};

struct FileChange {
  // kAnnotate sets an extended attribute, and makes, renames and deletes a further link.
  enum class Kind { kWrite, kTruncate, kPreallocate, kZero, kPunch, kUnlink, kAnnotate };
  Kind kind = Kind::kWrite;
  std::size_t file = 0;
  std::uint64_t first = 0, sectors = 0;  // a truncate keeps `first` sectors
  bool sync = false;
  bool mapped = false;                    // a write arrives as the writeback of mapped pages
  std::optional<std::uint32_t> uid, gid;  // the file gets these first
};

class VolumeBed {
 public:
  struct Options {
    unsigned hosts = 2;
    bool fence_agent = false;
    unsigned sample = 1;  // see Monitor
    std::uint64_t free_per_arena =
        0;  // a preallocated file takes the other blocks; 0: no such file
  };
  VolumeBed(Cluster& cluster, const Options& options);
  ~VolumeBed();
  VolumeBed(const VolumeBed&) = delete;
  VolumeBed& operator=(const VolumeBed&) = delete;

  Cluster& cluster() { return cluster_; }
  Monitor& monitor() { return monitor_; }
  Host& host(std::size_t index) { return hosts_.at(index); }
  std::size_t hosts() const { return hosts_.size(); }
  bool has_fence_agent() const { return agent_ != nullptr; }
  std::size_t operations() const { return operations_; }
  std::deque<TestVolume>& volumes() { return volumes_; }  // the first is volume 0
  std::deque<TestSnapshot>& snapshots() { return snapshots_; }
  std::deque<TestCopy>& copies() { return copies_; }

  // These only choose a name.
  TestVolume& new_volume();
  TestSnapshot& new_snapshot(TestVolume& volume);
  TestCopy& new_copy(TestVolume& source);

  int create(Host& host, TestVolume& volume, meta::Amount limit = {});
  int clone(Host& host, TestVolume& volume, TestSnapshot& origin);  // which has been read
  int restore(Host& host, TestVolume& volume);
  int resize(Host& host, TestVolume& volume, meta::Amount limit);
  int limit_owner(Host& host, TestVolume& volume, meta::Owner owner, meta::Amount limit);
  int recount_owners(Host& host, TestVolume& volume);
  int set_overwrite(Host& host, TestVolume& volume, meta::Overwrite mode);
  enum class Snapshots { kKeep, kRemove, kRefuse };
  int remove(Host& host, TestVolume& volume, Snapshots snapshots = Snapshots::kKeep);
  // A temporary snapshot is doomed, because its session ends with the request.
  int create(Host& host, TestSnapshot& snapshot, bool temporary = false);
  int create_group(Host& host, const std::vector<TestSnapshot*>& group);  // they get one name
  int remove(Host& host, TestSnapshot& snapshot);

  // These two need a volume that is not `changing`. After an interruption they wait for the
  // outcome.
  int roll_back(Host& host, TestSnapshot& target, bool keep,
                bool if_unused = false);  // which has been read
  int rename(Host& host, TestVolume& volume, bool into_directory);
  int flatten(Host& host, TestVolume& volume);

  // Runs the real sender and receiver, whose errors are ENOSPC or else EPROTO. See ReplicateRun.
  int replicate(Host& sender, Host& receiver, TestCopy& copy, bool with_snapshots = false,
                std::uint64_t cut_after = UINT64_MAX);
  int promote(Host& host, TestCopy& copy);  // adds it to volumes()
  int read_tree(Host& host, const std::string& path, Contents& contents);

  // Places or releases kTestHold on the snapshot, or on the volume if `snapshot` is 0.
  int hold(Host& host, VolumeId volume, SnapshotId snapshot, bool place);
  int schedule(Host& host, TestVolume& volume, std::uint32_t hourly);

  int list_snapshots(Host& host);
  int send(Host& host, meta::ControlRequest request);
  meta::ControlReply query(Host& host, meta::ControlRequest request);  // which must succeed

  int change(Host& host, TestVolume& volume, const FileChange& change);
  int verify(Host& host, TestVolume& volume);
  int verify(Host& host, TestSnapshot& snapshot);
  std::uint64_t free_blocks(Host& host);  // as df shows them

  // Ends all hosts at once, starting ones too. Each stays down for a random time up to the limit.
  void cut_power(Nanos max_downtime);

  // Waits for `condition`, and ends the scenario if that takes too long.
  void await(const std::string& what, const std::function<bool()>& condition);
  // Verifies and removes everything, checks that all space has returned, and unmounts.
  void finish();

  // The message of the last control request that failed.
  const std::string& last_message() const { return last_message_; }

 private:
  using Body = std::function<Result<void>(fs::Filesystem&)>;
  int run(Host& host, const std::string& what, const Body& body);
  // `prepare` runs in the node before the request, and `conclude` after it.
  int control(Host& host, const std::string& what, meta::ControlRequest& request,
              meta::ControlReply& reply, const Body& prepare = {}, const Body& conclude = {});
  int load(Host& host, TestVolume& volume, meta::ControlRequest& request, const Body& prepare = {},
           const Body& conclude = {});
  static Result<Ino> find_root(fs::Filesystem& fs, const TestVolume& volume);
  // The state whose root an operation has found, which began at `begun`.
  VolumeState& state_of(TestVolume& volume, VolumeId id, Tick begun);
  static int blame_rollback(int error, const TestVolume& volume, Tick begun);
  std::optional<meta::VolumeInfo> stored(const TestVolume& volume) const;
  std::optional<meta::VolumeInfo> await_outcome(const TestVolume& volume, int error);
  void check_outcome(const std::string& what, int error, bool happened);
  void adopt_kept(TestSnapshot& kept, bool happened);
  std::shared_ptr<Life> life(const Host& host);
  void epoch_changed(const std::string& node);
  void fill_device(std::uint64_t free_per_arena);
  void check_copy(const TestCopy& copy, const Contents& contents);
  void check_carried(Host& host, const TestCopy& copy, const std::vector<std::string>& names);
  void end_replication();
  void end_holds_and_schedules();
  void remove_everything();
  void check_clones_alone();  // after the removal of all snapshots
  void check_space_returned();

  Cluster& cluster_;
  Monitor monitor_;
  std::unique_ptr<cluster::FenceAgent> agent_;
  std::map<std::pair<NodeName, Epoch>, std::shared_ptr<Life>> lives_;
  std::deque<TestVolume> volumes_;
  std::deque<TestSnapshot> snapshots_;
  std::deque<TestCopy> copies_;
  std::uint64_t empty_free_blocks_ = 0, empty_used_blocks_ = 0;
  Tick clock_ = 0;
  std::uint64_t tags_ = 0;
  std::size_t operations_ = 0;
  std::string last_message_;
  std::deque<Host> hosts_;
};

}  // namespace etcfs::sim
