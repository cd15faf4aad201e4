#include "check/repair/fsck.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>

#include "block/extent_reader.h"
#include "check/check.h"
#include "check/repair/writer.h"
#include "check/volume_image.h"
#include "meta/schema/repair_mark.h"
#include "rt/rt.h"

namespace etcfs::repair {
namespace {

using check::Code;
constexpr int kMaxRounds = 3;  // a round may free the blocks that the next one needs for copies
constexpr std::uint64_t kCopyBlocks = 256;
constexpr std::int64_t kPageKeys = 2000;
constexpr std::int64_t kClockSlack = 60;  // seconds

// The filesystem at one revision.
struct Snapshot {
  std::optional<check::Image> image;
  Value super, stamps, token;  // as stored
  std::optional<DeviceView> device;
  std::vector<Ino> changed_after_stamp;  // ascending; only with Consent::accept_restored
};

// A planned inode lacks what the image leaves out. An ACL survives only together with its mode.
void restore_attributes(const meta::Keys& keys, UndoRecord& record) {
  if (!record.before || !record.after || !keys.parse_inode(record.key)) return;
  const auto old = meta::decode_inode(*record.before);
  if (!old) return;
  meta::Inode inode = meta::decode_inode(*record.after).value();
  inode.atime = old->atime;
  inode.mtime = old->mtime;
  inode.ctime = old->ctime;
  inode.btime = old->btime;
  inode.xattrs = old->xattrs;
  if (inode.mode != old->mode)
    std::erase_if(inode.xattrs,
                  [](const auto& xattr) { return !xattr.first.starts_with("user."); });
  record.after = encode(inode);
}

// There are no checksums. If etcd is older, any block may have been freed and reused since.
std::vector<Action> suspect_files(const Snapshot& snapshot, block::DeviceVerdict accepted) {
  std::vector<Action> suspects;
  if (accepted == block::DeviceVerdict::kMatches) return suspects;
  const check::Paths paths(*snapshot.image);
  for (const auto& [ino, inode] : snapshot.image->inodes) {
    if (inode.size == 0 || (inode.extents.empty() && !inode.external_extents)) continue;
    if (accepted == block::DeviceVerdict::kEtcdOlder)
      suspects.push_back(
          {"suspect", paths.of(ino),
           "may hold other bytes if it was changed or deleted after etcd's snapshot"});
    else if (std::binary_search(snapshot.changed_after_stamp.begin(),
                                snapshot.changed_after_stamp.end(), ino))
      suspects.push_back(
          {"suspect", paths.of(ino), "may have changed after the device was copied"});
  }
  return suspects;
}

class Fsck {
 public:
  Fsck(meta::Kv& kv, const meta::Keys& keys, block::Device* device, const Options& options,
       Report& report)
      : kv_(kv),
        keys_(keys),
        device_(device),
        options_(options),
        report_(report),
        undo_(keys, options.undo_path),
        writer_(kv, keys, options.owner, options.timeout,
                options.mode == Mode::kRepair ? &undo_ : nullptr) {}

  Result<void> run() {
    const Result<void> result = options_.mode == Mode::kUndo ? undo() : check_and_repair();
    if (result || result.failure().has_message()) return result;
    if (result.error() == Reason::kBusy)
      return invalid(
          "a node or another repair became active during the scan: stop it and try again");
    if (result.error() == Reason::kConflict)
      return invalid("another program changed the filesystem or took over the repair");
    return result;
  }

 private:
  void progress(std::string_view phase, std::uint64_t done = 0, std::uint64_t total = 0) const {
    if (options_.on_progress) options_.on_progress(phase, done, total);
  }

  Result<void> scan(bool for_undo_file) {
    now_ = {};  // two images may not fit in memory
    std::int64_t stamped = 0;
    if (device_ != nullptr) {
      const auto first = block::read_first_block(*device_);
      if (!first) return invalid("cannot read the first block of the device");
      now_.device = {device_->size_bytes() / kBlockBytes, *first};
      stamped = block::stamp_in(*first).value_or(meta::Stamp{}).time;
    }
    const std::pair<std::string, Value*> singles[] = {{keys_.super(), &now_.super},
                                                      {meta::stamp_key(keys_), &now_.stamps},
                                                      {meta::repair_key(keys_), &now_.token}};
    const auto observe = [&](const check::Image& image, const meta::KeyValue& kv) {
      if (image.key_count == 1) now_ = {.device = now_.device};
      if (for_undo_file) undo_.observe(kv, image.key_count == 1);
      for (const auto& [key, value] : singles)
        if (kv.key == key) *value = kv.value;
      if (const auto ino =
              options_.consent.accept_restored ? keys_.parse_inode(kv.key) : std::nullopt)
        if (meta::decode_inode(kv.value).value_or({}).ctime.sec >= stamped - kClockSlack)
          now_.changed_after_stamp.push_back(*ino);
      // To count the keys first would stall etcd. The entries tell how many inodes to expect.
      if (image.inodes.size() == 0)
        progress("reading entries", image.entry_count);
      else
        progress("reading inodes", image.inodes.size(), image.entry_count + 1);
    };
    const std::optional<VolumeId> volume = options_.only_volume;
    ETCFS_TRY(now_.image,
              volume ? check::load_volume_image(kv_, keys_, *volume, options_.timeout, observe)
                     : check::load_image(kv_, keys_, options_.timeout, kPageKeys, observe));
    check::Image& image = *now_.image;
    if (!now_.super && image.inodes.size() == 0 && image.entries.empty()) return Reason::kNotFound;
    if (now_.device) image.device_blocks = now_.device->blocks;
    report_.revision = image.revision;
    report_.keys = image.key_count;
    report_.inodes = image.inodes.size();
    report_.entries = image.entry_count;
    return {};
  }

  Result<void> find_problems() {
    progress("checking");
    check::Findings findings = check::check_all(*now_.image);
    if (device_ != nullptr && now_.image->super) {
      ETCFS_TRY(const auto state,
                block::read_device_state(kv_, keys_, *device_, rt::now() + options_.timeout));
      if (auto finding = check::device_finding(keys_, state, options_.suggested_options))
        findings.push_back(*finding);
      else
        ETCFS_CHECK(check::check_manifests(
            kv_, *now_.image, *device_, options_.timeout, findings,
            [this](auto done, auto total) { progress("snapshots", done, total); }));
    }
    if (report_.modified)
      std::erase_if(findings, [](const auto& f) { return f.code == Code::kRepairUnfinished; });
    report_.remaining = check::locate(*now_.image, std::move(findings));
    return {};
  }
  bool has(Code code) const {
    return std::any_of(report_.remaining.begin(), report_.remaining.end(),
                       [code](const check::Problem& p) { return p.finding.code == code; });
  }

  Result<void> check_and_repair() {
    if (options_.mode == Mode::kRepair) ETCFS_CHECK(undo_.load());
    ETCFS_CHECK(scan(options_.mode == Mode::kRepair));
    ETCFS_CHECK(find_problems());
    report_.found = report_.remaining;
    if (options_.mode == Mode::kCheck || report_.found.empty()) return {};
    const auto super = plan_super(*now_.image, now_.stamps, now_.device, options_.consent);
    if (!super) return super.failure();
    now_.image->super = super->super;
    ETCFS_TRY(Plan plan, plan_round(options_.fenced));
    if (options_.mode == Mode::kRepair) {
      ETCFS_CHECK(require_no_writers());
      if (undo_.started() && !undo_.matches())
        return invalid("undo file " + options_.undo_path +
                       " belongs to another repair: choose a new name");
    }
    announce(super->actions);
    announce(suspect_files(now_, super->accepted));
    announce(std::exchange(plan.actions, {}));
    const bool idle =
        super->actions.empty() && plan.changes.empty() && !has(Code::kRepairUnfinished);
    return options_.mode == Mode::kDryRun || idle ? Result<void>()
                                                  : repair(*super, std::move(plan));
  }

  // A removed snapshot with clones keeps its manifest until it gives up its first pin.
  check::ManifestStates inspect_manifests() const {
    check::ManifestStates states;
    const check::VolumeRecords& records = now_.image->volume_records;
    std::set<SnapshotId> origins;
    for (const auto& [id, volume] : records.volumes) origins.insert(volume.origin);
    for (const auto& [origin, id] : records.clones) origins.insert(origin);
    for (const auto& [id, snapshot] : records.snapshots) {
      if (device_ == nullptr || (snapshot.removed && !origins.contains(id))) continue;
      progress("snapshots", states.size(), records.snapshots.size());
      states[id] = check::inspect_manifest(*now_.image, *device_, id);
    }
    return states;
  }

  Result<Plan> plan_round(const std::set<NodeName>& fenced) {
    const check::ManifestStates manifests = inspect_manifests();
    progress("planning");
    Plan plan = make_plan(*now_.image, manifests, fenced, rt::Runtime::current().wall_now());
    if (device_ == nullptr && (plan.needs_device || !plan.copies.empty() ||
                               has(Code::kExtentPastDevice) || has(Code::kMapPlace)))
      return invalid("this damage can be repaired only with the device: add --device");
    return plan;
  }

  void announce(std::vector<Action> actions) {
    std::move(actions.begin(), actions.end(), std::back_inserter(report_.actions));
    if (options_.on_plan) options_.on_plan();
  }

  Result<void> require_no_writers() {
    std::set<NodeName> nodes = possible_writers(*now_.image);
    for (const NodeName& node : options_.fenced) nodes.erase(node);
    if (!nodes.empty())
      return invalid(fmt::format(
          "these nodes did not unmount and may still write to the device: {0}. Power off or reboot "
          "their hosts, or detach the device there; then add --fenced {0}",
          fmt::join(nodes, ",")));
    const std::string other = Writer::owner_of(now_.token.value_or(""));
    if (other.empty() || other == options_.owner || options_.take_over) return {};
    return invalid(
        fmt::format("a repair was started on {} and may still write to the device: finish "
                    "it there, or make sure that it has ended and add --take-over",
                    other));
  }

  Result<void> repair(const SuperPlan& super, Plan plan) {
    ETCFS_CHECK(writer_.begin(now_.image->revision, now_.super, super.super));
    report_.modified = true;
    if (!super.first_block.empty()) {
      // Without a record any stamp matches, so an interruption here causes no new mismatch.
      if (!super.changes.empty()) ETCFS_CHECK(apply({{meta::stamp_key(keys_), std::nullopt}}));
      ETCFS_CHECK(undo_.append({{kFirstBlockKey, now_.device->first_block, super.first_block}}));
      ETCFS_CHECK(write_first_block(super.first_block));
    }
    ETCFS_CHECK(apply(super.changes));
    for (int round = 1;; ++round) {
      ETCFS_CHECK(copy_blocks(plan.copies));
      ETCFS_CHECK(apply(std::exchange(plan.changes, {})));
      ETCFS_CHECK(scan(false));
      if (!now_.image->super) return Reason::kConflict;
      ETCFS_CHECK(find_problems());
      if (report_.remaining.empty() || round == kMaxRounds) break;
      ETCFS_TRY(plan, plan_round({}));
      if (plan.changes.empty()) break;
      announce(std::exchange(plan.actions, {}));
    }
    return writer_.end(encode(super.super));
  }

  Result<void> apply(const std::vector<Change>& changes) {
    const auto complete = [this](UndoRecord& record) {
      if (options_.mode == Mode::kRepair) restore_attributes(keys_, record);
    };
    for (std::size_t done = 0; done < changes.size();) {
      const std::size_t count = std::min(options_.changes_per_txn, changes.size() - done);
      ETCFS_TRY(const std::size_t applied, writer_.apply({&changes[done], count}, complete));
      done += applied;
      progress("writing keys", done, changes.size());
    }
    return {};
  }

  Result<void> write_first_block(const std::string& bytes) {
    if (block::write_first_block(*device_, bytes)) return {};
    return invalid("cannot write the first block of the device");
  }

  Result<void> copy_blocks(const std::vector<BlockCopy>& copies) {
    if (copies.empty()) return {};
    std::uint64_t done = 0, total = 0;
    for (const BlockCopy& copy : copies) total += copy.from.blocks;
    block::Buffer buffer = block::Buffer::allocate(kCopyBlocks * kBlockBytes);
    for (const auto& [from, to] : copies)
      for (std::uint64_t at = 0; at < from.blocks; at += kCopyBlocks) {
        const std::uint64_t blocks = std::min(kCopyBlocks, from.blocks - at);
        const std::span<const std::byte> piece = buffer.span().first(blocks * kBlockBytes);
        if (!block::ExtentReader(*device_).read_raw({from.block + at, blocks}, buffer.span()))
          return invalid(fmt::format("cannot read the device at block {}", from.block + at));
        if (!device_->write((to + at) * kBlockBytes, {&piece, 1}))
          return invalid(fmt::format("cannot write the device at block {}", to + at));
        progress("copying blocks", done += blocks, total);
      }
    return device_->flush() ? Result<void>() : invalid("cannot flush the device");
  }

  // Block 0 as it was before the repair, if the repair has changed it.
  Result<Value> original_first_block() {
    Value original;
    for (const auto& [key, before, after] : undo_.records()) {
      if (key != kFirstBlockKey || before.value_or("").size() != kBlockBytes) continue;
      if (!now_.device) return invalid("the repair changed the device: add --device");
      if (!original) original = before;
      if (now_.device->first_block == before || now_.device->first_block == after) return original;
    }
    if (original) return invalid("this is not the device that the repair changed");
    return original;
  }

  Result<void> undo() {
    ETCFS_CHECK(undo_.load());
    if (!undo_.started())
      return invalid("undo file " + options_.undo_path + " is missing or empty");
    ETCFS_CHECK(scan(true));
    if (!undo_.matches())
      return invalid("undo file " + options_.undo_path +
                     " does not fit: the filesystem was mounted "
                     "or changed after that repair, or the file is incomplete");
    ETCFS_TRY(const Value first_block, original_first_block());
    // A repair stores a valid super first, and an undo restores the old one last.
    if (!now_.image->super) return {};
    ETCFS_CHECK(require_no_writers());
    ETCFS_CHECK(writer_.begin(now_.image->revision, now_.super, marked_super()));
    report_.modified = true;
    Value super = now_.super;
    std::vector<Change> changes;
    std::set<std::string_view> seen{kFirstBlockKey};
    for (const auto& [key, before, after] : undo_.records()) {
      if (!seen.insert(key).second) continue;
      if (key == keys_.super())
        super = before;
      else
        changes.push_back({key, before});
    }
    std::reverse(changes.begin(), changes.end());
    ETCFS_CHECK(apply(changes));
    if (first_block) ETCFS_CHECK(write_first_block(*first_block));
    return writer_.end(super);
  }

  // A recorded value, so that the file still fits if the undo is interrupted.
  meta::Super marked_super() const {
    const auto& records = undo_.records();
    return meta::decode_super(records.empty() ? "" : records[0].after.value_or(""))
        .value_or(*now_.image->super);
  }

  meta::Kv& kv_;
  const meta::Keys& keys_;
  block::Device* const device_;
  const Options& options_;
  Report& report_;
  UndoFile undo_;
  Writer writer_;
  Snapshot now_;
};

}  // namespace

Result<void> fsck(meta::Kv& kv, const meta::Keys& keys, block::Device* device,
                  const Options& options, Report& report) {
  return Fsck(kv, keys, device, options, report).run();
}

}  // namespace etcfs::repair
