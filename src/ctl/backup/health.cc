#include "ctl/backup/health.h"

#include <fmt/format.h>

#include <algorithm>

#include "check/check.h"
#include "ctl/backup/records.h"
#include "meta/schema/scrub.h"
#include "meta/schema/volume_keys.h"

namespace etcfs::ctl::backup {
namespace {

constexpr std::int64_t kCheckPageKeys = 2000;

// It has no trace of a lost record that only the free map or a volume's usage would reveal.
Result<check::Image> image_of(const Backup& backup, const meta::Keys& keys,
                              const OnProgress& on_progress) {
  check::Image image(keys);
  const RecordSink add = [&image](std::string key, std::string value) -> Result<void> {
    image.add({std::move(key), std::move(value)});
    return {};
  };
  const Header& header = backup.header;
  image.super = header.super;
  image.family_counter = header.next_family;
  image.add(
      {meta::VolumeKeys(keys).snapshot_counter(), meta::encode_number(header.next_snapshot.v)});
  ETCFS_CHECK(for_each_record(backup, keys, add, on_progress));
  return image;
}

// An older backup may have the last readable version of a live file. Damage that only snapshots
// have does not count, or it would keep the backups that contain it for ever. A pass lists the
// live files first.
bool has_damaged_file(const meta::Keys& keys, const meta::ScrubPass& pass) {
  return std::ranges::any_of(pass.findings, [&keys](const meta::ScrubFinding& found) {
    return found.is_about_data() && !found.key.starts_with(keys.all("snapshot"));
  });
}

// A check that has just passed outdates the pass's findings in the metadata.
std::string scrub_problem(const meta::Keys& keys, const meta::ScrubPass& pass, bool checked) {
  if (pass.reclaimed_bytes > 0) return "has freed blocks whose file was lost";
  const bool in_metadata = !checked && pass.metadata_findings() > 0;
  const bool unlisted = pass.damaged_files > 0 &&
                        std::ranges::none_of(pass.findings, &meta::ScrubFinding::is_about_data);
  return in_metadata || unlisted || has_damaged_file(keys, pass) ? "has findings" : "";
}

Result<Health> try_examine(const Context& c, const Backup* backup, const OnProgress& on_progress) {
  Result<check::Image> image = check::load_image(
      c.kv, c.keys, c.deadline() - rt::now(), kCheckPageKeys,
      [&](const check::Image& read, const auto&) { on_progress("checking", read.key_count, 0); });
  const bool checked = image.has_value();
  if (!checked && (image.error() != Reason::kCompacted || !backup)) return image.error();
  ETCFS_TRY(const check::Image records,
            checked ? std::move(image) : image_of(*backup, c.keys, on_progress));
  if (const check::Findings findings = check::check_all(records); !findings.empty())
    return Health{fmt::format("the metadata is damaged ({} findings, the first is {}); run {}",
                              findings.size(), check::code_name(findings.front().code),
                              c.common.command("check")),
                  true};

  ETCFS_TRY(const auto reply, c.kv.range({meta::scrub_key(c.keys)}, {}, c.deadline()));
  const meta::ScrubState scrub = meta::scrub_state_of(reply);
  for (const auto& pass : {scrub.current, scrub.last})
    if (const std::string problem = pass ? scrub_problem(c.keys, *pass, checked) : "";
        !problem.empty())
      return Health{fmt::format("scrub pass {} {}; see {}. A clean pass ends this state",
                                pass->number, problem, c.common.command("scrub status"))};
  if (scrub.last_data && has_damaged_file(c.keys, *scrub.last_data))
    return Health{
        fmt::format("scrub pass {} has findings; see {}. A clean pass with --data ends "
                    "this state",
                    scrub.last_data->number, c.common.command("scrub status"))};
  return Health{};
}

}  // namespace

Health examine(const Context& context, const Backup* backup, const OnProgress& on_progress) {
  Result<Health> health = try_examine(context, backup, on_progress);
  if (health) return std::move(*health);
  return {fmt::format("the metadata could not be checked: {}", reason_text(health.error()))};
}

}  // namespace etcfs::ctl::backup
