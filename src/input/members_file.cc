#include "input/members_file.h"

#include <algorithm>

#include "input/endpoint.h"
#include "input/small_file.h"

namespace etcfs::input {

std::vector<std::string> current_members(const std::vector<std::string>& configured,
                                         const std::string& path) {
  const auto listed = parse_endpoints(read_small_file(path).value_or(""));
  return listed && !listed->empty() ? *listed : configured;
}

std::vector<std::string> with_known_members(std::vector<std::string> configured,
                                            const std::string& path) {
  const auto authority = [](const std::string& text) {
    return parse_endpoint(text).value_or({}).authority();
  };
  for (std::string& member : current_members({}, path))
    if (std::ranges::find(configured, authority(member), authority) == configured.end())
      configured.push_back(std::move(member));
  return configured;
}

Result<void> write_members_file(const std::string& path,
                                const std::vector<std::string>& endpoints) {
  std::string text;
  for (const std::string& endpoint : endpoints) text += endpoint + '\n';
  return write_small_file(path, text, 0644);
}

}  // namespace etcfs::input
