#include <spdlog/fmt/fmt.h>

#include "base/text.h"
#include "ctl/doctor/checks.h"
#include "ctl/inspect/paths.h"
#include "ctl/output.h"
#include "volume/listings/costly_files.h"

namespace etcfs::ctl::doctor {

// etcd's pages are often half empty, so records of a tenth of the quota can fill a fifth.
Check check_extents(const Context& context, std::uint64_t quota_bytes) {
  constexpr std::size_t kNamedFiles = 5;
  auto costs = volume::estimate_extent_costs(reader_of(context), context.keys, kNamedFiles);
  if (!costs) return {"extents", Level::kSkipped, std::string(reason_text(costs.error()))};
  std::string detail = fmt::format("about {} in etcd", human_bytes(costs->bytes));
  std::erase_if(costs->costliest,
                [&](const auto& file) { return file.bytes < quota_bytes / 10'000; });
  volume::find_paths(reader_of(context), context.keys, *costs);
  const char* separator = "; most for ";
  for (const auto& file : costs->costliest)
    detail +=
        fmt::format("{}{} ({})", std::exchange(separator, ", "),
                    file.path.empty() ? fmt::format("inode {}", file.ino.v) : in_quotes(file.path),
                    human_bytes(file.bytes));
  return verdict(
      "extents", costs->bytes < quota_bytes / 10, Level::kWarning, detail,
      "Run 'etcfsctl defrag' on them, unless holes divide them. Keep disk images in volumes with "
      "'--overwrite in-place' and a --cluster-size, or raise etcd's quota.");
}

}  // namespace etcfs::ctl::doctor
