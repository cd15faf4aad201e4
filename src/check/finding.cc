#include "check/finding.h"

namespace etcfs::check {

std::string_view code_name(Code code) {
  switch (code) {
#define ETCFS_FINDING(name, code_text, text) \
  case Code::name:                           \
    return code_text;
#include "check/findings.def"
#undef ETCFS_FINDING
  }
  return "?";
}

std::string next_step(Code code, const std::string& fsck_options) {
  switch (code) {
    case Code::kKeyUnknown:
      return "repair leaves unknown keys alone: check with the newest etcfsctl, and remove keys "
             "that no release wrote with 'etcdctl del'";
    case Code::kSuperUnsupported:
      return "use a newer etcfsctl; if no newer release has used this filesystem, run 'etcfsctl "
             "fsck --repair " +
             fsck_options + " --rebuild-super'";
    case Code::kDeviceTooSmall:
      return "check that this is the right device, and rescan it if it has grown";
    case Code::kDeviceForeign:
    case Code::kIdentityMissing:
      return "check the device path before any repair";
    case Code::kDeviceStale:
    case Code::kEtcdStale:
      return "use a device and an etcd of the same moment; 'etcfsctl fsck --dry-run " +
             fsck_options + " --accept-restored' lists the files at risk otherwise";
    case Code::kRepairUnfinished:
      return "wait for the repair; if it was interrupted, run 'etcfsctl fsck --repair " +
             fsck_options + "'";
    case Code::kSnapshotDamaged:
      return "remove the snapshot with 'etcfsctl snapshot remove'; its volume is not affected";
    default:
      return "unmount all nodes and run 'etcfsctl fsck --repair " + fsck_options + "'";
  }
}

std::string printable(std::string_view bytes) {
  static constexpr char kDigits[] = "0123456789abcdef";
  std::string out;
  out.reserve(bytes.size());
  for (char c : bytes) {
    auto u = static_cast<unsigned char>(c);
    if (u >= 0x20 && u < 0x7f && c != '\\') {
      out += c;
    } else {
      out += "\\x";
      out += kDigits[u >> 4];
      out += kDigits[u & 15];
    }
  }
  return out;
}

std::string to_string(const Finding& finding) {
  std::string out(code_name(finding.code));
  out += ' ';
  out += printable(finding.key);
  out += ": ";
  out += finding.message;
  return out;
}

}  // namespace etcfs::check
