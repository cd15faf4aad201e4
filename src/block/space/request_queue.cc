#include "block/space/request_queue.h"

#include <utility>

namespace etcfs::block {

void RequestQueue::record(const meta::KeyValue& stored, bool deleted) {
  if (const auto sender = session_.keys().parse_node("give", stored.key)) {
    requests_.erase(*sender);
    if (deleted) return;
    if (const auto want = meta::decode_space_want(stored.value))
      requests_[*sender] = {*sender, want->epoch, want->blocks, stored.create_revision,
                            stored.mod_revision};
  } else if (const auto node = session_.keys().parse_node("gave", stored.key)) {
    replies_.erase(*node);
    if (deleted) return;
    if (auto answer = meta::decode_space_answer(stored.value)) replies_[*node] = std::move(*answer);
  }
}

Result<void> RequestQueue::load() {
  const meta::RangeOp op{session_.keys().all("gave"), session_.keys().space_news_end()};
  while (true) {
    ETCFS_TRY(const meta::RangeReply all, session_.read(op));
    if (all.revision < last_event_at_) continue;  // the watch has overtaken this read
    loaded_at_ = all.revision;
    requests_.clear();
    replies_.clear();
    for (const meta::KeyValue& stored : all.kvs) record(stored, false);
    changed_.notify_all();
    return {};
  }
}

bool RequestQueue::apply(const meta::WatchEvent& event) {
  if (event.kv.mod_revision <= loaded_at_) return false;
  last_event_at_ = event.kv.mod_revision;
  record(event.kv, event.type == meta::WatchEvent::Type::kDelete);
  changed_.notify_all();
  return true;
}

const SpaceRequest* RequestQueue::head() const {
  const SpaceRequest* oldest = nullptr;
  for (const auto& [node, request] : requests_)
    if (session_.is_live(node, request.epoch) && (!oldest || request.queued_at < oldest->queued_at))
      oldest = &request;
  return oldest;
}

bool RequestQueue::contains(const SpaceRequest& request) const {
  const auto found = requests_.find(request.node);
  return found != requests_.end() && found->second.same_as(request);
}

bool RequestQueue::may_claim() const {
  const SpaceRequest* oldest = head();
  return !oldest || oldest->node == session_.node();
}

bool RequestQueue::reply_due(const NodeName& node, Epoch epoch, Revision request,
                             const Replies& replies) const {
  if (node == session_.node() || !session_.is_live(node, epoch)) return false;
  const auto found = replies.find(node);
  if (found == replies.end()) return true;
  const meta::SpaceAnswer& latest = found->second;
  return latest.epoch != epoch || latest.asker != session_.node() || latest.want < request;
}

Revision RequestQueue::own_revision() const {
  const auto found = requests_.find(session_.node());
  return found == requests_.end() ? Revision{} : found->second.revision;
}

Result<Revision> RequestQueue::submit(std::uint64_t amount) {
  constexpr Nanos kFencingCheckInterval = 20ms;
  meta::CommitStream& stream = session_.stream();
  // An erase and a put that commit together would keep the old position in the queue.
  ETCFS_CHECK(stream.wait_committed(withdrawal_));
  const Revision previous = own_revision();
  meta::Step step;
  step.put(session_.keys().space_want(session_.node()),
           meta::encode(meta::SpaceWant{session_.epoch(), amount}));
  ETCFS_CHECK(stream.wait_committed(stream.append(std::move(step))));
  while (own_revision() <= previous) {
    ETCFS_CHECK(session_.usable());
    wait_for_change(rt::now() + kFencingCheckInterval);
  }
  return own_revision();
}

void RequestQueue::withdraw() {
  meta::Step step;
  step.erase(session_.keys().space_want(session_.node()));
  withdrawal_ = session_.stream().append(std::move(step));
  wakeup_.signal();
}

void RequestQueue::commit_withdrawal() {
  if (session_.stream().last_committed() < withdrawal_) (void)session_.stream().sync();
}

void RequestQueue::reply(const SpaceRequest& request) {
  meta::Step step;
  step.put(session_.keys().space_answer(session_.node()),
           meta::encode(meta::SpaceAnswer{session_.epoch(), request.node, request.revision}));
  session_.stream().append(std::move(step));
  (void)session_.stream().sync();
}

void RequestQueue::erase_own_keys() {
  meta::Step step;
  step.erase(session_.keys().space_want(session_.node()));
  step.erase(session_.keys().space_answer(session_.node()));
  withdrawal_ = session_.stream().append(std::move(step));
}

}  // namespace etcfs::block
