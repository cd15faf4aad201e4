// etcfsctl volume and its sub-verbs.
#include "ctl/verb.h"
#include "ctl/volumes/common.h"

namespace etcfs::ctl {
namespace {

int list(const Common& common, std::ostream& out, std::ostream& err) {
  const auto directory = resolve_directory(common.operands[0]);
  if (!directory) return fail(err, directory.error());
  volume::Client client(directory->mountpoint);
  const auto reply = send(client, {.operation = meta::ControlOperation::kListVolumes}, err);
  if (reply.error != 0) return kFailed;
  Json json;
  json.begin_object().begin_array("volumes");
  for (const meta::VolumeInfo& volume : reply.volumes) {
    add_fields(json.begin_object(), volume);
    json.end();
  }
  out << json.end().end().text();
  return 0;
}

Verb list_verb() {
  return {.name = "list",
          .help = "List the volumes with their usage and limits",
          .positionals = {{"MOUNTPOINT", "Where the filesystem is mounted"}},
          .run_without_etcd = list};
}

}  // namespace

Verb volume_verb() {
  Verb verb{.name = "volume", .help = "Manage volumes: directories with quotas and snapshots"};
  verb.sub_verbs.push_back(list_verb());
  return verb;
}

}  // namespace etcfs::ctl
