#include "meta/schema/sharing.h"

#include <fmt/format.h>

#include <algorithm>
#include <charconv>
#include <sstream>

namespace etcfs::meta {

// Older releases ignore whatever lies under ballast/.
std::string sharing_prefix(const Keys& keys) { return keys.all("ballast") + "sharing/"; }
std::string use_prefix(const Keys& keys) { return keys.all("ballast") + "use/"; }

std::string use_key(const Keys& keys, Ino ino) {
  return fmt::format("{}{:016x}", use_prefix(keys), ino.v);
}

std::optional<Ino> parse_use_key(const Keys& keys, std::string_view key) {
  const std::string_view number = key.substr(std::min(use_prefix(keys).size(), key.size()));
  Ino ino;
  std::from_chars(number.data(), number.data() + number.size(), ino.v, 16);
  return use_key(keys, ino) == key ? std::optional(ino) : std::nullopt;
}

std::string encode_sharing(const SharingRecord& record) {
  std::ostringstream out;
  out << "epoch " << record.epoch.v << '\n';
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
    SharingDecision d{.served = kind == "served"};
    if ((d.served || kind == "moving") && std::getline(fields >> d.made_sec >> std::ws, d.reason))
      record.decisions[Ino{number}] = d;
  }
  return record;
}

}  // namespace etcfs::meta
