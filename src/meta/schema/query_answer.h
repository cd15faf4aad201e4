// QueryAnswer: the inodes that the holder of some files reports to a node that only inspects them.
#pragma once

#include <map>
#include <string>
#include <string_view>

#include "meta/schema/records.h"

namespace etcfs::meta {

struct QueryAnswer {
  std::map<Ino, Inode> files;
};

std::string encode(const QueryAnswer& answer);  // empty if it has no file
Result<QueryAnswer> decode_query_answer(std::string_view bytes);

}  // namespace etcfs::meta
