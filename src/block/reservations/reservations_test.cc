// The wire format of the commands, and device stacks in a copy of sysfs's layout.
#include <gtest/gtest.h>
#include <linux/nvme_ioctl.h>
#include <scsi/sg.h>
#include <sys/ioctl.h>

#include <cstring>
#include <filesystem>
#include <fstream>

#include "block/reservations/multipathd.h"
#include "block/reservations/operations.h"
#include "block/reservations/topology.h"

namespace etcfs::block {
namespace {

using Bytes = std::vector<std::uint8_t>;
using Texts = std::vector<std::string>;
constexpr ReservationCommand kPreempt{ReservationAction::kPreempt, 0x0102, 0x0304};

Ioctl scsi(const std::function<void(sg_io_hdr_t&, std::uint8_t* data)>& target) {
  return [=](unsigned long, void* argument) {
    auto& io = *static_cast<sg_io_hdr_t*>(argument);
    target(io, static_cast<std::uint8_t*>(io.dxferp));
    if (io.status || io.host_status) io.info = SG_INFO_CHECK;
    return 0;
  };
}

Ioctl nvme(const std::function<int(nvme_passthru_cmd&, std::uint8_t* data)>& target) {
  return [=](unsigned long request, void* argument) {
    if (request == NVME_IOCTL_ID) return 7;
    auto& command = *static_cast<nvme_passthru_cmd*>(argument);
    EXPECT_EQ(command.nsid, 7U);
    return target(command, reinterpret_cast<std::uint8_t*>(command.addr));
  };
}

TEST(ReservationCommands, ScsiPreemptAbortsAndRepeatsAfterAUnitAttention) {
  int calls = 0;
  const Ioctl target = scsi([&](sg_io_hdr_t& io, std::uint8_t* data) {
    EXPECT_EQ(Bytes(io.cmdp, io.cmdp + 10), (Bytes{0x5f, 5, 7, 0, 0, 0, 0, 0, 24, 0}));
    EXPECT_EQ(Bytes(data, data + 16), (Bytes{0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 0, 0, 3, 4}));
    if (++calls > 1) return;
    io.status = 2;
    std::memcpy(io.sbp, "\x72\x06", 2);
  });
  EXPECT_TRUE(send_reservation_command(Protocol::kScsi, target, kPreempt));
  EXPECT_EQ(calls, 2);
}

TEST(ReservationCommands, ScsiFailuresAreToldApart) {
  const auto failure = [](std::uint8_t status, std::uint8_t host, std::uint8_t sense_key) {
    const Ioctl target = scsi([&](sg_io_hdr_t& io, std::uint8_t*) {
      io.status = status;
      io.host_status = host;
      io.sbp[0] = 0x70;
      io.sbp[2] = sense_key;
    });
    return send_reservation_command(Protocol::kScsi, target, kPreempt).error();
  };
  EXPECT_EQ(failure(0x18, 0, 0), Reason::kConflict);
  EXPECT_EQ(failure(0x18, 0x11, 0), Reason::kConflict);
  EXPECT_EQ(failure(2, 0, 5), Reason::kNotSupported);
  EXPECT_EQ(failure(0, 1, 0), Reason::kIo);
}

TEST(ReservationCommands, ScsiKeyListIsCompleteOrAnError) {
  bool truncated = false;
  const Ioctl target = scsi([&](sg_io_hdr_t& io, std::uint8_t* data) {
    ASSERT_EQ(io.cmdp[0], 0x5e);
    if (io.cmdp[1] == 0) data[6] = 0x20;  // 1024 keys
    if (io.cmdp[1] == 0 && io.dxfer_len > 8200) data[8199] = 9;
    if (io.cmdp[1] == 1) data[7] = 16, data[21] = 7;
    if (truncated) io.resid = static_cast<int>(io.dxfer_len) - 16;
  });
  const auto state = read_reservations(Protocol::kScsi, target);
  ASSERT_EQ(state->keys.size(), 1024U);
  EXPECT_EQ(state->keys.back(), 9U);
  EXPECT_EQ(state->type, ReservationType::kAllRegistrants);
  truncated = true;
  EXPECT_EQ(read_reservations(Protocol::kScsi, target).error(), Reason::kIo);
}

TEST(ReservationCommands, NvmeReportsInBothFormats) {
  for (const bool fabrics : {false, true}) {
    const Ioctl target = nvme([&](nvme_passthru_cmd& command, std::uint8_t* data) {
      EXPECT_EQ(4 * (command.cdw10 + 1), command.data_len);
      if (fabrics && command.cdw11 == 0) return 0x4018;
      data[4] = 5;
      data[5] = 200;
      const std::size_t last = fabrics ? 64 * 200 + 8 : 24 * 200 + 16;
      if (last < command.data_len) data[last] = 9;
      return 0;
    });
    const auto state = read_reservations(Protocol::kNvme, target);
    ASSERT_EQ(state->keys.size(), 200U);
    EXPECT_EQ(state->keys.back(), 9U);
    EXPECT_EQ(state->type, ReservationType::kAllRegistrants);
  }
}

TEST(ReservationCommands, NvmePreemptAborts) {
  const Ioctl target = nvme([](nvme_passthru_cmd& command, std::uint8_t* data) {
    EXPECT_EQ(command.opcode, 0x11);
    EXPECT_EQ(command.cdw10, 0x502U);
    EXPECT_EQ(Bytes(data, data + 16), (Bytes{2, 1, 0, 0, 0, 0, 0, 0, 4, 3, 0, 0, 0, 0, 0, 0}));
    return 0x4083;
  });
  EXPECT_EQ(send_reservation_command(Protocol::kNvme, target, kPreempt).error(), Reason::kConflict);
}

// SPC-4 rejects an unknown service action with ILLEGAL REQUEST, INVALID FIELD IN CDB. NVMe rejects
// an unknown action with Invalid Field in Command. In both, an absent victim is a conflict.
class PreemptingTarget final : public Reservations {
 public:
  explicit PreemptingTarget(Protocol protocol) : protocol_(protocol) {}
  Texts paths() override { return {"unregistered", "registered"}; }
  Result<ReservationState> read(const std::string&) override { return Reason::kIo; }
  Result<void> send(const std::string& path, const ReservationCommand& command) override {
    aborts_sent += command.action == ReservationAction::kPreempt;
    if (path == "unregistered") return Reason::kConflict;
    const Ioctl as_scsi = scsi([&](sg_io_hdr_t& io, std::uint8_t* data) {
      if ((io.cmdp[1] == 4 && has_preempt) || (io.cmdp[1] == 5 && has_abort)) {
        io.status = data[15] == kVictim ? 0 : 0x18;
        return;
      }
      io.status = 2;
      io.sbp[0] = 0x70, io.sbp[2] = 5, io.sbp[12] = 0x24;
    });
    const Ioctl as_nvme = nvme([&](nvme_passthru_cmd& sent, std::uint8_t* data) {
      if ((sent.cdw10 == 0x501 && has_preempt) || (sent.cdw10 == 0x502 && has_abort))
        return data[8] == kVictim ? 0 : 0x4083;
      return 0x4002;
    });
    return send_reservation_command(protocol_, protocol_ == Protocol::kScsi ? as_scsi : as_nvme,
                                    command);
  }
  std::string outcome(ReservationKey victim) {
    const Result<Preemption> done = preempt(*this, 1, victim);
    if (!done) return done.message();
    return std::string(done->removed ? "removed" : "absent") + (done->aborts ? ", aborts" : "");
  }

  static constexpr ReservationKey kVictim = 2;
  bool has_preempt = true, has_abort = true;
  int aborts_sent = 0;

 private:
  const Protocol protocol_;
};

TEST(ReservationCommands, AnUnsupportedPreemptIsNoConflict) {
  for (const Protocol protocol : {Protocol::kScsi, Protocol::kNvme}) {
    PreemptingTarget target(protocol);
    EXPECT_EQ(target.outcome(2), "removed, aborts");
    EXPECT_EQ(target.outcome(3), "absent, aborts");
    target.has_abort = false;
    EXPECT_EQ(target.outcome(2), "removed");
    EXPECT_EQ(target.outcome(3), "absent");
    target.has_preempt = false;
    EXPECT_EQ(target.outcome(2), "not supported");
    EXPECT_EQ(target.outcome(3), "not supported");
  }
}

TEST(ReservationCommands, ARejectedAbortIsNotSentAgain) {
  PreemptingTarget target(Protocol::kScsi);
  target.has_abort = false;
  const Result<Preemption> done = preempt(target, 1, PreemptingTarget::kVictim, false);
  ASSERT_TRUE(done);
  EXPECT_TRUE(done->removed);
  EXPECT_FALSE(done->aborts);
  EXPECT_EQ(target.aborts_sent, 0);
}

TEST(Multipathd, QueueingEndsAfterTheConfiguredChecks) {
  std::string config = "defaults {\n\tmax_polling_interval 20\n\tpolling_interval 5\n}\n";
  const auto ask = [&](const std::string& command) {
    return command == "show config" ? config : "aa on\na 12 chk\nb 7 sec\nc -\n";
  };
  EXPECT_EQ(queueing_seconds("a", ask), 61);
  for (const char* map : {"aa", "b", "c", "absent"})
    EXPECT_EQ(queueing_seconds(map, ask), -1) << map;
  config = "timeout\n";
  EXPECT_EQ(queueing_seconds("a", ask), -1);
}

class DeviceTopology : public testing::Test {
 protected:
  DeviceTopology() {
    std::string name = testing::TempDir() + "etcfs-sysfs-XXXXXX";
    root_ = ::mkdtemp(name.data());
    for (const std::string disk : {"session1/sda", "sdb"})
      put(disk + "/device/scsi_disk/0:0:0:0/max_retries", "5");
    put("session1/sda/device/state", "running");
    put("sdb/device/state", "transport-offline");
  }
  ~DeviceTopology() override { std::filesystem::remove_all(root_); }
  void put(const std::string& file, const std::string& text) {
    std::filesystem::create_directories((root_ / file).parent_path());
    std::ofstream(root_ / file) << text << '\n';
  }
  void stack(const std::string& upper, const std::filesystem::path& lower) {
    std::filesystem::create_directories(root_ / upper / "slaves");
    std::filesystem::create_symlink(root_ / lower, root_ / upper / "slaves" / lower.filename());
  }
  Topology of(const std::string& device) { return topology_of(root_ / device); }
  Texts warnings(const std::string& device, Nanos limit) {
    return io_timeout_warnings(of(device), limit, root_);
  }

  // In seconds, or else why there is none.
  std::string bound(const std::string& device) {
    const meta::WriteBound found = write_bound_of(root_ / device, root_);
    return found.exists() ? std::to_string(found.limit / 1s) : found.unbounded;
  }

 private:
  std::filesystem::path root_;
};

TEST_F(DeviceTopology, OnlyDisksAndMultipathMapsAreWhole) {
  put("sdb/sdb1/partition", "1");
  put("dm-0/dm/uuid", "mpath-36001");
  stack("dm-0", "session1/sda");
  stack("dm-0", "sdb");
  put("dm-1/dm/uuid", "part1-mpath-36001");
  stack("dm-1", "dm-0");
  EXPECT_EQ(of("sdb").part, "");
  EXPECT_EQ(of("sdb/sdb1").part, "a partition");
  EXPECT_EQ(of("dm-0").part, "");
  EXPECT_EQ(of("dm-1").part, "a logical volume or other stacked device");
  ASSERT_EQ(of("dm-1").paths.size(), 2U);
  EXPECT_TRUE(of("dm-0").paths[0].up);
  EXPECT_FALSE(of("dm-0").paths[1].up);
}

TEST_F(DeviceTopology, LuksIsAsWholeAsItsDevice) {
  put("sdb/sdb1/partition", "1");
  put("dm-0/dm/uuid", "CRYPT-LUKS2-0123-shared");
  stack("dm-0", "sdb");
  put("dm-1/dm/uuid", "CRYPT-LUKS2-4567-part");
  stack("dm-1", "sdb/sdb1");
  put("dm-2/dm/uuid", "CRYPT-PLAIN-other");  // it can have any offset and size
  stack("dm-2", "sdb");
  EXPECT_EQ(of("dm-0").part, "");
  EXPECT_EQ(of("dm-0").paths.size(), 1U);
  EXPECT_EQ(of("dm-1").part, "a partition");
  EXPECT_NE(of("dm-2").part, "");
}

TEST_F(DeviceTopology, TheBoundAddsTheDelaysOfAllPaths) {
  put("session1/sda/device/timeout", "20");
  put("session1/iscsi_session/session1/recovery_tmo", "5");
  put("sdb/sdb1/partition", "1");
  put("dm-0/dm/uuid", "mpath-36001");
  put("dm-1/dm/uuid", "LVM-striped");
  put("dm-2/dm/uuid", "CRYPT-LUKS2-0123-shared");
  for (const char* upper : {"dm-0", "dm-1"})
    for (const char* lower : {"session1/sda", "sdb"}) stack(upper, lower);
  stack("dm-2", "dm-0");
  put("nvme0n1/queue/io_timeout", "10000");
  put("nvme0n1/device/nvme0/ctrl_loss_tmo", "600");
  EXPECT_EQ((Texts{bound("session1/sda"), bound("sdb/sdb1"), bound("dm-0"), bound("dm-1"),
                   bound("dm-2"), bound("nvme0n1")}),
            (Texts{"125", "180", "305", "180", "305", "660"}));
}

TEST_F(DeviceTopology, OneLayerWithoutALimitLeavesNoBound) {
  put("loop0/loop/backing_file", "/image");
  put("dm-0/dm/uuid", "LVM-spanned");
  stack("dm-0", "sdb");
  stack("dm-0", "loop0");
  stack("md0", "sdb");
  put("session1/sda/device/scsi_disk/0:0:0:0/max_retries", "-1");
  EXPECT_EQ(bound("dm-0"), "loop0 has no known timeouts");
  EXPECT_EQ(bound("md0"), "md0 has no known timeouts");
  EXPECT_EQ(bound("session1/sda"),
            "sda can hold a request without limit (timeout and max_retries)");
}

TEST_F(DeviceTopology, AVirtualMachineHasNoBound) {
  const std::string paused = "the host is a virtual machine, which can be paused";
  put("proc/cpuinfo", "processor : 0\nflags : fpu hypervisor");
  EXPECT_EQ(bound("sdb"), paused);
  put("proc/cpuinfo", "processor : 0\nflags : fpu vmx");
  EXPECT_EQ(bound("sdb"), "180");
  put("sys/class/dmi/id/sys_vendor", "Amazon EC2");
  put("sys/class/dmi/id/product_name", "c7g.large");
  EXPECT_EQ(bound("sdb"), paused);
  put("sys/class/dmi/id/product_name", "c7g.metal");
  EXPECT_EQ(bound("sdb"), "180");
  put("sys/class/dmi/id/sys_vendor", "QEMU");
  EXPECT_EQ(bound("sdb"), paused);
}

TEST_F(DeviceTopology, TimeoutsCountRetriesAndReconnects) {
  put("session1/sda/device/timeout", "20");
  put("session1/iscsi_session/session1/recovery_tmo", "100");
  EXPECT_EQ(warnings("session1/sda", 30s),
            (Texts{"sda can hold a request for 120 s (timeout and max_retries)",
                   "sda can hold a request for 100 s (recovery_tmo)"}));
  EXPECT_EQ(warnings("session1/sda", 120s), Texts{});
  put("nvme0n1/queue/io_timeout", "4294967295");
  put("module/nvme_core/parameters/max_retries", "0");
  put("nvme0n1/device/nvme0/ctrl_loss_tmo", "off");
  put("nvme0n1/device/nvme1/ctrl_loss_tmo", "600");
  put("nvme0n1/device/nvme1/fast_io_fail_tmo", "5");
  EXPECT_EQ(warnings("nvme0n1", 30s),
            (Texts{"nvme0n1 can hold a request for 4294967 s (timeout and max_retries)",
                   "nvme0n1 can hold a request without limit (ctrl_loss_tmo)"}));
  put("module/nvme_core/parameters/io_timeout", "10");
  put("nvme2n1/device/nvme2/nvme2c2n1/queue/io_timeout", "10000");
  put("nvme2n1/device/nvme3/nvme2c3n1/queue/io_timeout", "40000");
  put("nvme2n1/device/nvme3/nvme2c3n11/queue/io_timeout", "90000");
  EXPECT_EQ(warnings("nvme2n1", 30s),
            Texts{"nvme2n1 can hold a request for 40 s (timeout and max_retries)"});
}

}  // namespace
}  // namespace etcfs::block
