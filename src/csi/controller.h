// The calls of the CSI Controller service.
#pragma once

#include "csi/requests.h"
#include "csi/settings.h"
#include "csi/workers.h"

namespace etcfs::csi {

class Controller {
 public:
  Controller(const Settings& settings, const VolumeStore& store, Workers& workers,
             BackgroundTask& purger)
      : settings_(settings), store_(store), workers_(workers), purger_(purger) {}

  v1::ControllerCapabilities capabilities();
  Outcome<v1::CreateReply> create(const v1::CreateRequest& request, Timeout timeout);
  Outcome<v1::Empty> remove(const v1::VolumeReference& request, Timeout timeout);
  Outcome<v1::ExpandReply> expand(const v1::ExpandRequest& request, Timeout timeout);
  Outcome<v1::ValidateReply> validate(const v1::ValidateRequest& request, Timeout timeout);
  Outcome<v1::ListReply> list(const v1::ListRequest& request, Timeout timeout);
  Outcome<v1::CapacityReply> capacity(const v1::CapacityRequest& request, Timeout timeout);
  Outcome<v1::SnapshotEntry> create_snapshot(const v1::CreateSnapshotRequest& request,
                                             Timeout timeout);
  Outcome<v1::Empty> remove_snapshot(const v1::SnapshotReference& request, Timeout timeout);
  Outcome<v1::ListSnapshotsReply> list_snapshots(const v1::ListSnapshotsRequest& request,
                                                 Timeout timeout);

 private:
  bool accessible_from(const v1::Topology& topology) const;
  v1::Volume describe(const ListedVolume& volume) const;

  const Settings& settings_;
  const VolumeStore& store_;
  Workers& workers_;
  BackgroundTask& purger_;
};

}  // namespace etcfs::csi
