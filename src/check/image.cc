#include "check/image.h"

#include <algorithm>

#include "meta/paged_range.h"
#include "meta/schema/barred_epoch.h"
#include "meta/schema/features.h"
#include "meta/schema/forwarding.h"
#include "meta/schema/repair_mark.h"
#include "meta/schema/stamps.h"
#include "rt/rt.h"

namespace etcfs::check {
namespace {

// Decodes into `put`; a record that does not is a finding.
template <class T, class Put>
void decoded(Image& image, const meta::KeyValue& kv, Result<T> record, Put put) {
  if (record) {
    put(std::move(*record));
  } else {
    image.add_undecodable(kv.key, kv.value);
  }
}

bool add_single(Image& image, const meta::KeyValue& kv) {
  if (kv.key == image.keys.super()) {
    decoded(image, kv, meta::decode_super(kv.value), [&](meta::Super v) { image.super = v; });
  } else if (kv.key == meta::repair_key(image.keys)) {
    // check_super() reports an unfinished repair.
  } else if (kv.key == image.keys.family_counter()) {
    decoded(image, kv, meta::decode_family_counter(kv.value),
            [&](Family v) { image.family_counter = v; });
  } else if (kv.key == meta::stamp_key(image.keys)) {
    decoded(image, kv, meta::decode_stamps(kv.value), [](const meta::StampRecord&) {});
  } else if (kv.key.starts_with(image.keys.all("ballast")) ||
             image.keys.parse_node("forgotten", kv.key)) {
    // Bytes that mean nothing: see cluster/etcd_care.h.
  } else if (kv.key.starts_with(image.keys.all("host"))) {
    // Free text: see cluster/fencing/host_records.h.
  } else {
    return false;
  }
  return true;
}

void note_features(Image& image, const std::vector<meta::Extent>& extents) {
  if (!std::ranges::all_of(extents, &meta::Checksums::empty, &meta::Extent::sums))
    image.features_used |= meta::kFeatureChecksums;
  for (const meta::Extent& e : extents)
    if (e.sums.kind() == meta::SumKind::kXxh3) image.features_used |= meta::kFeatureXxh3;
  if (std::ranges::none_of(extents, &meta::Extent::borrowed)) return;
  image.has_borrowed_extents = true;
  image.features_used |= meta::kFeatureVolumes;
}

void add_extents(Image& image, Ino ino, meta::RecordStart start,
                 std::vector<meta::Extent> extents) {
  if (start.is_range) image.features_used |= meta::kFeatureExtentRanges;
  if (image.volume_records.is_loading(ino.family())) return;
  note_features(image, extents);
  image.external[ino][start] = std::move(extents);
}

void add_inode(Image& image, Ino ino, meta::Inode inode) {
  note_features(image, inode.extents);
  if (inode.volume != VolumeId{}) image.features_used |= meta::kFeatureVolumes;
  if (inode.flags != 0) image.features_used |= meta::kFeatureInodeFlags;
  for (const auto& [name, value] : inode.xattrs)
    if (name.starts_with("system.posix_acl_")) image.features_used |= meta::kFeatureAcl;
  image.inodes.add(ino, std::move(inode));
}

void add_entry(Image& image, Ino directory, const Entry& entry) {
  const auto [list, first] = image.entries.try_emplace(directory);
  if (first && list != image.entries.begin()) std::prev(list)->second.shrink_to_fit();
  list->second.push_back(entry);
  ++image.entry_count;
}

bool add_tree(Image& image, const meta::KeyValue& kv) {
  const meta::Keys& keys = image.keys;
  if (auto ino = keys.parse_inode(kv.key)) {
    decoded(image, kv, meta::decode_inode(kv.value),
            [&](meta::Inode v) { add_inode(image, *ino, std::move(v)); });
  } else if (auto d = keys.parse_dirent(kv.key)) {
    decoded(image, kv, meta::decode_dirent(kv.value), [&](meta::Dirent v) {
      add_entry(image, d->directory, {image.names.copy(d->name), v, kv.mod_revision});
    });
  } else if (auto x = keys.parse_extents(kv.key)) {
    decoded(image, kv, meta::decode_extents(kv.value), [&](std::vector<meta::Extent> v) {
      add_extents(image, x->ino, meta::record_start(kv.key), std::move(v));
    });
  } else if (auto orphan = keys.parse_orphan(kv.key)) {
    image.orphans.insert(*orphan);
    if (!kv.value.empty())
      image.findings.push_back({Code::kRecordCorrupt, kv.key, "an orphan key has no value"});
  } else {
    return false;
  }
  return true;
}

bool add_holder(Image& image, const meta::KeyValue& kv) {
  const meta::Keys& keys = image.keys;
  if (auto lock = keys.parse_lock(kv.key)) {
    decoded(image, kv, meta::decode_lock(kv.value), [&](meta::LockRecord v) {
      image.locks.push_back({std::move(*lock), std::move(v)});
    });
  } else if (auto want = keys.parse_want(kv.key)) {
    decoded(image, kv, meta::decode_lock(kv.value), [&](meta::LockRecord v) {
      image.wants.push_back({std::move(*want), std::move(v)});
    });
  } else if (auto hold = keys.parse_hold(kv.key)) {
    decoded(image, kv, meta::decode_hold(kv.value),
            [&](Epoch v) { image.holds.emplace_back(std::move(*hold), v); });
  } else if (meta::parse_receipt_key(keys, kv.key)) {
    decoded(image, kv, meta::decode_receipt(kv.value), [](const meta::Receipt&) {});
  } else if (auto plock = keys.parse_plock(kv.key)) {
    decoded(image, kv, meta::decode_advisory(kv.value), [&](meta::AdvisoryLocks v) {
      if (v.master) image.features_used |= meta::kFeaturePeerChannel;
      image.plocks[*plock] = std::move(v);
    });
  } else if (auto tenure = meta::parse_tenure_key(keys, kv.key)) {
    image.features_used |= meta::kFeaturePeerChannel;
    decoded(image, kv, meta::decode_tenure(kv.value),
            [&](const meta::Tenure&) { image.tenures.push_back(std::move(*tenure)); });
  } else {
    return false;
  }
  return true;
}

void add_map(Image& image, const meta::KeyValue& kv, meta::Keys::AmapKey key) {
  if (key.chunk != meta::kFullChunkList)
    return decoded(image, kv, meta::decode_amap(kv.value), [&](std::string bits) {
      if (meta::has_runs(kv.value)) image.features_used |= meta::kFeatureMapRuns;
      image.maps[key.arena].try_emplace(key.chunk, std::move(bits));
    });
  decoded(image, kv, meta::decode_full_chunks(kv.value), [&](const meta::FullChunks& list) {
    image.features_used |= meta::kFeatureFullChunks;
    image.full_chunks[key.arena] = list;
    for (std::uint32_t c = 0; c < list.size(); ++c)
      if (list[c]) image.maps[key.arena][c] = {};
  });
}

bool add_space(Image& image, const meta::KeyValue& kv) {
  const meta::Keys& keys = image.keys;
  if (auto arena = keys.parse_arena(kv.key)) {
    decoded(image, kv, meta::decode_arena(kv.value),
            [&](meta::Arena v) { image.arenas[*arena] = std::move(v); });
  } else if (auto map = keys.parse_amap(kv.key)) {
    add_map(image, kv, *map);
  } else if (auto freed = keys.parse_freed(kv.key)) {
    decoded(image, kv, meta::decode_freed(kv.value), [&](std::vector<meta::DeviceRange> v) {
      image.freed.push_back({std::move(*freed), std::move(v)});
    });
  } else if (auto asker = keys.parse_node("give", kv.key)) {
    decoded(image, kv, meta::decode_space_want(kv.value),
            [&](meta::SpaceWant v) { image.space_wants[*asker] = v; });
  } else if (auto node = keys.parse_node("gave", kv.key)) {
    decoded(image, kv, meta::decode_space_answer(kv.value),
            [&](meta::SpaceAnswer v) { image.space_answers[*node] = std::move(v); });
  } else {
    return false;
  }
  return true;
}

// Transactions compare the bytes of sequence numbers, so no other encoding works.
Result<StepNo> exact_sequence(const std::string& value) {
  const auto step = meta::decode_sequence(value);
  return step && step->v != 0 && meta::encode_sequence(*step) == value ? step : Reason::kCorrupt;
}

bool add_node(Image& image, const meta::KeyValue& kv) {
  const meta::Keys& keys = image.keys;
  if (auto epoch = keys.parse_node("epoch", kv.key)) {
    decoded(image, kv, meta::decode_exact_epoch(kv.value),
            [&](Epoch v) { image.epochs[*epoch] = v; });
  } else if (auto seq = keys.parse_node("seq", kv.key)) {
    decoded(image, kv, exact_sequence(kv.value), [&](StepNo v) { image.seqs[*seq] = v; });
  } else if (auto beat = keys.parse_node("beat", kv.key)) {
    image.beat_revisions[*beat] = kv.mod_revision;
    decoded(image, kv, meta::decode_beat(kv.value),
            [&](meta::Beat v) { image.beats[*beat] = std::move(v); });
  } else if (auto live = keys.parse_node("live", kv.key)) {
    decoded(image, kv, meta::decode_live(kv.value),
            [&](meta::Live v) { image.lives[*live] = std::move(v); });
  } else if (auto fence = keys.parse_node("fence", kv.key)) {
    image.fences.insert(std::move(*fence));
  } else {
    return false;
  }
  return true;
}

Result<Image> load_once(meta::Kv& kv, const meta::Keys& keys, Nanos page_timeout,
                        std::int64_t page_keys, const KeyObserver& on_key) {
  Image image(keys);
  ETCFS_TRY(const meta::RangeReply first,
            kv.range({.key = keys.family_counter()}, Revision{}, rt::now() + page_timeout));
  image.revision = first.revision;  // all pages read there
  const Family counter =
      first.kvs.empty() ? Family{} : meta::decode_family_counter(first.kvs[0].value).value_or({});
  meta::RangeReply page;
  const auto add_page = [&] {
    for (const meta::KeyValue& item : page.kvs) {
      image.add(item);
      if (on_key) on_key(image, item);
    }
  };
  for (auto& pages : meta::PagedRange::of_filesystem(keys, {.limit = page_keys}, counter))
    while (!pages.done()) {
      Result<meta::RangeReply> next = Reason::kUnknown;
      rt::Group reader(rt::Runtime::current());
      reader.spawn(
          [&] { next = kv.range(pages.request(), image.revision, rt::now() + page_timeout); });
      rt::yield();  // sends the request, so that etcd works while the previous page is decoded
      add_page();
      reader.wait();
      ETCFS_TRY(page, std::move(next));
      pages.advance(page);
    }
  add_page();
  return image;
}

}  // namespace

void Image::add(const meta::KeyValue& kv) {
  ++key_count;
  if (!add_tree(*this, kv) && !add_space(*this, kv) && !add_holder(*this, kv) &&
      !add_node(*this, kv) && !add_single(*this, kv) &&
      !add_owner_record(*this, kv.key, kv.value) && !add_volume_record(*this, kv.key, kv.value))
    findings.push_back({Code::kKeyUnknown, kv.key, "no key of this format looks like this"});
}

void Image::add_undecodable(const std::string& key, const std::string& value) {
  broken.insert(key);
  findings.push_back({Code::kRecordCorrupt, key,
                      "value of " + std::to_string(value.size()) + " bytes does not decode"});
}

bool Image::has_broken(const std::string& prefix) const {
  const auto key = broken.lower_bound(prefix);
  return key != broken.end() && key->starts_with(prefix);
}

const Entry* Image::find_entry(Ino directory, std::string_view name) const {
  const auto list = entries.find(directory);
  if (list == entries.end()) return nullptr;
  const auto entry = std::ranges::lower_bound(list->second, name, {}, &Entry::name);
  return entry != list->second.end() && entry->name == name ? &*entry : nullptr;
}

Result<Image> load_image(meta::Kv& kv, const meta::Keys& keys, Nanos page_timeout,
                         std::int64_t page_keys, const KeyObserver& on_key) {
  constexpr int kTries = 3;
  for (int tries = 1;; ++tries) {
    auto image = load_once(kv, keys, page_timeout, page_keys, on_key);
    if (image || image.error() != Reason::kCompacted || tries == kTries) return image;
  }
}

}  // namespace etcfs::check
