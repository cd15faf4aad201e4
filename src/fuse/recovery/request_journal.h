// RequestJournal: the buffers for FUSE requests, in a shared-memory file that the supervisor keeps.
//
// The kernel copies each request straight into the file, so a crash at any instruction loses none.
// Replies are not recorded: the next process asks the kernel which of the requests still wait.
// One RequestJournal uses the file at a time.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <utility>
#include <vector>

struct fuse_in_header;

namespace etcfs::fuse {

// The request header and the arguments of a WRITE. The bytes after them are the payload.
inline constexpr std::size_t kWriteHead = 80;

class RequestJournal {
 public:
  // Room for one request. A copy refers to the same memory.
  class Slot {
   public:
    std::byte* data() const;
    const fuse_in_header& header() const;
    // Records that the payload is at this position of MemoryFile::buffers(), or else in the slot.
    // The caller sets it before it reads a request.
    void set_payload_position(std::optional<std::uint64_t> position) const;

   private:
    friend class RequestJournal;
    explicit Slot(std::byte* base) : base_(base) {}
    std::byte* base_;
  };
  using AwaitsReply = std::function<bool(std::uint64_t unique)>;

  // `file` is empty or was written by an earlier RequestJournal. The caller keeps it open.
  RequestJournal(int file, const AwaitsReply& awaits_reply);
  RequestJournal(int file, int fuse_fd);
  ~RequestJournal();  // leaves all requests in the file
  RequestJournal(const RequestJournal&) = delete;
  RequestJournal& operator=(const RequestJournal&) = delete;

  // Copies the payloads of unanswered requests into their slots. A new process calls it with the
  // buffers of the previous one, before it discards them. It can be interrupted and repeated.
  void recover_payloads(std::span<const std::byte> buffers);
  // The requests that were unanswered at construction, oldest first. The caller releases them.
  std::vector<Slot> take_unanswered() { return std::exchange(unanswered_, {}); }

  Slot acquire();
  void release(Slot slot);

 private:
  void map_next_chunk();

  const int file_;
  std::vector<std::byte*> chunks_;
  std::vector<Slot> unanswered_;
  std::vector<Slot> resident_, empty_;  // free slots, with and without memory
};

// Makes the kernel deliver again the requests that a process without a journal has read.
void requeue_unjournaled_requests(int fuse_fd);

}  // namespace etcfs::fuse
