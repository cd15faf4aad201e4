#include "fs/forward/endpoint.h"

#include <algorithm>

namespace etcfs::fs::forward {

void Endpoint::start() {
  d_.channel.serve(peer::Service::kForwarding, [this](const peer::Request& from) {
    const Result<Request> request = meta::decode_forward_request(from.payload);
    return meta::encode(request ? handle(from, *request) : Reply{.verdict = Verdict::kRefused});
  });
  d_.channel.serve(peer::Service::kLoans, [this](const peer::Request& from) {
    const Result<meta::LoanRequest> request = meta::decode_loan_request(from.payload);
    return meta::encode(request ? handle(from.sender, *request) : meta::LoanReply{});
  });
}

void Endpoint::close() { d_.services.stop(); }

void Endpoint::stop() {
  d_.forwarder.stop();
  d_.registrations.stop();
  d_.channel.serve(peer::Service::kForwarding, {});
  d_.channel.serve(peer::Service::kLoans, {});
}

Reply Endpoint::handle(const peer::Request& from, const Request& request) {
  const Family family = request.ino.family();
  if (request.kind == Kind::kAsk) return d_.negotiator.on_ask(from.sender, family);
  if (request.kind == Kind::kOffer) return d_.negotiator.on_offer(from.sender, family);
  if (request.kind == Kind::kJoin) return d_.negotiator.on_join(request);
  if (request.kind == Kind::kEnd) {
    d_.negotiator.on_end(from.sender, request);
    return {};
  }
  if (request.kind != Kind::kUses) return Executor::execute(d_.executors, from, request);
  const auto is_file = [family](Ino ino) { return ino.family() == family && !ino.is_directory(); };
  if (!std::ranges::all_of(request.files, is_file)) return {.verdict = Verdict::kRefused};
  std::optional<std::vector<Ino>> used = d_.registrations.find_used(family, request.files);
  return used ? Reply{.files = std::move(*used)} : Reply{.verdict = Verdict::kRefused};
}

// The borrower may change a file at once, so the other nodes' attribute leases must have ended.
meta::LoanReply Endpoint::handle(const peer::PeerId& from, const meta::LoanRequest& request) {
  const meta::LoanReply reply = d_.locks.on_loan_request(from, request);
  if (request.kind != meta::LoanRequest::Kind::kBorrow) return reply;
  for (const meta::Loan& loan : reply.loans) {
    const Ino file(request.family, loan.index);
    d_.services.note_access(from.node, file, loan.mode == LockMode::kExclusive);
    const Time leased = d_.cache.leases().end_for_others(file, from.node);
    if (loan.mode == LockMode::kExclusive && rt::now() < leased) rt::sleep_until(leased);
  }
  return reply;
}

// The answer would show a forwarded write through etcd, before the attribute leases have ended.
std::string Endpoint::answer_query(Family f, const FileModes& files) {
  if (d_.services.serves(f) || rt::now() < d_.cache.leases().end_in(f)) return {};
  return FamilyLockClient::answer_query(f, files);
}

void Endpoint::on_granted(Family f, const LockModes& before, const LockModes& now,
                          cluster::GrantData data) {
  const bool single_files = data.single_files;
  d_.leased.note_grant();
  if (single_files) d_.locks.sharing().note_shared(f).end_switch(rt::now());
  d_.routes.note_grant(f,
                       single_files ? missing(before, now).files : FileModes(LockMode::kExclusive));
  FamilyLockClient::on_granted(f, before, now, std::move(data));
  if (!single_files) d_.orphans.follow_senders(f);
}

LockModes Endpoint::choose_keep(Family f, const LockModes& held, const LockModes& most,
                                const LockModes& asked, bool spread) {
  // The node that has offered to serve will request the rest.
  if (d_.routes.find(f)) return {};
  return FamilyLockClient::choose_keep(f, held, most, asked, spread);
}

std::vector<meta::Mutation> Endpoint::prepare_release(Family f, const LockRelease& release) {
  if (!release.single_files) {
    d_.services.note_release_begun(f);
    if (const Time leased = d_.cache.leases().end_in(f); rt::now() < leased)
      rt::sleep_until(leased);
  }
  return FamilyLockClient::prepare_release(f, release);
}

void Endpoint::on_released(Family f, const LockRelease& release) {
  FamilyLockClient::on_released(f, release);
  if (!release.single_files) d_.services.note_released(f);
}

}  // namespace etcfs::fs::forward
