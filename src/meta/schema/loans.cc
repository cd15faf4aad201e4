#include "meta/schema/loans.h"

#include "loans.pb.h"

namespace etcfs::meta {
namespace {

using LoanList = google::protobuf::RepeatedPtrField<pb::Loan>;

void encode_loans(const Loans& loans, LoanList& out) {
  for (const Loan& loan : loans) {
    pb::Loan& item = *out.Add();
    item.set_index(loan.index);
    item.set_mode(static_cast<std::uint32_t>(loan.mode));
    item.set_serial(loan.serial);
    item.set_state(loan.state);
  }
}

Result<Loans> decode_loans(const LoanList& in) {
  if (static_cast<std::size_t>(in.size()) > kMaxLoansPerMessage) return Reason::kCorrupt;
  Loans out;
  for (const pb::Loan& item : in) {
    const std::uint32_t previous = out.empty() ? 0 : out.back().index;
    if (item.index() <= previous || item.index() > kMaxIndex ||
        item.mode() > static_cast<std::uint32_t>(LockMode::kExclusive))
      return Reason::kCorrupt;
    out.push_back({item.index(), static_cast<LockMode>(item.mode()), item.serial(), item.state()});
  }
  return out;
}

}  // namespace

std::string encode(const LoanRequest& request) {
  pb::LoanRequest out;
  out.set_kind(static_cast<std::uint32_t>(request.kind));
  out.set_directory(Ino(request.family, 0).v);
  encode_loans(request.loans, *out.mutable_loans());
  return out.SerializeAsString();
}

Result<LoanRequest> decode_loan_request(std::string_view bytes) {
  pb::LoanRequest in;
  if (!in.ParseFromArray(bytes.data(), static_cast<int>(bytes.size())) || in.kind() == 0 ||
      in.kind() > static_cast<std::uint32_t>(LoanRequest::Kind::kReturn))
    return Reason::kCorrupt;
  ETCFS_TRY(Loans loans, decode_loans(in.loans()));
  return LoanRequest{static_cast<LoanRequest::Kind>(in.kind()), Ino{in.directory()}.family(),
                     std::move(loans)};
}

std::string encode(const LoanReply& reply) {
  pb::LoanReply out;
  out.set_verdict(static_cast<std::uint32_t>(reply.verdict));
  out.set_serial(reply.serial);
  encode_loans(reply.loans, *out.mutable_loans());
  return out.SerializeAsString();
}

Result<LoanReply> decode_loan_reply(std::string_view bytes) {
  pb::LoanReply in;
  if (!in.ParseFromArray(bytes.data(), static_cast<int>(bytes.size())) ||
      in.verdict() > static_cast<std::uint32_t>(LoanReply::Verdict::kRetry))
    return Reason::kCorrupt;
  ETCFS_TRY(Loans loans, decode_loans(in.loans()));
  return LoanReply{static_cast<LoanReply::Verdict>(in.verdict()), in.serial(), std::move(loans)};
}

}  // namespace etcfs::meta
