// Messages with descriptors on Unix sockets that keep message boundaries. Nothing here blocks.
#pragma once

#include <cstddef>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "block/uring_files.h"

namespace etcfs::os {

inline constexpr std::size_t kMaxDescriptorsPerMessage = 253;  // SCM_MAX_FD

struct DescriptorMessage {
  std::string text;  // empty: the peer has closed the socket
  std::vector<block::Fd> files;
};

bool send_descriptors(int socket, std::string_view text, std::span<const int> files);
std::optional<DescriptorMessage> receive_descriptors(int socket, std::size_t max_text_bytes);

// A socket that receives what it sends, or -1. The files in its messages stay open for as long as
// any process has the socket.
int open_descriptor_store();
bool has_message(int socket);

}  // namespace etcfs::os
