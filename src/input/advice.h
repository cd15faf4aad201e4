// Parts of the advice that both programs print. `Login` is a struct with the connection options:
// endpoints, fs_name, ca_file, cert_file, key_file, user and password_file.
#pragma once

#include <algorithm>
#include <cctype>
#include <string>
#include <string_view>

#include "base/text.h"
#include "input/values.h"

namespace etcfs::input {

// Quotes `text` so that bash reads it as one word. The result has no control characters.
inline std::string shell_word(std::string_view text) {
  const auto plain = [](char c) {
    return std::isalnum(static_cast<unsigned char>(c)) != 0 ||
           std::string_view("%+,-./:=@_").find(c) != std::string_view::npos;
  };
  if (!text.empty() && std::ranges::all_of(text, plain)) return std::string(text);
  std::string quoted;
  for (const char c : text) {
    if (c == '\\' || c == '\'') quoted += '\\';
    quoted += c;
  }
  return "$'" + escape_controls(quoted) + "'";
}

// " NAME VALUE", or nothing if the value is empty.
inline std::string option_text(const std::string& name, std::string_view value) {
  return value.empty() ? "" : " " + name + " " + shell_word(value);
}

// The options that are set, each after a space. A placeholder replaces an inline password.
template <class Login>
std::string connection_options(const Login& login) {
  const std::size_t colon = login.user.find(':');
  const bool inline_password = colon != std::string::npos && login.password_file.empty();
  return option_text("--etcd", join_list(login.endpoints)) + option_text("--fs", login.fs_name) +
         option_text("--ca", login.ca_file) + option_text("--cert", login.cert_file) +
         option_text("--key", login.key_file) + option_text("--user", login.user.substr(0, colon)) +
         option_text("--password-file", inline_password ? "FILE" : login.password_file);
}

// Rights are granted per filesystem, so etcd also denies a mistyped name.
template <class Login>
std::string access_denied_text(const Login& login) {
  return "permission denied for /etcfs/" + login.fs_name + "/: check --fs and the role of " +
         (login.user.empty() ? "the certificate's user"
                             : "user " + in_quotes(login.user.substr(0, login.user.find(':'))));
}

}  // namespace etcfs::input
