#include "ctl/inspect/directory_modes.h"

#include <algorithm>
#include <tuple>

#include "ctl/inspect/paths.h"

namespace etcfs::ctl {
namespace {

const char* name_of(const DirectoryMode& mode) {
  return mode.decision.served ? "served" : "moving";
}

// A node removes a service from its record when that ends, so a service outranks the other records.
void keep_latest(std::map<Ino, DirectoryMode>& modes, const DirectoryMode& mode) {
  const auto rank = [](const DirectoryMode& of) {
    return std::tie(of.decision.served, of.decision.made_sec);
  };
  const auto [known, fresh] = modes.try_emplace(mode.ino, mode);
  if (!fresh && rank(mode) > rank(known->second)) known->second = mode;
}

}  // namespace

Result<std::vector<DirectoryMode>> read_directory_modes(const Context& context, Ino top,
                                                        const std::map<NodeName, Epoch>& epochs) {
  const std::string prefix = meta::sharing_prefix(context.keys);
  std::map<Ino, DirectoryMode> modes;
  ETCFS_CHECK(for_each_key(context, prefix, [&](const meta::KeyValue& item) -> Result<void> {
    const NodeName node = item.key.substr(prefix.size());
    const meta::SharingRecord record = meta::decode_sharing(item.value);
    const auto epoch = epochs.find(node);
    // A record without a lease comes from a backup.
    if (item.lease == 0 || epoch == epochs.end() || epoch->second != record.epoch) return {};
    for (const auto& [ino, decision] : record.decisions)
      if (top.is_directory() || ino.family() == top.family())
        keep_latest(modes, {ino, node, decision, {}});
    return {};
  }));
  std::set<Ino> directories;
  for (const auto& [ino, mode] : modes) directories.insert(ino);
  ETCFS_TRY(const auto paths,
            paths_below(context, top.is_directory() ? top : kRootIno, directories));
  std::vector<DirectoryMode> out;
  for (const auto& [ino, path] : paths)
    if (!path.empty())  // or else the directory has been removed
      out.emplace_back(modes.at(ino)).path = path;
  std::ranges::stable_sort(out, {}, &DirectoryMode::path);
  return out;
}

std::string text_of(const std::vector<DirectoryMode>& modes) {
  if (modes.empty()) return {};
  Table table({"SHARING", "NODE", "REASON", "DIRECTORY"});
  for (const DirectoryMode& mode : modes)
    table.row({name_of(mode), mode.node, mode.decision.reason, mode.path});
  return "\n" + table.text();
}

void add_to_json(Json& json, const std::vector<DirectoryMode>& modes) {
  json.begin_array("directories");
  for (const DirectoryMode& mode : modes)
    json.begin_object()
        .field("path", mode.path)
        .field("ino", mode.ino.v)
        .field("sharing", name_of(mode))
        .field("node", mode.node)
        .field("reason", mode.decision.reason)
        .end();
  json.end();
}

}  // namespace etcfs::ctl
