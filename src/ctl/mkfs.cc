// mkfs: a new filesystem on a device: an identity in block 0, and a few keys in etcd. Everything
// that could be lost is looked for first; the first byte is written when nothing more is to be
// refused but by a race, and the keys come last: they name the identity that is already on the
// device.
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <bit>
#include <map>

#include "base/text.h"
#include "block/identity.h"
#include "block/reservations/operations.h"
#include "block/uring_device.h"
#include "cluster/fencing/host_records.h"
#include "ctl/commands.h"
#include "ctl/mkfs_device.h"
#include "ctl/process/users.h"
#include "ctl/mkfs_etcd.h"
#include "ctl/output.h"
#include "input/advice.h"
#include "meta/schema/compatible_features.h"
#include "meta/schema/features.h"
#include "meta/schema/overwrite.h"

namespace etcfs::ctl {
namespace {

constexpr std::uint64_t kSmallestArena = meta::kArenaChunkBlocks * kBlockBytes;  // 16 MiB
constexpr std::uint64_t kLargestArena = 64 * kGiB;
constexpr std::uint64_t kFewestArenas = 4;

std::uint64_t default_arena(std::uint64_t device_bytes) {
  return std::clamp<std::uint64_t>(std::bit_floor(device_bytes / 1024), kSmallestArena, kGiB);
}

class Mkfs {
 public:
  Mkfs(const Context& context, const MkfsOptions& options) : c_(context), o_(options) {}

  int run() {
    if (int status = look_at_device()) return status;
    if (int status = look_at_reservations()) return status;
    if (int status = look_at_etcd()) return status;
    if (device_->is_block_device() && !c_.common.json)
      c_.err << "persistent reservations: " << reservations_.summary() << '\n';
    if (int status = write()) return status;
    report();
    return 0;
  }

 private:
  int look_at_device() {
    auto bytes = device_bytes(o_.device);
    if (!bytes) return c_.fail(bytes.message());
    auto mounted = find_mount(o_.device);
    if (!mounted) return c_.fail(mounted.message());
    if (!mounted->empty())
      return c_.fail(fmt::format("{} is mounted ({}): unmount it first; --force does not help here",
                                 o_.device, *mounted));
    auto opened = block::UringDevice::open(o_.device, {.allow_file = true, .exclusive = true});
    if (!opened && opened.error() == Reason::kBusy)
      return c_.fail(fmt::format("{} is in use by another program or volume{}: free it first",
                                 o_.device, users_of(o_.device)));
    if (!opened)
      return c_.fail(fmt::format("{} cannot be opened for direct I/O in 4 KiB blocks: {}",
                                 o_.device, reason_text(opened.error())));
    device_ = std::move(*opened);
    super_.device_blocks = *bytes / kBlockBytes;
    const std::uint64_t arena = o_.arena_bytes.value_or(default_arena(*bytes));
    if (!std::has_single_bit(arena) || arena < kSmallestArena || arena > kLargestArena)
      return c_.fail(
          fmt::format("an arena of {} bytes: --arena-size takes a power of two from {} to {}",
                      arena, human_bytes(kSmallestArena), human_bytes(kLargestArena)));
    super_.arena_blocks = arena / kBlockBytes;
    if (*bytes < arena)
      return c_.fail(
          fmt::format("{} has {}, which is less than one arena of {}: take a larger device",
                      o_.device, human_bytes(*bytes), human_bytes(arena)));
    if (*bytes < kFewestArenas * arena && !o_.force)
      return c_.fail(
          fmt::format("{} has {}, which is less than {} arenas of {}: take a larger device, "
                      "a smaller --arena-size, or --force",
                      o_.device, human_bytes(*bytes), kFewestArenas, human_bytes(arena)));
    if (*bytes / arena >= UINT32_MAX) return c_.fail("too many arenas: take a larger --arena-size");
    auto signature = find_signature(o_.device);
    if (!signature) return c_.fail(signature.message());
    if (!signature->what.empty() && !o_.force)
      return c_.fail(fmt::format("{} holds data: {} found on it; --force destroys it", o_.device,
                                 signature->what));
    signature_ = std::move(*signature);
    return 0;
  }

  int look_at_reservations() {
    reservations_ = block::inspect_reservations(o_.device);
    if (!reservations_.shuts_out_this_host()) return 0;
    return c_.fail(fmt::format(
        "{} has a persistent reservation of other hosts (keys {}), so nothing was changed: if they "
        "no longer use it, run etcfsctl reservations --clear {}",
        o_.device, block::keys_text(reservations_.state->keys),
        c_.common.offline_options(o_.device)));
  }

  int look_at_etcd() {
    const std::string trial = c_.keys.all("qualify");
    const auto running = c_.kv.range({trial, meta::prefix_end(trial), 1}, {}, c_.deadline());
    if (!running) return c_.fail_etcd(running.error());
    if (!running->kvs.empty())
      return c_.fail("etcfsctl qualify is running with this --fs: wait until it has ended");
    if (const std::string open = o_.insecure_etcd ? "" : find_open_endpoint(c_); !open.empty())
      return c_.fail(fmt::format(
          "etcd at {} asks for neither a client certificate nor a login, so any host that reaches "
          "it would control all files: secure it as docs/install.md shows, or pass --insecure-etcd",
          open));
    auto taken = name_taken(c_.kv, c_.keys, c_.deadline());
    if (!taken) return c_.fail_etcd(taken.error());
    if (*taken && !o_.force)
      return c_.fail(
          fmt::format("a filesystem named '{}' exists: choose another --fs, or pass --force "
                      "to destroy it",
                      c_.common.fs_name));
    if (signature_.etcfs)
      if (int status = look_at_former_filesystem()) return status;
    if (!*taken) return 0;
    return look_at_life(c_.keys, c_.common.fs_name, former_[c_.common.fs_name]);
  }

  // --force over the device of another filesystem in this etcd: not while that one lives.
  int look_at_former_filesystem() {
    const std::string hash = block::identity_hash(signature_.block0);
    auto names = list_filesystems(c_.kv, c_.deadline());
    if (!names) return c_.fail_etcd(names.error());
    bool known = o_.foreign;
    for (const std::string& name : *names) {
      const meta::Keys keys(name);
      meta::RangeOp op;
      op.key = keys.super();
      auto reply = c_.kv.range(op, Revision{}, c_.deadline());
      if (!reply) return c_.fail_etcd(reply.error());
      if (reply->kvs.empty()) continue;
      auto super = meta::decode_super(reply->kvs[0].value);
      if (!super || super->identity_hash != hash) continue;
      known = true;
      if (name == c_.common.fs_name) continue;
      if (int status = look_at_life(keys, name, former_[name])) return status;
    }
    if (known) return 0;
    return c_.fail(
        fmt::format("the filesystem on {} is unknown to this etcd and may be mounted: check "
                    "--etcd, or add --foreign if that filesystem is no longer used",
                    o_.device));
  }

  int look_at_life(const meta::Keys& keys, const std::string& name, Revision& beats) {
    auto life = look_for_life(c_.kv, keys, o_.ttl, c_.deadline());
    if (!life) return c_.fail_etcd(life.error());
    if (!life->alive.empty())
      return c_.fail(
          fmt::format("filesystem '{}' is in use by node '{}': unmount it there first; "
                      "--force does not help here",
                      name, life->alive.front()));
    // The new filesystem's nodes would not know that the reservation must outlive them.
    const auto preempted = cluster::HostRecords(c_.kv, name).preempted();
    if (!preempted) return c_.fail_etcd(preempted.error());
    life->may_write.insert(life->may_write.end(), preempted->begin(), preempted->end());
    Common former = c_.common;
    former.fs_name = name;
    if (!life->may_write.empty())
      return c_.fail(
          fmt::format("node '{0}' of filesystem '{1}' has died, and may still write to the device: "
                      "make sure that it cannot, then confirm it with etcfsctl fenced {0}{2}",
                      life->may_write.front(), name, input::connection_options(former)));
    beats = life->beats;
    return 0;
  }

  // Of another name only the epochs end, so that a node that was cut off writes nothing there any
  // more: it may be on another device, of which this one is a copy.
  int retire(const std::string& name, Revision beats) {
    const Nanos timeout = c_.deadline() - rt::now();
    const meta::Keys keys(name);
    const auto removed = name == c_.common.fs_name ? remove_filesystem(c_.kv, keys, beats, timeout)
                                                   : end_epochs(c_.kv, keys, beats, timeout);
    if (removed) return 0;
    if (removed.error() != Reason::kBusy) return c_.fail_etcd(removed.error());
    return c_.fail(
        fmt::format("a node of filesystem '{}' became active: unmount it there first", name));
  }

  int write() {
    for (const auto& [name, beats] : former_)
      if (int status = retire(name, beats)) return status;
    const Nanos timeout = c_.deadline() - rt::now();
    if (!signature_.what.empty() && !signature_.etcfs)
      if (const auto wiped = wipe_signatures(o_.device); !wiped) return c_.fail(wiped.message());
    super_.overwrite = o_.overwrite;
    super_.incompatible_features = o_.no_features ? 0 : meta::kKnownFeatures;
    if (o_.no_checksums) super_.incompatible_features &= ~meta::kFeatureChecksums;
    super_.compatible_features = o_.prefer_pr ? meta::kPrefersReservations : 0;
    super_.created = rt::Runtime::current().wall_now();
    super_.uuid = o_.uuid;
    while (super_.uuid.size() < 16) {
      const std::uint64_t random = rt::Runtime::current().random();
      super_.uuid.append(reinterpret_cast<const char*>(&random), sizeof random);
    }
    auto hash = block::write_identity(*device_, &super_);
    if (!hash)
      return c_.fail(
          fmt::format("{}: cannot write the identity: {}", o_.device, reason_text(hash.error())));
    // A node that has waited until it may join still has the old identity before its eyes; those
    // that look from here on find the new one.
    for (const auto& [name, beats] : former_) {
      auto life = look_for_life(c_.kv, meta::Keys(name), Nanos::zero(), c_.deadline());
      if (!life) return c_.fail_etcd(life.error());
      if (!life->may_write.empty())
        return c_.fail(
            fmt::format("node '{}' of filesystem '{}' became active while its device was being "
                        "overwritten: unmount it, and run this again",
                        life->may_write.front(), name));
    }
    super_.identity_hash = std::move(*hash);
    auto created = create_filesystem(c_.kv, c_.keys, super_, timeout);
    if (created) return 0;
    if (created.error() == Reason::kExists)
      return c_.fail(fmt::format("a filesystem named '{}' was made by somebody else meanwhile",
                                 c_.common.fs_name));
    return c_.fail_etcd(created.error());
  }

  void report() const {
    if (c_.common.json) {
      Json json;
      c_.out << json.begin_object()
                    .field("fs", c_.common.fs_name)
                    .field("uuid", uuid_text(super_.uuid))
                    .field("device", o_.device)
                    .field("device_bytes", super_.device_blocks * kBlockBytes)
                    .field("arena_bytes", super_.arena_blocks * kBlockBytes)
                    .field("arenas", std::uint64_t{super_.arenas()})
                    .field("overwrite", overwrite_name(super_.overwrite))
                    .field("reservations", reservations_.unusable.empty())
                    .end()
                    .text();
      return;
    }
    c_.out << fmt::format(
                  "filesystem '{}' made on {}: {} in {} arenas of {}, overwrite {}, uuid {}\n",
                  c_.common.fs_name, escape_controls(o_.device),
                  human_bytes(super_.device_blocks * kBlockBytes), super_.arenas(),
                  human_bytes(super_.arena_blocks * kBlockBytes), overwrite_name(super_.overwrite),
                  uuid_text(super_.uuid))
           << fmt::format("mount it with: etcfs{} --device {}{}\n",
                          c_.common.settings.empty() ? input::connection_options(c_.common)
                                                     : c_.common.given_options,
                          input::shell_word(o_.device),
                          c_.common.setting("mountpoint").empty() ? " MOUNTPOINT" : "");
  }

  const Context& c_;
  const MkfsOptions& o_;
  meta::Super super_;
  std::unique_ptr<block::UringDevice> device_;
  Signature signature_;
  block::ReservationReport reservations_;
  // Those that had the name or the device, and when nobody had moved there.
  std::map<std::string, Revision> former_;
};

}  // namespace

int mkfs(const Context& context, const MkfsOptions& options) {
  return Mkfs(context, options).run();
}

}  // namespace etcfs::ctl
