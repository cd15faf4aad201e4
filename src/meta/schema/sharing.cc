#include "meta/schema/sharing.h"

#include <sstream>

namespace etcfs::meta {

// Older releases ignore whatever lies under ballast/.
std::string sharing_prefix(const Keys& keys) { return keys.all("ballast") + "sharing/"; }

std::string encode_sharing(const SharingRecord& record) {
  std::ostringstream out;
  out << "epoch " << record.epoch.v << '\n';
  for (const Ino ino : record.exclusive) out << "exclusive " << ino.v << '\n';
  for (const SharingConflict& c : record.conflicts)
    out << "conflict " << c.ino.v << ' ' << c.other << ' ' << c.found_sec << ' ' << c.path << '\n';
  for (const auto& [ino, d] : record.decisions)
    out << (d.served ? "served " : "moving ") << ino.v << ' ' << d.made_sec << ' ' << d.reason
        << '\n';
  return out.str();
}

SharingRecord decode_sharing(const std::string& value) {
  SharingRecord record;
  std::istringstream lines(value);
  for (std::string line; std::getline(lines, line);) {
    std::istringstream fields(line);
    std::string kind;
    std::uint64_t number = 0;
    if (!(fields >> kind >> number)) continue;
    if (kind == "epoch") record.epoch = Epoch{number};
    if (kind == "exclusive") record.exclusive.insert(Ino{number});
    SharingDecision d{.served = kind == "served"};
    if ((d.served || kind == "moving") && std::getline(fields >> d.made_sec >> std::ws, d.reason))
      record.decisions[Ino{number}] = d;
    SharingConflict c{.ino = Ino{number}};
    if (kind == "conflict" && std::getline(fields >> c.other >> c.found_sec >> std::ws, c.path) &&
        c.found_sec >= 0)
      record.conflicts.push_back(c);
  }
  return record;
}

}  // namespace etcfs::meta
