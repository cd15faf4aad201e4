#include "csi/controller.h"

#include <algorithm>
#include <atomic>

#include "base/log.h"
#include "base/text.h"

namespace etcfs::csi {
namespace {

// A token names the last id of its page, so it stays valid when volumes come and go.
constexpr std::string_view kTokenPrefix = "after:";

struct Page {
  std::string after;
  std::size_t size = 0;

  // Cuts the entries behind `after` to the page's size, and returns the token of the next page.
  template <class Entry>
  std::string cut(std::vector<Entry>& entries) const {
    if (entries.size() <= size) return "";
    entries.resize(size);
    return std::string(kTokenPrefix) + entries.back().id;
  }
};

Outcome<Page> parse_page(std::int32_t max_entries, const std::string& token) {
  if (max_entries < 0) return Failure{Code::kInvalidArgument, "max_entries cannot be negative"};
  if (!token.empty() && !token.starts_with(kTokenPrefix))
    return Failure{Code::kAborted, "invalid starting_token " + in_quotes(token)};
  return Page{token.empty() ? "" : token.substr(kTokenPrefix.size()),
              static_cast<std::size_t>(max_entries != 0 ? max_entries : INT32_MAX)};
}

Outcome<SizeRange> parse_range(const v1::CapacityRange& range) {
  if (range.required_bytes() < 0 || range.limit_bytes() < 0)
    return Failure{Code::kInvalidArgument, "a capacity cannot be negative"};
  if (range.limit_bytes() != 0 && range.limit_bytes() < range.required_bytes())
    return Failure{Code::kOutOfRange, "required_bytes exceeds limit_bytes"};
  return SizeRange{range.required_bytes(), range.limit_bytes()};
}

Outcome<Source> parse_source(const v1::CreateRequest& request) {
  if (!request.has_volume_content_source()) return Source();
  const v1::ContentSource& source = request.volume_content_source();
  const Source parsed = source.has_snapshot()
                            ? Source{Source::kSnapshot, source.snapshot().snapshot_id()}
                            : Source{Source::kVolume, source.volume().volume_id()};
  CSI_CHECK(require(!parsed.id.empty(), "the id in volume_content_source"));
  return parsed;
}

v1::SnapshotEntry entry_for(const SnapshotRecord& snapshot) {
  v1::SnapshotEntry entry;
  v1::Snapshot& message = *entry.mutable_snapshot();
  message.set_snapshot_id(snapshot.id);
  message.set_source_volume_id(snapshot.volume);
  message.set_size_bytes(snapshot.size_bytes);
  message.mutable_creation_time()->set_seconds(snapshot.created);
  message.set_ready_to_use(true);
  return entry;
}

// Runs work whose duration grows with the number of files, so that it may outlast every caller.
template <class Work>
auto run_long(Workers& workers, const std::string& key, Timeout timeout, Work work) {
  const auto abandoned = std::make_shared<std::atomic<bool>>(false);
  const auto finished = std::make_shared<std::atomic<bool>>(false);
  auto outcome = workers.run(key, timeout, [key, work, abandoned, finished] {
    auto result = work();
    *finished = true;
    if (!result && *abandoned)
      ETCFS_LOG_WARN("a call failed after its timeout", log::field("name", key),
                     log::field("error", result.error().message));
    return result;
  });
  *abandoned = true;
  if (!outcome && !*finished)
    outcome = Failure{outcome.error().code,
                      "still in progress, which is normal for a volume with "
                      "many files; otherwise check etcd and the EtcFS daemons"};
  return outcome;
}

Status check_supported(const v1::ValidateRequest& request,
                       const std::optional<VolumeRecord>& record) {
  for (const auto& capability : request.volume_capabilities())
    CSI_CHECK(parse_capability(capability));
  CSI_CHECK(parse_attributes(request.volume_context()));
  CSI_TRY(const Parameters parameters, parse_parameters(request.parameters()));
  if (record && !request.parameters().empty() && !record->parameters.satisfies(parameters))
    return Failure{Code::kInvalidArgument, "the volume was created with other parameters"};
  return {};
}

}  // namespace

v1::ControllerCapabilities Controller::capabilities() {
  purger_.wake();  // a provisioner makes this call when it starts
  using Reply = v1::ControllerCapabilities;
  Reply reply;
  for (const auto type : {Reply::CREATE_DELETE_VOLUME, Reply::LIST_VOLUMES, Reply::GET_CAPACITY,
                          Reply::CREATE_DELETE_SNAPSHOT, Reply::LIST_SNAPSHOTS, Reply::CLONE_VOLUME,
                          Reply::EXPAND_VOLUME, Reply::SINGLE_NODE_MULTI_WRITER})
    reply.add_capabilities()->mutable_rpc()->set_type(type);
  return reply;
}

Outcome<v1::CreateReply> Controller::create(const v1::CreateRequest& request, Timeout timeout) {
  CSI_CHECK(require(!request.name().empty(), "name"));
  CSI_CHECK(require(!request.volume_capabilities().empty(), "volume_capabilities"));
  for (const auto& capability : request.volume_capabilities())
    CSI_CHECK(parse_capability(capability));
  if (!request.mutable_parameters().empty())
    return Failure{Code::kInvalidArgument, "mutable parameters are not supported"};
  const auto& places = request.accessibility_requirements().requisite();
  if (!places.empty() && std::none_of(places.begin(), places.end(),
                                      [&](const auto& place) { return accessible_from(place); }))
    return Failure{Code::kResourceExhausted,
                   "the filesystem is not accessible from the requested topology"};
  NewVolume wanted;
  CSI_TRY(wanted.size, parse_range(request.capacity_range()));
  CSI_TRY(wanted.parameters, parse_parameters(request.parameters()));
  CSI_TRY(wanted.source, parse_source(request));

  const std::string id = id_for(request.name());
  const auto work = [this, id, wanted] { return store_.create(id, wanted); };
  CSI_TRY(const VolumeRecord record, wanted.source.kind == Source::kNone
                                         ? workers_.run(id, timeout, work)
                                         : run_long(workers_, id, timeout, work));
  if (!wanted.size.contains(record.capacity_bytes))
    return Failure{Code::kAlreadyExists,
                   fmt::format("{} exists with {} bytes", in_quotes(id), record.capacity_bytes)};
  if (!record.parameters.satisfies(wanted.parameters))
    return Failure{Code::kAlreadyExists, in_quotes(id) + " exists with other parameters"};
  if (record.source != wanted.source)
    return Failure{Code::kAlreadyExists, in_quotes(id) + " exists with another content source"};
  ETCFS_LOG_INFO("volume created", log::field("volume", id),
                 log::field("bytes", record.capacity_bytes));
  v1::CreateReply reply;
  *reply.mutable_volume() = describe({id, record});
  return reply;
}

Outcome<v1::Empty> Controller::remove(const v1::VolumeReference& request, Timeout timeout) {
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
  CSI_TRY(const SizeRange wanted, parse_range(request.capacity_range()));
  CSI_CHECK(require(wanted.bytes() != 0, "capacity_range"));
  if (request.has_volume_capability()) CSI_CHECK(parse_capability(request.volume_capability()));
  CSI_TRY(const std::int64_t bytes,
          workers_.run(id, timeout, [this, id, wanted] { return store_.expand(id, wanted); }));
  if (!wanted.contains(bytes))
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
  CSI_TRY(const Page page, parse_page(request.max_entries(), request.starting_token()));
  CSI_TRY(auto volumes, workers_.run("/list", timeout, [this, page] {
    return store_.list(page.after, page.size + 1);
  }));
  v1::ListReply reply;
  reply.set_next_token(page.cut(volumes));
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

Outcome<v1::SnapshotEntry> Controller::create_snapshot(const v1::CreateSnapshotRequest& request,
                                                       Timeout timeout) {
  const std::string& volume = request.source_volume_id();
  CSI_CHECK(require(!request.name().empty(), "name"));
  CSI_CHECK(require(!volume.empty(), "source_volume_id"));
  CSI_CHECK(check_snapshot_parameters(request.parameters()));
  const std::string name = id_for(request.name());
  CSI_TRY(const SnapshotRecord snapshot,
          run_long(workers_, "/snapshot/" + name, timeout,
                   [this, name, volume] { return store_.create_snapshot(name, volume); }));
  if (snapshot.volume != volume)
    return Failure{Code::kAlreadyExists, fmt::format("{} exists as a snapshot of {}",
                                                     in_quotes(name), in_quotes(snapshot.volume))};
  ETCFS_LOG_INFO("snapshot created", log::field("snapshot", snapshot.id),
                 log::field("volume", volume));
  return entry_for(snapshot);
}

Outcome<v1::Empty> Controller::remove_snapshot(const v1::SnapshotReference& request,
                                               Timeout timeout) {
  const std::string& id = request.snapshot_id();
  CSI_CHECK(require(!id.empty(), "snapshot_id"));
  CSI_CHECK(workers_.run("/snapshot-id/" + id, timeout,
                         [this, id] { return store_.remove_snapshot(id); }));
  ETCFS_LOG_INFO("snapshot deleted", log::field("snapshot", id));
  return v1::Empty();
}

Outcome<v1::ListSnapshotsReply> Controller::list_snapshots(const v1::ListSnapshotsRequest& request,
                                                           Timeout timeout) {
  CSI_TRY(const Page page, parse_page(request.max_entries(), request.starting_token()));
  const std::string& id = request.snapshot_id();
  const std::string& volume = request.source_volume_id();
  CSI_TRY(auto snapshots, workers_.run("/snapshot-id/" + id, timeout,
                                       [this, id] { return store_.list_snapshots(id); }));
  std::erase_if(snapshots, [&](const SnapshotRecord& snapshot) {
    return snapshot.id <= page.after || (!volume.empty() && snapshot.volume != volume);
  });
  std::ranges::sort(snapshots, {}, &SnapshotRecord::id);
  v1::ListSnapshotsReply reply;
  reply.set_next_token(page.cut(snapshots));
  for (const SnapshotRecord& snapshot : snapshots) *reply.add_entries() = entry_for(snapshot);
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
  message.set_capacity_bytes(volume.record.capacity_bytes);
  const Source& source = volume.record.source;
  if (source.kind == Source::kSnapshot)
    message.mutable_content_source()->mutable_snapshot()->set_snapshot_id(source.id);
  if (source.kind == Source::kVolume)
    message.mutable_content_source()->mutable_volume()->set_volume_id(source.id);
  if (!settings_.topology.empty())
    message.add_accessible_topology()->mutable_segments()->insert(settings_.topology.begin(),
                                                                  settings_.topology.end());
  return message;
}

}  // namespace etcfs::csi
