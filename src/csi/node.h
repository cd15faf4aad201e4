// The calls of the CSI Node service.
#pragma once

#include "csi/publisher.h"
#include "csi/requests.h"

namespace etcfs::csi {

class Node {
 public:
  Node(const Settings& settings, const VolumeStore& store, Workers& workers, Publisher& publisher)
      : settings_(settings), store_(store), workers_(workers), publisher_(publisher) {}

  static v1::NodeCapabilities capabilities();
  v1::NodeInfo info() const;
  Outcome<v1::Empty> publish(const v1::PublishRequest& request, Timeout timeout);
  Outcome<v1::Empty> unpublish(const v1::UnpublishRequest& request);
  Outcome<v1::StatsReply> stats(const v1::StatsRequest& request, Timeout timeout);

 private:
  Outcome<std::string> parse_target(const std::string& path) const;
  Outcome<Usage> usage_of(const std::string& id, const MountPoint& target) const;

  const Settings& settings_;
  const VolumeStore& store_;
  Workers& workers_;
  Publisher& publisher_;
};

}  // namespace etcfs::csi
