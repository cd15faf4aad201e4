#include "input/small_file.h"

#include <algorithm>
#include <cstdio>
#include <memory>
#include <string_view>

#include "base/text.h"

namespace etcfs::input {
namespace {

// Reads up to the byte `last` (EOF: to the end), which is left out.
Result<std::string> read_until(const std::string& path, int last) {
  const std::unique_ptr<std::FILE, int (*)(std::FILE*)> file(std::fopen(path.c_str(), "re"),
                                                             &std::fclose);
  if (!file) return system_failure(path);
  std::string text;
  for (int c = std::getc(file.get()); c != EOF && c != last; c = std::getc(file.get())) {
    if (text.size() == kMaxSmallFileBytes)
      return invalid(path + ": the file is too large (the limit is 1 MiB)");
    text += static_cast<char>(c);
  }
  if (std::ferror(file.get()) != 0) return system_failure(path);
  if (text.starts_with("\xff\xfe") || text.starts_with("\xfe\xff"))
    return invalid(path + ": the file is encoded as UTF-16 or UTF-32; save it as UTF-8");
  return text;
}

std::string_view without_bom(std::string_view text) {
  constexpr std::string_view kBom = "\xef\xbb\xbf";
  return text.starts_with(kBom) ? text.substr(kBom.size()) : text;
}

}  // namespace

Result<std::string> read_small_file(const std::string& path) {
  ETCFS_TRY(const std::string text, read_until(path, EOF));
  return std::string(without_bom(text));
}

Result<std::vector<std::string>> read_passwords(const std::string& path) {
  ETCFS_TRY(const auto line, read_until(path, '\n'));
  std::string_view clean = without_bom(line);
  while (clean.ends_with('\r')) clean.remove_suffix(1);
  if (clean.empty()) return invalid(path + ": the first line is empty; it must hold the password");
  std::vector<std::string> passwords;
  for (const std::string_view form : {clean, std::string_view(line), trimmed(clean)})
    if (!form.empty() && std::find(passwords.begin(), passwords.end(), form) == passwords.end())
      passwords.emplace_back(form);
  return passwords;
}

}  // namespace etcfs::input
