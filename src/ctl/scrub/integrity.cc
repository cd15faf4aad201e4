#include "ctl/scrub/integrity.h"

#include <fmt/format.h>

#include <algorithm>

#include "ctl/output.h"
#include "meta/schema/scrub.h"

namespace etcfs::ctl {

std::string Integrity::text() const {
  std::string text;
  if (damaged_files > 0)
    text += fmt::format("damaged files: {}, counting each snapshot's copy; ", damaged_files);
  if (metadata_findings > 0)
    text += fmt::format("findings in the metadata: {}; ", metadata_findings);
  if (text.empty()) text = "no known damage; ";
  if (!verified) return text + "no scrub has verified the data yet";
  text += "last verified at " + utc(*verified);
  if (unverified_bytes == 0) return text;
  return text + fmt::format(", except {} without checksums", human_bytes(unverified_bytes));
}

// A running pass may have found more than the last one, but it clears nothing before it completes.
Result<Integrity> read_integrity(const Context& context) {
  ETCFS_TRY(const auto reply,
            context.kv.range({meta::scrub_key(context.keys)}, {}, context.deadline()));
  const meta::ScrubState scrub = meta::scrub_state_of(reply);
  Integrity found;
  for (const auto& pass : {scrub.current, scrub.last, scrub.last_data}) {
    if (!pass) continue;
    found.damaged_files = std::max(found.damaged_files, pass->damaged_files);
    found.metadata_findings = std::max(found.metadata_findings, pass->metadata_findings());
  }
  if (scrub.last_data) {
    found.verified = WallTime{scrub.last_data->completed_ms / 1000};
    found.unverified_bytes = scrub.last_data->unverified_bytes;
  }
  return found;
}

}  // namespace etcfs::ctl
