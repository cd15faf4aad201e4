#include "csi/node.h"

#include <filesystem>

#include "base/text.h"

namespace etcfs::csi {
namespace {

bool allows_one_target(v1::VolumeCapability::Mode mode) {
  return mode == v1::VolumeCapability::SINGLE_NODE_WRITER ||
         mode == v1::VolumeCapability::SINGLE_NODE_READER_ONLY ||
         mode == v1::VolumeCapability::SINGLE_NODE_SINGLE_WRITER;
}

void add_usage(v1::StatsReply& reply, v1::StatsReply::Unit unit, const Usage::Amounts& amounts) {
  auto& usage = *reply.add_usage();
  usage.set_unit(unit);
  usage.set_total(amounts.total);
  usage.set_used(amounts.used);
  usage.set_available(amounts.available);
}

}  // namespace

v1::NodeCapabilities Node::capabilities() {
  using Reply = v1::NodeCapabilities;
  Reply reply;
  for (const auto type :
       {Reply::GET_VOLUME_STATS, Reply::VOLUME_CONDITION, Reply::SINGLE_NODE_MULTI_WRITER})
    reply.add_capabilities()->mutable_rpc()->set_type(type);
  return reply;
}

v1::NodeInfo Node::info() const {
  v1::NodeInfo reply;
  reply.set_node_id(settings_.node_id);
  for (const auto& [key, value] : settings_.topology)
    (*reply.mutable_accessible_topology()->mutable_segments())[key] = value;
  return reply;
}

Outcome<v1::Empty> Node::publish(const v1::PublishRequest& request, Timeout timeout) {
  const auto& capability = request.volume_capability();
  Publication wanted{.id = request.volume_id(),
                     .exclusive = allows_one_target(capability.access_mode().mode())};
  CSI_CHECK(require(!wanted.id.empty(), "volume_id"));
  CSI_TRY(wanted.target, parse_target(request.target_path()));
  CSI_CHECK(check_complete(capability));
  const auto flags = parse_capability(capability);
  if (!flags) return Failure{Code::kFailedPrecondition, flags.error().message};
  wanted.flags = *flags;
  if (request.readonly()) wanted.flags.add("ro");
  CSI_TRY(wanted.create, parse_attributes(request.volume_context()));
  CSI_CHECK(publisher_.publish(wanted, timeout));
  return v1::Empty();
}

// The id is not looked up: a pod must be able to end after its volume was renamed or deleted.
Outcome<v1::Empty> Node::unpublish(const v1::UnpublishRequest& request) {
  CSI_CHECK(require(!request.volume_id().empty(), "volume_id"));
  CSI_TRY(const std::string target, parse_target(request.target_path()));
  CSI_CHECK(publisher_.unpublish(target));
  return v1::Empty();
}

Outcome<v1::StatsReply> Node::stats(const v1::StatsRequest& request, Timeout timeout) {
  const std::string& id = request.volume_id();
  CSI_CHECK(require(!id.empty(), "volume_id"));
  CSI_CHECK(require(!request.volume_path().empty(), "volume_path"));
  const Failure not_published{Code::kNotFound, in_quotes(id) + " is not published on that path"};
  const auto path = parse_target(request.volume_path());
  if (!path) return not_published;
  const auto target = std::make_shared<MountPoint>();
  CSI_TRY(*target, inspect_mount_point(*path));
  if (!target->mount || !VolumeStore::is_bind_of(*target->mount, id)) return not_published;

  const auto usage =
      workers_.run(id, timeout, [this, id, target] { return usage_of(id, *target); });
  v1::StatsReply reply;
  reply.mutable_volume_condition()->set_abnormal(!usage);
  reply.mutable_volume_condition()->set_message(usage ? "the volume is healthy"
                                                      : usage.error().message);
  // kubelet ignores the condition in a reply without usage.
  const Usage known = usage ? *usage : Usage();
  add_usage(reply, v1::StatsReply::BYTES, known.bytes);
  add_usage(reply, v1::StatsReply::INODES, known.inodes);
  return reply;
}

Outcome<Usage> Node::usage_of(const std::string& id, const MountPoint& target) const {
  CSI_TRY(const OpenVolume volume, store_.open(id));
  if (!same_inode(volume.directory, target.directory))
    return Failure{Code::kUnavailable,
                   "the mount or the volume's directory was replaced; recreate the pod"};
  return VolumeStore::usage(volume);
}

Outcome<std::string> Node::parse_target(const std::string& path) const {
  CSI_CHECK(require(!path.empty(), "target_path"));
  if (path.front() != '/' || path.find('\0') != std::string::npos ||
      (path + '/').find("/../") != std::string::npos)
    return Failure{Code::kInvalidArgument, "target_path must be an absolute path without '..'"};
  std::string target = std::filesystem::path(path + '/').lexically_normal();
  const std::string mountpoint = settings_.mountpoint + '/';
  if (target.starts_with(mountpoint) || mountpoint.starts_with(target))
    return Failure{Code::kInvalidArgument, "target_path overlaps the filesystem's mount point"};
  target.pop_back();
  return target;
}

}  // namespace etcfs::csi
