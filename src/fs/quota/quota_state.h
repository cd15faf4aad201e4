// QuotaState: the keys of one quota at one revision (docs/format/volumes.md).
#pragma once

#include <map>

#include "fs/quota/quota_ledger.h"
#include "meta/kv.h"

namespace etcfs::fs {

struct QuotaState {
  struct Share {
    Amount usage, allowance, loosened;
    Revision first_seen{INT64_MAX}, allowance_modified;
    bool ended = false;
    std::optional<meta::Overwrite> overwrite;  // absent without an allowance
  };

  Revision revision, anchor_modified, recall, folded_modified;
  Amount limit, folded;
  bool complete = true;  // false: the older files of this owner are being counted
  meta::Overwrite overwrite = meta::Overwrite::kRedirect;
  std::uint32_t cluster_blocks = 1;
  std::map<std::pair<NodeName, Epoch>, Share> shares;

  Result<void> set_volume(const meta::KeyValue& stored);
  // `limits` has the owner's limit, if there is one. It applies once the usage is complete.
  Result<void> set_owner(const meta::KeyValue& mark, const std::vector<meta::KeyValue>& limits);

  Result<void> add(const meta::QuotaKey& key, const meta::KeyValue& stored,
                   meta::Overwrite default_mode);

  // What the limit leaves for one holder. New extents can take a usage beyond its allowance.
  std::int64_t left_for(const std::pair<NodeName, Epoch>& one, meta::Resource part) const;

  std::int64_t mapped_ceiling(const std::pair<NodeName, Epoch>& one, std::int64_t own) const;
};

}  // namespace etcfs::fs
