// The messages that nodes exchange about loans of file locks (docs/architecture/loans.md). All
// numbers of enumerators are part of the format.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "base/result.h"
#include "meta/schema/records.h"

namespace etcfs::meta {

inline constexpr std::size_t kMaxLoansPerMessage = 64;
inline constexpr std::size_t kMaxLoanStateBytes = 2048;

struct Loan {
  std::uint32_t index = 0;  // of the file in its family
  // What the borrower asks for, gets or keeps.
  LockMode mode = LockMode::kNone;
  std::uint64_t serial = 0;  // of the reply that has made the loan
  // The file's committed record, from the node that gives the lock up. It also says that the file
  // has no open reference and no advisory lock list in etcd. If it is empty, the receiver reads
  // etcd.
  std::string state;
};
using Loans = std::vector<Loan>;  // ascending by index

struct LoanRequest {
  enum class Kind : std::uint8_t {
    kBorrow = 1,  // without loans, it only asks whether the receiver would lend
    kRecall = 2,
    kReturn = 3,
  };
  Kind kind = Kind::kBorrow;
  Family family;
  Loans loans;
};

struct LoanReply {
  enum class Verdict : std::uint8_t {
    kRefused = 0,
    kDone = 1,
    kRetry = 2,  // the receiver is about to acquire the family again
  };
  Verdict verdict = Verdict::kRefused;
  std::uint64_t serial = 0;  // the lender's latest
  Loans loans;
};

std::string encode(const LoanRequest& request);
std::string encode(const LoanReply& reply);
Result<LoanRequest> decode_loan_request(std::string_view bytes);
Result<LoanReply> decode_loan_reply(std::string_view bytes);

}  // namespace etcfs::meta
