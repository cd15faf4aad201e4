#include "ctl/process/accounts.h"

#include <grp.h>
#include <pwd.h>

#include <cerrno>
#include <charconv>
#include <span>

#include "base/text.h"
#include "ctl/process/piped_child.h"

namespace etcfs::ctl {
namespace {

constexpr std::size_t kKeysPerGetent = 1000;

struct Account {
  std::string name;
  std::uint32_t id = 0;
};

Account account_of(const passwd& user) { return {user.pw_name, user.pw_uid}; }
Account account_of(const group& entry) { return {entry.gr_name, entry.gr_gid}; }

// Calls getpwnam_r or one of its relatives.
template <class Entry, class Key>
std::optional<Account> ask_glibc(int (*get)(Key, Entry*, char*, std::size_t, Entry**), Key key) {
  for (std::vector<char> buffer(16 * kKiB); buffer.size() <= 64 * kMiB;
       buffer.resize(2 * buffer.size())) {
    Entry entry{};
    Entry* found = nullptr;
    if (get(key, &entry, buffer.data(), buffer.size(), &found) == ERANGE) continue;
    if (found != nullptr) return account_of(*found);
    break;
  }
  return std::nullopt;
}

// A host without getent has no further accounts.
std::vector<Account> ask_getent(AccountKind kind, std::span<const std::string> keys) {
  std::vector<std::string> arguments{"getent", "--",
                                     kind == AccountKind::kUser ? "passwd" : "group"};
  arguments.insert(arguments.end(), keys.begin(), keys.end());
  PipedChild getent;
  if (!getent.start(std::move(arguments))) return {};
  const std::string output = getent.read_to_end();
  std::vector<Account> accounts;
  for (std::string_view rest = output; !rest.empty();) {
    std::string_view line = take_until(rest, '\n');
    Account account{.name = std::string(take_until(line, ':'))};
    take_until(line, ':');  // the password
    if (std::from_chars(line.data(), line.data() + line.size(), account.id).ec == std::errc())
      accounts.push_back(std::move(account));
  }
  return accounts;
}

std::optional<std::uint32_t> find_account_id(AccountKind kind, const std::string& name) {
  if (const auto account = kind == AccountKind::kUser ? ask_glibc(::getpwnam_r, name.c_str())
                                                      : ask_glibc(::getgrnam_r, name.c_str()))
    return account->id;
  // getent would take a name such as "+5" for an ID.
  if (name.find_first_not_of("0123456789+- \t\n\v\f\r") == std::string::npos) return std::nullopt;
  const std::vector<Account> accounts = ask_getent(kind, {&name, 1});
  return accounts.empty() ? std::nullopt : std::optional(accounts.front().id);
}

}  // namespace

std::optional<std::uint32_t> account_id(AccountKind kind, const std::string& name) {
  // A restore asks for the same names with every file.
  static thread_local std::map<std::pair<AccountKind, std::string>, std::optional<std::uint32_t>>
      known;
  const auto [entry, added] = known.try_emplace({kind, name});
  if (added) entry->second = find_account_id(kind, name);
  return entry->second;
}

std::map<std::uint32_t, std::string> account_names(AccountKind kind,
                                                   const std::vector<std::uint32_t>& ids) {
  std::map<std::uint32_t, std::string> names;
  std::vector<std::string> unknown;
  for (const std::uint32_t id : ids) {
    const auto account =
        kind == AccountKind::kUser ? ask_glibc(::getpwuid_r, id) : ask_glibc(::getgrgid_r, id);
    if (account)
      names.emplace(id, account->name);
    else
      unknown.push_back(std::to_string(id));
  }
  for (std::span<const std::string> rest = unknown; !rest.empty();) {
    const std::size_t count = std::min(rest.size(), kKeysPerGetent);
    for (const Account& account : ask_getent(kind, rest.first(count)))
      names.emplace(account.id, account.name);
    rest = rest.subspan(count);
  }
  return names;
}

}  // namespace etcfs::ctl
