// VolumeBed's replication and promotion.
#include <fmt/format.h>

#include "base/log.h"
#include "fs/filesystem.h"
#include "meta/schema/features.h"
#include "sim/scenarios/cluster.h"
#include "sim/volumes/bed.h"
#include "sim/volumes/file_ops.h"
#include "sim/volumes/sim_mount.h"

namespace etcfs::sim {

TestCopy& VolumeBed::new_copy(TestVolume& source) {
  return copies_.emplace_back(
      TestCopy{.name = "c" + std::to_string(copies_.size()), .source = &source});
}

int VolumeBed::read_tree(Host& host, const std::string& path, Contents& contents) {
  return run(host, "read " + path, [&](fs::Filesystem& fs) -> Result<void> {
    ETCFS_TRY(const Ino root, resolve(fs, kRootIno, path));
    return read_files(fs, root, [&](std::size_t file, auto bytes) { contents[file] = bytes; });
  });
}

// One state of the source must explain all files.
void VolumeBed::check_copy(const TestCopy& copy, const Contents& contents) {
  std::string wrong;
  const Tick now = ++clock_;
  const auto explains = [&](const VolumeState& state) {
    if (state.ended <= copy.as_new_as) return false;
    for (std::size_t file = 0; file < contents.size(); file++)
      if (const auto problem = state.files[file].check(contents[file], copy.as_new_as, now)) {
        wrong = fmt::format("{}/{}: {}", copy.name, kFileNames[file], *problem);
        return false;
      }
    return true;
  };
  if (std::ranges::none_of(copy.source->states, explains)) cluster_.fail(wrong);
}

void VolumeBed::check_carried(Host& host, const TestCopy& copy,
                              const std::vector<std::string>& names) {
  for (const std::string& name : names) {
    const auto known = std::ranges::find_if(snapshots_, [&](const TestSnapshot& snapshot) {
      return snapshot.name == name && snapshot.volume == copy.source;
    });
    if (known == snapshots_.end() || !known->contents) continue;  // scheduled, or not yet read
    const Contents expected = *known->contents;
    Contents found;
    const int error = read_tree(host, copy.name + "/.snapshots/" + name, found);
    if (!is_explained(error) && (error != 0 || found != expected))
      cluster_.fail(
          fmt::format("{}@{} differs from its source (error {})", copy.name, name, error));
  }
}

int VolumeBed::replicate(Host& sender, Host& receiver, TestCopy& copy, bool with_snapshots,
                         std::uint64_t cut_after) {
  ETCFS_ASSERT(!copy.promoted && !std::exchange(copy.busy, true));
  const Tick begun = ++clock_;
  ReplicateRun request{
      .source = copy.source->id, .with_snapshots = with_snapshots, .cut_after = cut_after};
  request.open.destination = copy.name;
  const auto report = run_replication(cluster_, sender, receiver, request);
  ++operations_;
  ETCFS_LOG_INFO("sim: replicated", log::field("copy", copy.name),
                 log::field("result", report ? "ok" : report.message()));
  int error = EPROTO;
  if (report) {
    copy.as_new_as = begun;
    Contents contents;
    Host& reader = hosts_[operations_ % hosts()];
    error = read_tree(reader, copy.name, contents);
    if (error == 0) check_copy(copy, contents);
    check_carried(reader, copy, report->carried);
    if (!is_explained(error)) cluster_.require(error, "reading " + copy.name);
  } else {
    last_message_ = report.message();
    const auto mentions = [this](std::string_view text) {
      return last_message_.find(text) != std::string::npos;
    };
    if (mentions("o space left") || mentions("no room") || mentions(reason_text(Reason::kNoSpace)))
      error = ENOSPC;
    // No fault explains these, and every later run would fail too.
    for (const char* lasting : {"lacks the snapshot that", "inconsistent", "damaged", "unexpected",
                                "has not begun", "has not arrived"})
      if (mentions(lasting) && !copy.source->doomed)
        cluster_.fail("replicating to " + copy.name + ": " + last_message_);
  }
  copy.busy = false;
  return error;
}

// Unless it succeeds, only finish() uses the volume again.
int VolumeBed::promote(Host& host, TestCopy& copy) {
  ETCFS_ASSERT(!copy.busy && copy.as_new_as != 0 && !std::exchange(copy.promoted, true));
  meta::ControlRequest request{.operation = meta::ControlOperation::kPromoteCopy};
  const Body find = [&](fs::Filesystem& fs) -> Result<void> {
    ETCFS_TRY(const Ino root, resolve(fs, kRootIno, copy.name));
    request.volume = root.family();
    return {};
  };
  meta::ControlReply reply;
  Contents contents;
  int error = control(host, "promote " + copy.name, request, reply, find);
  if (error == 0) error = read_tree(host, copy.name, contents);
  if (error != 0) return error;
  check_copy(copy, contents);
  TestVolume& volume =
      volumes_.emplace_back(TestVolume{.name = copy.name, .id = request.volume, .created = true});
  volume.states[0].id = reply.volumes.at(0).id;
  for (std::size_t file = 0; file < contents.size(); file++)
    volume.states[0].files[file] = FileHistory(contents[file]);
  return 0;
}

void VolumeBed::end_replication() {
  if (copies_.empty()) return;
  for (const meta::KeyValue& stored : monitor_.list(cluster_.keys().all("snapshot")))
    if (meta::decode_snapshot(stored.value)->holds.contains(meta::kReplicationHold))
      query(host(0), {.operation = meta::ControlOperation::kReleaseHold,
                      .snapshot = meta::VolumeKeys(cluster_.keys()).parse(stored.key)->snapshot,
                      .hold = meta::kReplicationHold});
  const Body delete_staged = [](fs::Filesystem& fs) -> Result<void> {
    std::vector<std::string> names;
    ETCFS_TRY(const fs::OpenReply root, fs.opendir(kRootIno));
    ETCFS_CHECK(fs.readdir(kRootIno, root.handle, 0, false, [&names](const fs::DirItem& item) {
      if (item.name.starts_with(kStagedPrefix)) names.emplace_back(item.name);
      return true;
    }));
    for (const std::string& name : names) ETCFS_CHECK(fs.unlink({}, kRootIno, name));
    return fs.releasedir(kRootIno, root.handle);
  };
  cluster_.require(run(host(0), "delete staging files", delete_staged), "deleting staging files");
}

}  // namespace etcfs::sim
