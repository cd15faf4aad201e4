#include "ctl/dump/stream_check.h"

#include <fmt/format.h>

#include "base/text.h"
#include "ctl/dump/files.h"
#include "ctl/dump/restorer.h"

namespace etcfs::ctl::dump {
namespace {

// Passes the streams to a restorer that discards the data. If the first stream is incremental,
// there is no tree to apply it to, so only the format, the checksums and the order are checked.
class StreamCheck final : public StreamVisitor {
 public:
  Result<void> read(const std::vector<std::string>& files, meta::Amount limit, Progress& progress) {
    std::vector<File> inputs;
    std::uint64_t done = 0, total = 0;
    for (const std::string& file : files) {
      ETCFS_TRY(File input, File::open_input(file));
      total += inputs.emplace_back(std::move(input)).size();
    }
    for (File& input : inputs) {
      if (&input == &inputs.back()) restorer_.enforce(limit);
      const auto source = [&](std::span<char> buffer) -> Result<std::size_t> {
        ETCFS_TRY(const std::size_t got, input.read(buffer));
        done += got;
        progress.show("checking (MiB)", done / kMiB, total / kMiB);
        return got;
      };
      ETCFS_CHECK(read_streams(source, *this, warnings_).context(input.name()));
    }
    if (lacks_base()) return {};
    return restorer_.write_manifest([](std::string_view) { return Result<void>(); });
  }

  void report(bool as_json, std::ostream& out, std::ostream& err) {
    if (lacks_base())
      warnings_.about_archive(
          fmt::format("a restore needs a dump of snapshot {} first; without it, only the checksums "
                      "are verified",
                      in_quotes(base_.name)));
    if (!is_dump())
      warnings_.about_archive("this is a plain tar archive, whose data has no checksum");
    const std::vector<std::string> warnings = warnings_.lines();
    for (const std::string& line : warnings) err << "etcfsctl: warning: " << line << '\n';
    const meta::Amount usage = lacks_base() ? last_.usage : restorer_.usage();
    if (!as_json) {
      out << fmt::format(
          "{} is valid (inodes: {}, size: {})\n",
          is_dump() ? "the dump of snapshot " + in_quotes(last_.snapshot.name) : "the archive",
          usage.inodes, size_text(usage.blocks));
      return;
    }
    Json json;
    json.begin_object();
    is_dump() ? json.field("snapshot", last_.snapshot.name) : json.null_field("snapshot");
    lacks_base() ? json.field("needs", base_.name) : json.null_field("needs");
    json.field("used_bytes", static_cast<std::uint64_t>(usage.blocks) * kBlockBytes);
    json.field("used_inodes", static_cast<std::uint64_t>(usage.inodes));
    json.field("streams", streams_).field("members", members_).begin_array("warnings");
    for (const std::string& line : warnings) json.item(line);
    out << json.end().end().text();
  }

  Result<void> begin_stream(const Header& header) override {
    if (streams_++ == 0) base_ = header.base;
    const SnapshotName previous = std::exchange(last_, header).snapshot;
    if (!lacks_base()) return restorer_.begin_stream(header);
    if (streams_ == 1 || header.base.id == previous.id) return {};
    return invalid(
        fmt::format("this is not an incremental dump since snapshot {}, which it follows",
                    in_quotes(previous.name)));
  }
  Result<void> change(const Change& change) override {
    return lacks_base() ? Result<void>() : restorer_.change(change);
  }
  Result<void> begin_member(const Member& member) override {
    ++members_;
    return lacks_base() ? Result<void>() : restorer_.begin_member(member);
  }
  Result<void> data(std::uint64_t offset, std::string_view bytes) override {
    return lacks_base() ? Result<void>() : restorer_.data(offset, bytes);
  }
  Result<void> end_member() override {
    return lacks_base() ? Result<void>() : restorer_.end_member();
  }
  Result<void> end_stream() override {
    return lacks_base() ? Result<void>() : restorer_.end_stream();
  }

 private:
  bool lacks_base() const { return !base_.id.empty(); }
  bool is_dump() const { return !last_.snapshot.id.empty(); }

  Warnings warnings_;
  Restorer restorer_{{.append = [](std::string_view) { return Result<void>(); },
                      .punch = [](meta::DeviceRange) { return Result<void>(); }},
                     rt::Runtime::current().wall_now(),
                     warnings_};
  SnapshotName base_;  // of the first stream
  Header last_;
  std::uint64_t streams_ = 0, members_ = 0;
};

}  // namespace

int check_files(const std::vector<std::string>& files, const Limits& limits, bool json,
                std::ostream& out, std::ostream& err) {
  const meta::Amount limit{static_cast<std::int64_t>(limits.max_blocks.value_or(0)),
                           static_cast<std::int64_t>(limits.max_inodes.value_or(0))};
  StreamCheck check;
  Progress progress(err);
  const Result<void> valid =
      check.read(files.empty() ? std::vector{std::string()} : files, limit, progress);
  progress.clear();
  if (!valid) return fail(err, valid.message());
  check.report(json, out, err);
  return 0;
}

}  // namespace etcfs::ctl::dump
