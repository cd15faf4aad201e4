// A program that changes a directory of its own at random, and knows what it must contain.
#pragma once

#include <map>
#include <memory>
#include <set>
#include <string>

#include "sim/scenarios/cluster.h"

namespace etcfs::sim {

class PrivateTree {
 public:
  PrivateTree(Cluster& cluster, Mount& node, std::string top);

  void step();  // ends the scenario if a call fails
  void verify(Mount& reader);

 private:
  using Content = std::shared_ptr<std::string>;  // shared by hard links

  std::string new_path();
  void change_data(const std::string& path, std::string& content);
  void change_name(const std::string& path);
  void change_directory();

  Cluster& cluster_;
  Mount& node_;
  std::set<std::string> directories_;
  std::map<std::string, Content> files_;
  unsigned names_ = 0;
};

}  // namespace etcfs::sim
