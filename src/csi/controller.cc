#include "csi/controller.h"

#include <algorithm>

#include "base/log.h"
#include "base/text.h"

namespace etcfs::csi {
namespace {

// A token names the last id of its page, so it stays valid when volumes come and go.
constexpr std::string_view kTokenPrefix = "after:";

Outcome<std::int64_t> capacity_for(const v1::CapacityRange& range) {
  if (range.required_bytes() < 0 || range.limit_bytes() < 0)
    return Failure{Code::kInvalidArgument, "a capacity cannot be negative"};
  if (range.limit_bytes() != 0 && range.limit_bytes() < range.required_bytes())
    return Failure{Code::kOutOfRange, "required_bytes exceeds limit_bytes"};
  return range.required_bytes() != 0 ? range.required_bytes() : range.limit_bytes();
}

bool within(const v1::CapacityRange& range, std::int64_t bytes) {
  return bytes >= range.required_bytes() &&
         (range.limit_bytes() == 0 || bytes <= range.limit_bytes());
}

Status check_supported(const v1::ValidateRequest& request,
                       const std::optional<VolumeRecord>& record) {
  for (const auto& capability : request.volume_capabilities())
    CSI_CHECK(parse_capability(capability));
  CSI_CHECK(parse_attributes(request.volume_context()));
  CSI_TRY(const Ownership ownership, parse_parameters(request.parameters()));
  if (record && !request.parameters().empty() && ownership != record->ownership)
    return Failure{Code::kInvalidArgument, "the volume was created with other parameters"};
  return {};
}

}  // namespace

v1::ControllerCapabilities Controller::capabilities() {
  purger_.wake();  // a provisioner makes this call when it starts
  using Reply = v1::ControllerCapabilities;
  Reply reply;
  for (const auto type : {Reply::CREATE_DELETE_VOLUME, Reply::LIST_VOLUMES, Reply::GET_CAPACITY,
                          Reply::EXPAND_VOLUME, Reply::SINGLE_NODE_MULTI_WRITER})
    reply.add_capabilities()->mutable_rpc()->set_type(type);
  return reply;
}

Outcome<v1::CreateReply> Controller::create(const v1::CreateRequest& request, Timeout timeout) {
  CSI_CHECK(require(!request.name().empty(), "name"));
  CSI_CHECK(require(!request.volume_capabilities().empty(), "volume_capabilities"));
  for (const auto& capability : request.volume_capabilities())
    CSI_CHECK(parse_capability(capability));
  if (request.has_volume_content_source())
    return Failure{Code::kInvalidArgument, "snapshots and clones are not supported"};
  if (!request.mutable_parameters().empty())
    return Failure{Code::kInvalidArgument, "mutable parameters are not supported"};
  const auto& places = request.accessibility_requirements().requisite();
  if (!places.empty() && std::none_of(places.begin(), places.end(),
                                      [&](const auto& place) { return accessible_from(place); }))
    return Failure{Code::kResourceExhausted,
                   "the filesystem is not accessible from the requested topology"};
  VolumeRecord wanted;
  CSI_TRY(wanted.capacity_bytes, capacity_for(request.capacity_range()));
  CSI_TRY(wanted.ownership, parse_parameters(request.parameters()));

  const std::string id = VolumeStore::id_for(request.name());
  CSI_TRY(const VolumeRecord record,
          workers_.run(id, timeout, [this, id, wanted] { return store_.create(id, wanted); }));
  if (!within(request.capacity_range(), record.capacity_bytes))
    return Failure{Code::kAlreadyExists,
                   fmt::format("{} exists with {} bytes", in_quotes(id), record.capacity_bytes)};
  if (record.ownership != wanted.ownership)
    return Failure{Code::kAlreadyExists, in_quotes(id) + " exists with other parameters"};
  ETCFS_LOG_INFO("volume created", log::field("volume", id),
                 log::field("bytes", record.capacity_bytes));
  v1::CreateReply reply;
  *reply.mutable_volume() = describe({id, record.capacity_bytes});
  return reply;
}

Outcome<v1::Empty> Controller::remove(const v1::DeleteRequest& request, Timeout timeout) {
  const std::string& id = request.volume_id();
  CSI_CHECK(require(!id.empty(), "volume_id"));
  CSI_CHECK(workers_.run(id, timeout, [this, id] { return store_.remove(id); }));
  purger_.wake();
  ETCFS_LOG_INFO("volume deleted", log::field("volume", id));
  return v1::Empty();
}

Outcome<v1::ExpandReply> Controller::expand(const v1::ExpandRequest& request, Timeout timeout) {
  const std::string& id = request.volume_id();
  CSI_CHECK(require(!id.empty(), "volume_id"));
  CSI_TRY(const std::int64_t wanted, capacity_for(request.capacity_range()));
  CSI_CHECK(require(wanted != 0, "capacity_range"));
  if (request.has_volume_capability()) CSI_CHECK(parse_capability(request.volume_capability()));
  CSI_TRY(const std::int64_t bytes,
          workers_.run(id, timeout, [this, id, wanted] { return store_.expand(id, wanted); }));
  if (!within(request.capacity_range(), bytes))
    return Failure{Code::kOutOfRange,
                   fmt::format("{} has {} bytes and cannot shrink", in_quotes(id), bytes)};
  ETCFS_LOG_INFO("volume expanded", log::field("volume", id), log::field("bytes", bytes));
  v1::ExpandReply reply;
  reply.set_capacity_bytes(bytes);
  return reply;
}

Outcome<v1::ValidateReply> Controller::validate(const v1::ValidateRequest& request,
                                                Timeout timeout) {
  const std::string& id = request.volume_id();
  CSI_CHECK(require(!id.empty(), "volume_id"));
  CSI_CHECK(require(!request.volume_capabilities().empty(), "volume_capabilities"));
  for (const auto& capability : request.volume_capabilities())
    CSI_CHECK(check_complete(capability));
  CSI_TRY(const auto record, workers_.run(id, timeout, [this, id] { return store_.record(id); }));
  v1::ValidateReply reply;
  if (const Status supported = check_supported(request, record); !supported) {
    reply.set_message(supported.error().message);
    return reply;
  }
  auto& confirmed = *reply.mutable_confirmed();
  *confirmed.mutable_volume_context() = request.volume_context();
  *confirmed.mutable_volume_capabilities() = request.volume_capabilities();
  *confirmed.mutable_parameters() = request.parameters();
  confirmed.DiscardUnknownFields();  // they were not checked
  return reply;
}

Outcome<v1::ListReply> Controller::list(const v1::ListRequest& request, Timeout timeout) {
  if (request.max_entries() < 0)
    return Failure{Code::kInvalidArgument, "max_entries cannot be negative"};
  const std::string& token = request.starting_token();
  if (!token.empty() && !token.starts_with(kTokenPrefix))
    return Failure{Code::kAborted, "invalid starting_token " + in_quotes(token)};
  const std::string after = token.empty() ? "" : token.substr(kTokenPrefix.size());
  const std::size_t page = request.max_entries() != 0 ? request.max_entries() : INT32_MAX;
  CSI_TRY(auto volumes, workers_.run("/list", timeout,
                                     [this, after, page] { return store_.list(after, page + 1); }));
  v1::ListReply reply;
  if (volumes.size() > page) {
    volumes.pop_back();
    reply.set_next_token(std::string(kTokenPrefix) + volumes.back().id);
  }
  for (const ListedVolume& volume : volumes)
    *reply.add_entries()->mutable_volume() = describe(volume);
  return reply;
}

Outcome<v1::CapacityReply> Controller::capacity(const v1::CapacityRequest& request,
                                                Timeout timeout) {
  CSI_CHECK(parse_parameters(request.parameters()));
  v1::CapacityReply reply;
  if (request.has_accessible_topology() && !accessible_from(request.accessible_topology()))
    return reply;
  // A client may leave the access mode open here.
  for (const auto& capability : request.volume_capabilities())
    if (capability.has_block() || (check_complete(capability) && !parse_capability(capability)))
      return reply;
  CSI_TRY(const Usage usage, workers_.run("/capacity", timeout, [this] { return store_.usage(); }));
  reply.set_available_capacity(usage.bytes.available);
  return reply;
}

bool Controller::accessible_from(const v1::Topology& topology) const {
  return std::ranges::all_of(settings_.topology, [&](const auto& segment) {
    const auto found = topology.segments().find(segment.first);
    return found == topology.segments().end() || found->second == segment.second;
  });
}

v1::Volume Controller::describe(const ListedVolume& volume) const {
  v1::Volume message;
  message.set_volume_id(volume.id);
  message.set_capacity_bytes(volume.capacity_bytes);
  if (!settings_.topology.empty())
    message.add_accessible_topology()->mutable_segments()->insert(settings_.topology.begin(),
                                                                  settings_.topology.end());
  return message;
}

}  // namespace etcfs::csi
