#include "fs/forward/loan_agent.h"

#include "fs/legacy.h"
#include "fs/store/family_contents.h"

namespace etcfs::fs::forward {
namespace {

// A request for a loan may wait for a recall, and a forwarded operation may wait for one too.
constexpr Nanos kBorrowTimeout = 500ms, kRecallTimeout = 250ms;

}  // namespace

// Only this node knows the marks of the changes that it has discarded.
std::optional<peer::PeerId> LoanAgent::lender_of(Family family) const {
  const std::shared_ptr<Route> route = d_.routes.find(family);
  if (!route || !d_.lease.serving() || d_.opens.discarded().has_file_of(family))
    return std::nullopt;
  if (!d_.lease.healthy()) return std::nullopt;  // a borrower's record blocks all files
  return route->server;
}

meta::LoanReply LoanAgent::send(const peer::PeerId& to, const meta::LoanRequest& request) {
  const bool borrows = request.kind == meta::LoanRequest::Kind::kBorrow;
  const Time began = rt::now();
  const peer::Reply sent = d_.channel.call(
      to, peer::Service::kLoans, meta::encode(request),
      rt::now() + with_commits(borrows ? kBorrowTimeout : kRecallTimeout, d_.stream.latency()));
  const bool replied = sent.delivery == peer::Delivery::kReplied;
  if (const std::shared_ptr<Route> route = d_.routes.find(request.family);
      route && route->server == to) {
    d_.routes.note_request(*route, began, d_.stream.latency());
    if (!replied) d_.routes.drop(*route);
  }
  return replied ? meta::decode_loan_reply(sent.payload).value_or({}) : meta::LoanReply{};
}

LoanAgent::Use LoanAgent::use_of(Ino file) const {
  const InodeRef inode = d_.cache.find_file(file);
  return {d_.opens.open_by_user(file), inode ? inode->last_used() : Time{}};
}

std::string LoanAgent::describe(Ino ino) const {
  const InodeRef file = d_.cache.find_file(ino);
  if (!file || file->rec().external_extents || file->has_unstored_times() ||
      d_.io.is_dirty(*file) || d_.opens.discarded().has_file_of(ino.family()))
    return {};
  const OpenInfo* open = d_.opens.info(ino);
  if ((open && (open->published || open->witnessed)) || d_.advisory.may_have_key(ino) ||
      d_.cache.find_family(ino.family())->peers.has_any(ino))
    return {};
  std::string state = meta::encode(file->rec());
  return state.size() <= meta::kMaxLoanStateBytes ? state : std::string();
}

cluster::GrantData LoanAgent::data_of(Family family, const meta::Loans& loans) const {
  std::vector<meta::KeyValue> inodes;
  for (const meta::Loan& loan : loans)
    inodes.push_back({.key = d_.keys.inode(Ino(family, loan.index)), .value = loan.state});
  return FamilyContents::grant_of(std::move(inodes));
}

std::uint64_t LoanAgent::references_version(Family family) const {
  const FamilyState* fam = d_.cache.find_family(family);
  return fam ? fam->peers.unlocked_opens() : 0;
}

void LoanAgent::journal(Kept& record, const cluster::JournaledLoan& loan) {
  record.put(d_.memory, MemoryFile::Table::kLocks, record_of(loan));
}

void LoanAgent::commit_journal() {
  if (d_.memory) d_.memory->commit();
}

}  // namespace etcfs::fs::forward
