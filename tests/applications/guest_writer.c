// Runs in the guest of virtual_machines.py, and executes the commands of guest_disk.py on one disk.
//
//   guest_writer DISK ADDRESS PORT
//
// It repeats its last reply until the next command arrives, so a migration may drop datagrams.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/fs.h>
#include <poll.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <unistd.h>

enum { kRead, kWrite, kDiscard };
enum { kBlockBytes = 4096, kWords = kBlockBytes / 8, kMostBlocks = 256, kRepeatMs = 100 };

struct Command {
  uint32_t boot, number, operation, first, count, tag;
};

struct Reply {
  uint32_t boot, number, error, tags[kMostBlocks];
};

static _Alignas(kBlockBytes) uint64_t blocks[kMostBlocks][kWords];

// A block is one word repeated. Tag 0 is a block of zeros.
static uint64_t word_of(uint64_t tag, uint32_t block) { return tag ? tag << 32 | block : 0; }

static uint32_t tag_of(const uint64_t* words, uint32_t block) {
  const uint32_t tag = words[0] >> 32;
  for (int i = 0; i < kWords; i++)
    if (words[i] != word_of(tag, block)) return UINT32_MAX;
  return tag;
}

// Returns whether it succeeded. A change is then durable.
static int execute(int disk, struct Command command, uint32_t* tags) {
  const off_t offset = (off_t)command.first * kBlockBytes;
  const ssize_t bytes = (ssize_t)command.count * kBlockBytes;
  if (command.operation == kDiscard) {
    uint64_t range[] = {offset, bytes};
    return ioctl(disk, BLKDISCARD, range) == 0 && fdatasync(disk) == 0;
  }
  if (command.count > kMostBlocks) errx(1, "the command is too large");
  if (command.operation == kWrite) {
    for (uint32_t n = 0; n < command.count; n++)
      for (int i = 0; i < kWords; i++) blocks[n][i] = word_of(command.tag, command.first + n);
    return pwrite(disk, blocks, bytes, offset) == bytes && fdatasync(disk) == 0;
  }
  if (pread(disk, blocks, bytes, offset) != bytes) return 0;
  for (uint32_t n = 0; n < command.count; n++) tags[n] = tag_of(blocks[n], command.first + n);
  return 1;
}

int main(int argc, char** argv) {
  if (argc != 4) errx(2, "usage: guest_writer DISK ADDRESS PORT");
  const int disk = open(argv[1], O_RDWR | O_DIRECT);
  if (disk < 0) err(1, "%s", argv[1]);
  const struct sockaddr_in test = {.sin_family = AF_INET,
                                   .sin_port = htons(strtol(argv[3], NULL, 10)),
                                   .sin_addr = {inet_addr(argv[2])}};
  struct pollfd peer = {.fd = socket(AF_INET, SOCK_DGRAM, 0), .events = POLLIN};
  if (connect(peer.fd, (const struct sockaddr*)&test, sizeof test) != 0) err(1, "connect");

  struct Reply reply = {0};
  for (;;) {
    send(peer.fd, &reply, sizeof reply, 0);
    struct Command command;
    while (poll(&peer, 1, kRepeatMs) == 1) {
      if (recv(peer.fd, &command, sizeof command, 0) != sizeof command) continue;
      if (command.number != reply.number + 1) continue;
      reply = (struct Reply){.boot = command.boot, .number = command.number};
      errno = EIO;  // of a short transfer
      reply.error = execute(disk, command, reply.tags) ? 0 : errno;
      break;
    }
  }
}
