// The records of user and group quotas in an image (docs/format/volumes.md).
#pragma once

#include <map>
#include <optional>
#include <string>

#include "check/finding.h"
#include "volume/owner_usage.h"

namespace etcfs::check {

struct OwnerRecords {  // of one volume
  struct Share {
    meta::QuotaKey key;
    meta::Amount amount;
  };
  std::optional<bool> counted;  // the mark
  bool metadata = false;        // likewise
  volume::OwnerAmounts limits;
  std::map<std::string, Share> shares;  // the allowances and the usage, by key

  volume::OwnerAmounts usage() const;
  // What is wrong with the mark, given the volume's `owners` job or null. Empty if nothing is.
  std::string_view mark_problem(const meta::Job* job) const;
};

struct Image;

// Part of Image::add(). Returns false if the key is of another kind.
bool add_owner_record(Image& image, const std::string& key, const std::string& value);

// Reports the owners whose keys do not add up to what they hold, as one finding.
std::optional<Finding> owner_usage_finding(const meta::QuotaKeys& keys, VolumeId id,
                                           volume::OwnerAmounts stored,
                                           volume::OwnerAmounts counted);

}  // namespace etcfs::check
