// etcfsctl arenas: the owner and fill of each arena, as a table and as a map of the device.
#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "block/arena.h"
#include "ctl/output.h"
#include "ctl/overview.h"
#include "ctl/verb.h"

namespace etcfs::ctl {
namespace {

constexpr std::size_t kMapWidth = 64;

struct Row {
  std::uint64_t number = 0, size_bytes = 0, used_bytes = 0;
  NodeName owner;
  Epoch epoch;
  bool dead = false;
  std::uint64_t retained_bytes = 0;  // the part of used_bytes that only snapshots and clones keep

  const char* state() const {
    if (owner.empty()) return used_bytes == 0 ? "free" : "unowned";
    return dead ? "dead" : "owned";
  }
  char fill_symbol() const {
    if (used_bytes == 0) return '.';
    return used_bytes == size_bytes ? '#' : static_cast<char>('0' + used_bytes * 10 / size_bytes);
  }
};

std::vector<Row> rows_of(const Overview& overview) {
  const auto alive = live_epochs(overview.nodes);
  std::vector<Row> rows;
  for (const meta::Arena& arena : overview.space.records) {
    const ArenaNo number{static_cast<std::uint32_t>(rows.size())};
    const std::uint64_t capacity = block::arena_capacity(overview.super, number);
    const auto owner = alive.find(arena.owner);
    rows.push_back({number.v, capacity * kBlockBytes,
                    std::min(capacity, arena.unavailable_blocks()) * kBlockBytes, arena.owner,
                    arena.owner_epoch, owner == alive.end() || owner->second != arena.owner_epoch,
                    arena.retained_blocks * kBlockBytes});
  }
  return rows;
}

// Neighbours that look the same share a line.
std::string table_text(const std::vector<Row>& rows) {
  Table table({"ARENA", "STATE", "OWNER", "EPOCH", "USED", "FREE", "USE%", "RETAINED"});
  for (auto first = rows.begin(); first != rows.end();) {
    const auto end = std::find_if(first, rows.end(), [&](const Row& row) {
      return row.owner != first->owner || row.epoch != first->epoch ||
             row.fill_symbol() != first->fill_symbol();
    });
    std::uint64_t size = 0, used = 0, retained = 0;
    for (auto row = first; row != end; ++row) {
      size += row->size_bytes;
      used += row->used_bytes;
      retained += row->retained_bytes;
    }
    const bool owned = !first->owner.empty();
    table.row({end - first == 1 ? std::to_string(first->number)
                                : fmt::format("{}-{}", first->number, (end - 1)->number),
               first->state(), owned ? first->owner : "-",
               owned ? std::to_string(first->epoch.v) : "-", human_bytes(used),
               human_bytes(size - used),
               fmt::format("{}%", size == 0 ? 0 : (used * 100 + size - 1) / size),
               human_bytes(retained)});
    first = end;
  }
  return table.text();
}

std::string map_text(const std::vector<Row>& rows) {
  constexpr std::string_view kLetters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz+";
  std::map<NodeName, char> letters;
  for (const Row& row : rows)
    if (!row.dead) letters[row.owner] = 0;
  std::string legend = "owner: ";
  std::size_t next = 0;
  for (auto& [node, letter] : letters) {
    letter = kLetters[std::min(next++, kLetters.size() - 1)];
    legend += fmt::format("{} {}, ", letter, node);
  }
  std::string owners, fills, text;
  for (const Row& row : rows) {
    const char not_live = row.owner.empty() ? '.' : '!';
    owners += row.dead ? not_live : letters[row.owner];
    fills += row.fill_symbol();
  }
  for (std::size_t at = 0; at < rows.size(); at += kMapWidth)
    text += fmt::format("{:>6} owner {}\n       fill  {}\n", at, owners.substr(at, kMapWidth),
                        fills.substr(at, kMapWidth));
  return text + "\n" + legend + "! a dead node, . none\nfill:  . empty, 0-9 tenths used, # full\n";
}

int arenas(const Context& context) {
  const auto overview = load_overview(context.kv, context.keys, Nanos{}, context.deadline());
  if (!overview && overview.error() == Reason::kNotFound) return context.fail_absent();
  if (!overview) return context.fail_etcd(overview.error());
  const std::vector<Row> rows = rows_of(*overview);
  if (!context.common.json) {
    context.out << table_text(rows) << '\n'
                << map_text(rows) << quarantine_text(context.common, overview->nodes);
    return report_damage(context, *overview);
  }
  Json json;
  json.begin_object()
      .field("fs", context.common.fs_name)
      .field("arena_bytes", overview->super.arena_blocks * kBlockBytes)
      .field("dead_node_bytes", overview->space.dead_node_bytes)
      .field("retained_bytes", overview->space.retained_blocks * kBlockBytes)
      .begin_array("arenas");
  for (const Row& row : rows) {
    json.begin_object()
        .field("arena", row.number)
        .field("state", row.state())
        .field("used_bytes", row.used_bytes)
        .field("free_bytes", row.size_bytes - row.used_bytes)
        .field("retained_bytes", row.retained_bytes);
    if (row.owner.empty()) {
      json.null_field("owner").null_field("epoch").end();
    } else {
      json.field("owner", row.owner).field("epoch", row.epoch.v).end();
    }
  }
  context.out << json.end().end().text();
  return report_damage(context, *overview);
}

}  // namespace

Verb arenas_verb() {
  return {.name = "arenas",
          .help = "Show which node owns each arena (a part of the disk), and its use",
          .run = arenas};
}

}  // namespace etcfs::ctl
