#include "meta/schema/query_answer.h"

#include "queries.pb.h"

namespace etcfs::meta {

std::string encode(const QueryAnswer& answer) {
  pb::QueryAnswer message;
  for (const auto& [ino, inode] : answer.files) {
    pb::QueryAnswer::File& file = *message.add_files();
    file.set_ino(ino.v);
    file.set_inode(encode(inode));
  }
  return message.SerializeAsString();
}

Result<QueryAnswer> decode_query_answer(std::string_view bytes) {
  pb::QueryAnswer message;
  if (!message.ParseFromString(std::string(bytes))) return Reason::kCorrupt;
  QueryAnswer answer;
  for (const pb::QueryAnswer::File& file : message.files()) {
    ETCFS_TRY(answer.files[Ino{file.ino()}], decode_inode(file.inode()));
  }
  return answer;
}

}  // namespace etcfs::meta
