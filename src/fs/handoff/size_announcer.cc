#include "fs/handoff/size_announcer.h"

#include <algorithm>
#include <utility>

#include "fs/file/attributes.h"
#include "fs/lifecycle/task_set.h"
#include "meta/schema/query_answer.h"

namespace etcfs::fs {
namespace {

// Writers wait for announcements for a sixteenth of the time, and for kBurst at once.
constexpr int kTimeShare = 16;
constexpr Nanos kBurst = 100ms;
constexpr Nanos kLateInterval = 10ms;  // of the announcements for which nobody has waited
constexpr Nanos kReplyTimeout = 250ms;
constexpr Nanos kMemory = 1s;  // of a file that no longer grows
constexpr std::string_view kHasReaders = "r";

std::string describe(const Attr& from) {
  meta::QueryAnswer message;
  meta::Inode& record = message.files[from.ino];
  record.mode = from.mode;
  record.uid = from.uid;
  record.gid = from.gid;
  record.nlink = from.nlink;
  record.size = from.size;
  record.atime = from.atime;
  record.mtime = from.mtime;
  record.ctime = from.ctime;
  return meta::encode(message);
}

}  // namespace

void SizeAnnouncer::start() {
  d_.channel.serve(peer::Service::kSizes,
                   [this](const peer::Request& request) { return receive(request); });
}

void SizeAnnouncer::stop() { d_.channel.serve(peer::Service::kSizes, {}); }

void SizeAnnouncer::note_growth(const InodeState& file) {
  const FamilyState* fam = d_.cache.find_family(file.ino.family());
  if (!fam || !fam->peers.is_open(file.ino) || !d_.channel.enabled()) return;
  File& state = files_[file.ino];
  if (state.locked_at == 0 || fam->files.has_moved(file.ino.index(), state.locked_at))
    state = {.locked_at = next_generation()};
  state.grown_at = rt::now();
  state.nodes.clear();
  fam->peers.for_each_open(file.ino, [&](const NodeName& node, Epoch epoch) {
    const peer::PeerId id{node, epoch};
    if (!state.no_readers.contains(id) && (!silent_.contains(node) || d_.channel.reachable(id)))
      state.nodes.push_back(id);
  });
  state.unsent.reset();
  if (!state.nodes.empty()) state.unsent = attributes_of(file.ino, file.rec(), file.size());
  if (!d_.lifecycle.stopping() && !std::exchange(running_, true))
    d_.lifecycle.spawn([this] { run(); });
}

// The first announcement is enough for a reader that goes on from the old end: its READ takes the
// lock and updates the size.
bool SizeAnnouncer::is_due(Ino file) const {
  const auto it = files_.find(file);
  return it != files_.end() && it->second.unsent &&
         (!it->second.announced || spent_until_ <= rt::now() + kTimeShare * kBurst);
}

void SizeAnnouncer::announce(Ino file) {
  if (!is_due(file)) return;
  const Time begin = rt::now();
  send(file);
  spent_until_ = std::min(std::max(spent_until_, begin) + kTimeShare * (rt::now() - begin),
                          rt::now() + 2 * kTimeShare * kBurst);
}

void SizeAnnouncer::send(Ino ino) {
  File& due = files_.at(ino);
  if (!due.unsent) return;
  const std::string message = describe(*due.unsent);
  due.unsent.reset();
  due.announced = true;
  TaskSet calls(d_.lifecycle);
  for (const peer::PeerId& id : due.nodes)
    calls.start([this, ino, id, message, locked_at = due.locked_at] {
      const peer::Reply reply =
          d_.channel.call(id, peer::Service::kSizes, message, rt::now() + kReplyTimeout);
      const bool replied = reply.delivery == peer::Delivery::kReplied;
      if (replied)
        silent_.erase(id.node);
      else
        silent_.insert(id.node);
      const auto it = files_.find(ino);
      if (replied && reply.payload != kHasReaders && it != files_.end() &&
          it->second.locked_at == locked_at)
        it->second.no_readers.insert(id);
    });
  calls.wait_for(kReplyTimeout);
}

void SizeAnnouncer::run() {
  while (!files_.empty() && d_.lifecycle.sleep_for(kLateInterval)) {
    TaskSet late(d_.lifecycle);
    for (const auto& [ino, file] : files_)
      if (file.unsent && (!is_due(ino) || file.grown_at + kLateInterval <= rt::now()))
        late.start([this, ino = ino] {
          if (files_.contains(ino)) send(ino);
        });
    late.wait_for(kReplyTimeout);
    std::erase_if(files_, [](const auto& f) { return f.second.grown_at + kMemory < rt::now(); });
  }
  running_ = false;
}

std::string SizeAnnouncer::receive(const peer::Request& request) {
  const Result<meta::QueryAnswer> message = meta::decode_query_answer(request.payload);
  const GatePass pass = d_.lifecycle.enter();
  if (!message || message->files.size() != 1 || !pass) return {};
  const auto& [ino, record] = *message->files.begin();
  if (ino.is_directory() || !d_.opens.has_readers(ino)) return {};
  if (d_.lease.serving()) d_.kernel.learn_growth(attributes_of(ino, record, record.size));
  return std::string(kHasReaders);
}

}  // namespace etcfs::fs
