#include "sim/history.h"

#include <fcntl.h>
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <map>
#include <set>
#include <unordered_map>

namespace etcfs::sim {

void History::mix(std::string_view bytes) {
  for (unsigned char c : bytes) hash_ = (hash_ ^ c) * 0x100000001b3ull;
  mix(bytes.size());
}
void History::mix(std::uint64_t n) {
  for (int i = 0; i < 8; i++) hash_ = (hash_ ^ (n >> 8 * i & 0xff)) * 0x100000001b3ull;
}

Record& History::call(Op op) {
  op.number = records_.size() + 1;
  Record& record = records_.emplace_back();
  record.op = std::move(op);
  events_.push_back({Event::Type::kCall, &record, record.op.node, {}});
  record.called = events_.size();
  const OpKind kind = record.op.kind;
  if (forwarding_ && (ModelFs::changes_names(record.op) || kind == OpKind::kWrite ||
                      (kind == OpKind::kSetattr && record.op.ino.is_directory())))
    under_way_.insert(&record);
  mix(to_string(record.op));
  if (observer_) observer_(record);
  return record;
}

void History::returned(Record& record, Outcome outcome, StepNo step) {
  ETCFS_ASSERT(!record.outcome);
  record.outcome = std::move(outcome);
  record.step = step;
  under_way_.erase(&record);
  events_.push_back({Event::Type::kReturn, &record, record.op.node, {}});
  record.returned = events_.size();
  mix(to_string(record.op, *record.outcome));
  if (observer_) observer_(record);
}

void History::crashed(std::vector<Crash> crashes) {
  for (const Crash& c : crashes) mix(0xdead0000 + c.node);
  for (Record* record : under_way_) {
    record->late = std::ranges::count(crashes, record->op.node, &Crash::node) > 0;
    if (record->late || record->first_execution) continue;
    Record& first = first_executions_.emplace_back(
        Record{.op = record->op, .called = record->called, .undone = true});
    first.op.node = crashes.front().node;
    record->first_execution = &first;
  }
  late_changes_ = std::erase_if(under_way_, [](const Record* record) { return record->late; }) > 0;
  events_.push_back({Event::Type::kCrash, nullptr, 0, std::move(crashes)});
}

void History::checkpoint() { events_.push_back({Event::Type::kCheckpoint, nullptr, 0, {}}); }

void History::left(unsigned node) {
  events_.push_back({Event::Type::kLeft, nullptr, node, {}});
  mix(0x1eff0000 + node);
}

namespace {

// Operations that changed the state since the last checkpoint, in the order in which they did;
// shared between states.
struct Done {
  const Record* record;  // null: a node left
  unsigned left = 0;
  std::shared_ptr<const Done> before;
};

struct State {
  ModelFs fs;
  ModelFs base;  // at the last checkpoint
  std::vector<const Record*>
      early;  // have taken effect, have not returned; sorted by address-free number
  std::shared_ptr<const Done> done;
  CopyOnWrite<std::map<Ino, std::uint64_t>>
      order;             // of what `done` says of an inode: a hash of the numbers
  std::size_t hash = 0;  // where the state stands in a list
  // The order of changes of an inode's attributes that were under way together: a crash that undoes
  // a later one shows which of them was the last.
  std::size_t races = 0;

  void did(const Record& record) {
    done = std::make_shared<Done>(Done{&record, 0, done});
    std::set<Ino> of{record.op.ino, record.op.ino2};
    if (record.outcome) of.insert(record.outcome->ino);
    for (Ino ino : of) {
      std::uint64_t& hash = order.change()[ino];
      hash = hash * 0x100000001b3ull ^ record.op.number;
    }
  }
};

bool sets_attributes(const Op& op) {
  return op.kind == OpKind::kSetattr || op.kind == OpKind::kSetxattr ||
         op.kind == OpKind::kRemovexattr;
}

void insert_sorted(std::vector<const Record*>& list, const Record* record) {
  auto less = [](const Record* a, const Record* b) { return a->op.number < b->op.number; };
  list.insert(std::upper_bound(list.begin(), list.end(), record, less), record);
}

bool contains(const std::vector<const Record*>& list, const Record* record) {
  return std::find(list.begin(), list.end(), record) != list.end();
}

// Cannot change anything in any state, given what it was answered: where it stands does not matter.
// (A rename between two names of one file changes nothing either, but might later.)
bool changes_nothing(const Record& r) {
  if (!r.outcome) return false;
  // That one is ended half-way by a device that is full or fails.
  if (r.outcome->error) return r.op.kind != OpKind::kFallocate;
  switch (r.op.kind) {
    case OpKind::kLookup:
    case OpKind::kGetattr:
    case OpKind::kReadlink:
    case OpKind::kRead:
    case OpKind::kLseek:
    case OpKind::kReaddir:
    case OpKind::kFsync:
    case OpKind::kFsyncdir:
    case OpKind::kStatfs:
    case OpKind::kSyncfs:
    case OpKind::kGetxattr:
    case OpKind::kListxattr:
      return true;
    default:
      return false;
  }
}

bool names_ino(const Record& r, Ino ino) {
  return r.op.ino == ino || r.op.ino2 == ino || (r.outcome && r.outcome->ino == ino);
}

}  // namespace

class Search {
 public:
  // Up to the event `exact_until`, states are one only if what touches the same inode was also done
  // in the same order, from the same state at the last checkpoint. A crash can tell them apart that
  // look the same; but there are many of them.
  Search(const History& history, std::uint64_t exact_until, std::size_t limit)
      : h_(history), exact_until_(exact_until), limit_(limit) {
    states_.push_back({});
  }
  History::Verdict run();
  std::uint64_t position() const { return position_; }  // of the last event that run() has reached

 private:
  struct States {  // none like another
    std::vector<State> list;
    std::unordered_multimap<std::size_t, std::size_t> by_hash;
  };
  bool same(const State& a, const State& b) const {
    if (a.hash != b.hash || a.early != b.early || !(a.fs == b.fs)) return false;
    if (!crash_ahead_) return true;
    return a.races == b.races && (!exact_ || (a.order == b.order && a.base == b.base));
  }
  std::size_t hash(const State& state) const {
    if (!crash_ahead_) return state.fs.hash();
    std::size_t h = state.fs.hash() ^ state.races;
    if (!exact_) return h;
    for (const auto& [ino, order] : *state.order) h += (ino.v ^ order) * 0xc2b2ae3d27d4eb4full;
    return h + state.base.hash() * 3;
  }
  bool add(States& states, State state) const;  // false: there was one like it
  // The state with `record` having taken effect; nullopt when that cannot be.
  std::optional<State> effect(const State& state, const Record& record, std::string* why) const;
  // Lets everything take effect that fits and changes nothing.
  void absorb(State& state) const;
  bool may_precede(const Record& pending, const Record* returning) const;
  void explore(State state, const Record* target, States& reached, States& seen) const;
  void on_return(const Record& record);
  void on_crash(const std::vector<History::Crash>& crashes, std::uint64_t position);
  void on_checkpoint();
  void on_left(unsigned node);
  bool known_durable(const Record& r, StepNo committed, std::uint64_t position) const;
  bool data_safe(const Record& r, std::uint64_t position) const;
  // What may be left of the crashed nodes' work in one state.
  struct Loss {
    std::set<unsigned> dead;
    std::set<const Record*> lost;    // operations on the tree
    std::set<const Record*> unsafe;  // data operations that may be there in part
  };
  std::optional<State> replay(const State& state, const Loss& loss) const;
  using Open = std::vector<const Record*>;  // operations that may be lost, by node in order of call
  void choose(const State& state, const Open& open, std::size_t at, Loss& loss,
              States& after) const;
  void fail(std::string text);
  void give_up();
  void look_ahead(std::uint64_t position);

  const History& h_;
  const std::uint64_t exact_until_;
  std::uint64_t position_ = 0;
  bool exact_ = false;
  const std::size_t limit_;   // of states per event
  bool crash_ahead_ = false;  // before the next checkpoint
  std::vector<State> states_;
  std::vector<const Record*> pending_;  // called, not returned, in order of call
  std::set<Ino> born_;
  std::set<Ino> half_done_;  // at the crash: files with a fallocate under way
  History::Verdict verdict_;
};

bool Search::add(States& states, State state) const {
  state.hash = hash(state);
  const auto [first, last] = states.by_hash.equal_range(state.hash);
  for (auto it = first; it != last; ++it)
    if (same(states.list[it->second], state)) return false;
  states.by_hash.emplace(state.hash, states.list.size());
  states.list.push_back(std::move(state));
  return true;
}

std::optional<State> Search::effect(const State& state, const Record& record,
                                    std::string* why) const {
  auto fs = state.fs.apply(record.op, record.outcome ? &*record.outcome : nullptr, why);
  if (!fs) return std::nullopt;
  State after{std::move(*fs), state.base, state.early, state.done, state.order, 0, state.races};
  insert_sorted(after.early, &record);
  const auto races = [&](const Record* p) {
    return p != &record && p->op.ino == record.op.ino && sets_attributes(p->op) &&
           !contains(state.early, p);
  };
  if (sets_attributes(record.op) && std::any_of(pending_.begin(), pending_.end(), races))
    after.races = after.races * 0x100000001b3ull ^ record.op.number;
  // One that did nothing to a file that is gone may do something where a crash brings it back.
  const bool may_later = record.op.kind == OpKind::kFallocate ||
                         (record.op.kind == OpKind::kSetattr && !ModelFs::changes_data(record.op) &&
                          record.outcome && !record.outcome->error);
  if (may_later || !(after.fs == state.fs)) after.did(record);
  return after;
}

void Search::absorb(State& state) const {
  for (const Record* p : pending_) {
    if (!changes_nothing(*p) || contains(state.early, p)) continue;
    auto after = effect(state, *p, nullptr);
    if (after && after->done == state.done) state = std::move(*after);
  }
}

// Operations on the tree take effect when they return.
bool Search::may_precede(const Record& pending, const Record* returning) const {
  return !returning || pending.op.node != returning->op.node ||
         !ModelFs::changes_tree(pending.op) || !pending.outcome || pending.forwarded;
}

// Reaches every state in which `target` has taken effect (null: every state) by letting pending
// operations take effect in any order.
void Search::explore(State state, const Record* target, States& reached, States& seen) const {
  if (seen.list.size() >= limit_) return;
  absorb(state);
  if (!add(seen, state)) return;
  if (!target || contains(state.early, target)) add(reached, state);
  if (target && contains(state.early, target)) return;
  for (const Record* p : pending_) {
    if (contains(state.early, p)) continue;
    if (p != target && !may_precede(*p, target)) continue;
    if (auto after = effect(state, *p, nullptr)) explore(std::move(*after), target, reached, seen);
  }
}

void Search::fail(std::string text) {
  verdict_.right = false;
  verdict_.text = std::move(text);
}

void Search::give_up() {
  verdict_.inconclusive = true;
  fail(fmt::format("the search reached its limit of {} states", limit_));
}

// Only a crash can tell apart two states that differ in nothing but how they were reached.
void Search::look_ahead(std::uint64_t position) {
  using Type = History::Event::Type;
  const auto next = std::find_if(
      h_.events_.begin() + static_cast<std::ptrdiff_t>(position), h_.events_.end(),
      [](const auto& e) { return e.type == Type::kCrash || e.type == Type::kCheckpoint; });
  crash_ahead_ = next != h_.events_.end() && next->type == Type::kCrash;
}

void Search::on_return(const Record& record) {
  States reached, seen;
  for (State& state : states_) explore(state, &record, reached, seen);
  std::erase(pending_, &record);
  if (seen.list.size() >= limit_) return give_up();
  if (reached.list.empty()) {
    std::string text = "no order explains " + to_string(record.op, *record.outcome);
    for (std::size_t i = 0; i < states_.size() && i < 3; i++) {
      std::string why;
      effect(states_[i], record, &why);
      text += "\n expected: " + why + "\n in the state\n" + states_[i].fs.dump();
    }
    return fail(std::move(text));
  }
  States unique;
  for (State& state : reached.list) {
    std::erase(state.early, &record);
    add(unique, std::move(state));
  }
  states_ = std::move(unique.list);
  const OpKind kind = record.op.kind;
  const bool birth = kind == OpKind::kMkdir || kind == OpKind::kMknod || kind == OpKind::kSymlink;
  if (birth && !record.outcome->error && !born_.insert(record.outcome->ino).second)
    fail("an inode number was given twice: " + to_string(record.op, *record.outcome));
}

// A later sync, called after the operation had returned and itself returned before `position`.
bool Search::known_durable(const Record& r, StepNo committed, std::uint64_t position) const {
  if (!r.returned) return false;
  if (r.step <= committed) return true;
  for (const Record& s : h_.records_) {
    if (s.op.node != r.op.node || s.called < r.returned || !s.returned || s.returned > position ||
        s.outcome->error)
      continue;
    if (s.op.kind == OpKind::kSyncfs) return true;
    if ((s.op.kind == OpKind::kFsync || s.op.kind == OpKind::kFsyncdir) && names_ino(r, s.op.ino))
      return true;
  }
  return false;
}

// The data that the operation wrote was synced, or another node has seen it, or the file's family.
bool Search::data_safe(const Record& r, std::uint64_t position) const {
  if (!r.returned) return false;
  for (const Record& s : h_.records_) {
    if (s.called < r.returned || !s.returned || s.returned > position || s.outcome->error) continue;
    const bool own = s.op.node == r.op.node;
    if (own && s.op.kind == OpKind::kSyncfs) return true;
    if (s.op.ino != r.op.ino) continue;
    if (own && s.op.kind == OpKind::kFsync) return true;
    const bool looks =
        s.op.kind == OpKind::kRead || s.op.kind == OpKind::kGetattr || s.op.kind == OpKind::kWrite;
    if (!own && looks && !s.op.cached) return true;
  }
  return false;
}

// The history of `state` since the checkpoint again, without what the dead nodes did to the tree
// that is lost. What they did to data and is unsafe may have reached the device in part.
std::optional<State> Search::replay(const State& state, const Loss& loss) const {
  std::vector<const Done*> order;
  for (const Done* d = state.done.get(); d; d = d->before.get()) order.push_back(d);
  std::reverse(order.begin(), order.end());
  State again{state.base, state.base, state.early, nullptr, {}, 0, state.races};
  std::map<Ino, std::vector<Bytes>> versions;
  std::map<Ino, std::uint64_t> written;  // when the last change of its data had returned
  // What an earlier crash has left open stays so.
  const auto add_versions = [&](Ino ino, const ModelInode& inode) {
    std::vector<Bytes>& list = versions[ino];
    list.push_back(inode.data);
    list.insert(list.end(), inode.versions.begin(), inode.versions.end());
  };
  std::set<Ino> touched =
      half_done_;  // and by what is lost: states that differed only in the order before it were one
  for (const Done* d : order) {
    const Record* r = d->record;
    if (!r) {
      again.fs.drop_node(d->left);
      again.done = std::make_shared<Done>(Done{nullptr, d->left, again.done});
      continue;
    }
    const bool dead = loss.dead.contains(r->op.node);
    const bool data = ModelFs::changes_data(r->op);
    if (r->undone || (loss.lost.contains(r) && !data)) {
      touched.insert({r->op.ino, r->op.ino2});
      continue;
    }
    const ModelInode* before = again.fs.find(r->op.ino);
    if (data && before && loss.unsafe.contains(r) && !versions.contains(r->op.ino))
      add_versions(r->op.ino, *before);
    Ino renamed;  // over another: its data goes out before
    if (dead && r->op.kind == OpKind::kRename && r->outcome && !r->outcome->error && before &&
        before->entries.contains(r->op.name)) {
      const ModelInode* to = again.fs.find(r->op.ino2);
      if (to && to->entries.contains(r->op.name2) && r->op.rename == fs::RenameMode::kReplace)
        renamed = before->entries.at(r->op.name);
    }
    auto fs = again.fs.apply(r->op, r->outcome ? &*r->outcome : nullptr, nullptr);
    // What it answered came in part from what is lost (the links of a file that it cut, say).
    if (!fs && dead && data) fs = again.fs.apply(r->op, nullptr, nullptr);
    if (!fs && dead) continue;  // what it worked on was lost
    if (!fs) return std::nullopt;
    again.fs = std::move(*fs);
    again.did(*r);
    const ModelInode* moved = again.fs.find(renamed);
    // What was being written while the rename was under way may have missed that.
    if (auto it = versions.find(renamed);
        it != versions.end() && moved && written[renamed] < r->called)
      it->second = moved->versions.empty() ? std::vector{moved->data} : moved->versions;
    const ModelInode* after = again.fs.find(r->op.ino);
    if (data)
      written[r->op.ino] = std::max(written[r->op.ino], r->returned ? r->returned : UINT64_MAX);
    if (versions.contains(r->op.ino) && after && data) add_versions(r->op.ino, *after);
  }
  for (auto& [ino, list] : versions)
    if (again.fs.find(ino)) again.fs.change(ino).set_versions(std::move(list));
  for (Ino ino : touched)
    if (again.fs.find(ino)) again.fs.change(ino).mtime.reset();
  for (unsigned node : loss.dead) again.fs.drop_node(node);
  return again;
}

// Every combination of what each dead node may have lost: with an operation all that it called
// later. Which of two that were under way together came first, the order in `state` does not say:
// states that differ only in that were taken for one.
void Search::choose(const State& state, const Open& open, std::size_t at, Loss& loss,
                    States& after) const {
  if (at == open.size()) {
    if (auto again = replay(state, loss)) add(after, std::move(*again));
    return;
  }
  const Record* r = open[at];
  const bool must = std::any_of(loss.lost.begin(), loss.lost.end(), [&](const Record* before) {
    return before->op.node == r->op.node && before->returned && before->returned < r->called;
  });
  if (!must) choose(state, open, at + 1, loss, after);
  loss.lost.insert(r);
  choose(state, open, at + 1, loss, after);
  loss.lost.erase(r);
}

void Search::on_crash(const std::vector<History::Crash>& crashes, std::uint64_t position) {
  std::map<unsigned, StepNo> committed;
  for (const History::Crash& c : crashes) committed[c.node] = c.committed;
  auto unreturned = [&](const Record* r) {
    return committed.contains(r->op.node) && !r->outcome && !r->late;
  };
  States reached, seen, after;
  for (State& state : states_) explore(state, nullptr, reached, seen);
  if (seen.list.size() >= limit_) return give_up();
  look_ahead(position);
  half_done_.clear();
  for (const Record* r : pending_)
    if (unreturned(r) && r->op.kind == OpKind::kFallocate) half_done_.insert(r->op.ino);
  std::erase_if(pending_, unreturned);
  for (State& state : reached.list) {
    std::erase_if(state.early, unreturned);
    std::map<unsigned, std::vector<const Record*>> own;
    Loss loss;
    for (const Done* d = state.done.get(); d; d = d->before.get()) {
      if (!d->record || d->record->undone || !committed.contains(d->record->op.node)) continue;
      if (ModelFs::changes_tree(d->record->op)) own[d->record->op.node].push_back(d->record);
      if (ModelFs::changes_data(d->record->op) && !data_safe(*d->record, position))
        loss.unsafe.insert(d->record);
    }
    Open open;
    for (auto& [node, steps] : committed) {
      loss.dead.insert(node);
      std::uint64_t safe = 0;  // all that had returned before this stands
      std::vector<const Record*> rest;
      for (const Record* r : own[node]) {
        if (known_durable(*r, steps, position))
          safe = std::max(safe, r->called);
        else
          rest.push_back(r);
      }
      std::erase_if(rest, [&](const Record* r) { return r->returned && r->returned < safe; });
      std::sort(rest.begin(), rest.end(),
                [](const Record* a, const Record* b) { return a->called < b->called; });
      open.insert(open.end(), rest.begin(), rest.end());
    }
    choose(state, open, 0, loss, after);
  }
  states_ = std::move(after.list);
  if (states_.empty()) fail("no suffix of what the dead nodes did can have been lost");
}

void Search::on_checkpoint() {
  const auto is_late = [](const Record* r) { return r->late; };
  std::erase_if(pending_, is_late);
  for (State& state : states_) {
    std::erase_if(state.early, is_late);
    state.fs.forget_renames();
    state.races = 0;
    state.base = state.fs;
    state.done = nullptr;
    state.order = {};
  }
}

void Search::on_left(unsigned node) {
  for (State& state : states_) {
    state.fs.drop_node(node);
    state.done = std::make_shared<Done>(Done{nullptr, node, state.done});
  }
}

History::Verdict Search::run() {
  std::uint64_t position = 0;
  look_ahead(position);
  for (const History::Event& e : h_.events_) {
    position_ = ++position;
    exact_ = position <= exact_until_;
    switch (e.type) {
      case History::Event::Type::kCall:
        pending_.push_back(e.record);
        if (e.record->first_execution) pending_.push_back(e.record->first_execution);
        // It changes the time with its first step, and the size with its last.
        if (const Op& op = e.record->op; op.kind == OpKind::kFallocate)
          for (State& state : states_)
            if (state.fs.find(op.ino)) state.fs.change(op.ino).mtime.reset();
        break;
      case History::Event::Type::kReturn:
        on_return(*e.record);
        break;
      case History::Event::Type::kCrash:
        on_crash(e.crashes, position);
        break;
      case History::Event::Type::kLeft:
        on_left(e.node);
        break;
      case History::Event::Type::kCheckpoint:
        on_checkpoint();
        look_ahead(position);
        break;
    }
    verdict_.most_states = std::max(verdict_.most_states, states_.size());
    if (!verdict_.right) {
      verdict_.text += "\n the operations before it:";
      std::size_t n = 0;
      for (std::uint64_t p = position > 120 ? position - 120 : 0; p < position; p++, n++) {
        const History::Event& b = h_.events_[p];
        if (b.type == History::Event::Type::kReturn)
          verdict_.text += fmt::format("\n [{}] ", b.record->step.v) +
                           to_string(b.record->op, *b.record->outcome);
        if (b.type == History::Event::Type::kCrash)
          for (const History::Crash& c : b.crashes)
            verdict_.text +=
                fmt::format("\n  crash of node{} (committed {})", c.node, c.committed.v);
      }
      verdict_.text += "\n operations under way:";
      for (const Record* p : pending_)
        verdict_.text += "\n  " + (p->outcome ? to_string(p->op, *p->outcome) + " (later)"
                                              : to_string(p->op) + " (never answered)");
      return verdict_;
    }
  }
  verdict_.last = states_.front().fs;
  return verdict_;
}

// The quick search takes states for one that only a crash can tell apart, and may so miss the order
// that explains a history. The exact search then repeats the part up to that event, and no more,
// because it needs many states.
History::Verdict History::check(std::size_t max_states, std::size_t first_limit) const {
  std::string first_look;
  std::uint64_t exact_until = 0;
  for (std::size_t limit = first_limit;;) {
    Search search(*this, exact_until, std::min(limit, max_states));
    Verdict verdict = search.run();
    if (verdict.right) return verdict;
    if (verdict.inconclusive && limit < max_states) {
      limit *= 10;
    } else if (!verdict.inconclusive && search.position() > exact_until) {
      exact_until = search.position();
      first_look = "\n and at the first look: " + verdict.text;
    } else {
      verdict.text += first_look;
      return verdict;
    }
  }
}

}  // namespace etcfs::sim
