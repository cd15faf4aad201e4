// The client on a local filesystem, whose operations are in order: its history is well-formed and
// right.
#include "sim/history_check/client.h"

#include <fcntl.h>
#include <sys/wait.h>
#include <unistd.h>

#include <filesystem>
#include <fstream>
#include <iterator>
#include <random>

#include "sim/history_check/test_bed.h"

namespace etcfs::history_check {
namespace {

class ClientTest : public HistoryBed {
 protected:
  void SetUp() override {
    std::string pattern = ::testing::TempDir() + "history.XXXXXX";
    ASSERT_NE(nullptr, ::mkdtemp(pattern.data()));
    dir_ = pattern;
    ASSERT_TRUE(std::filesystem::create_directory(dir_ + "/work"));
    out_ = ::open((dir_ + "/out").c_str(), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
    ASSERT_GE(out_, 0);
  }
  void TearDown() override {
    ::close(out_);
    std::filesystem::remove_all(dir_);
  }
  void record(std::size_t processes, std::size_t operations) {
    const std::uint64_t seed = std::random_device()();
    std::printf("seed %llu\n", static_cast<unsigned long long>(seed));
    std::vector<pid_t> children;
    for (std::size_t i = 0; i < processes; i++) {
      const pid_t child = ::fork();
      ASSERT_GE(child, 0);
      if (child == 0) {
        ClientOptions options;
        options.dir = dir_ + "/work";
        options.node = "local";
        options.process = static_cast<std::int64_t>(i);
        options.seed = seed + i;
        options.classes = {"names", "bytes", "sizes", "append", "lock"};
        options.even_records = true;
        options.out = out_;
        Client client(options);
        if (!client.prepare()) ::_exit(1);
        while (client.recorder().calls() < operations) client.step();
        client.finish();
        ::_exit(0);
      }
      children.push_back(child);
    }
    for (const pid_t child : children) {
      int status = -1;
      ASSERT_EQ(child, ::waitpid(child, &status, 0));
      EXPECT_EQ(0, status);
    }
    std::ifstream in(dir_ + "/out");
    text_.assign(std::istreambuf_iterator<char>(in), {});
  }
  std::string dir_;
  int out_ = -1;
};

TEST_F(ClientTest, OneProcessIsRight) {
  record(1, 2000);
  right();
}

// The names of a local filesystem are in order whatever overlaps; so are words of eight bytes.
TEST_F(ClientTest, ManyProcessesAreRight) {
  record(4, 3000);  // the search grows exponentially with the calls in progress
  right();
  EXPECT_GT(judged().partitions.size(), 40u);
}

TEST_F(ClientTest, ItsHistoryIsNotBlind) {
  record(1, 3000);
  const std::string right_text = text_;
  for (const char* result : {"\"values\":[", "\"records\":[", "\"directory\":0"}) {
    std::size_t line = right_text.size() / 2, at = std::string::npos;
    while (at == std::string::npos) {  // the first answer that has it
      line = right_text.find("\n{\"event\":\"ok\"", line) + 1;
      ASSERT_NE(0u, line);
      at = right_text.substr(0, right_text.find('\n', line)).find(result, line);
    }
    text_ = right_text;
    // JSON numbers have no leading zeros.
    text_.insert(at + std::string(result).find_last_not_of('0') + 1, "1234");
    EXPECT_EQ(Verdict::kWrong, judged().verdict()) << text_.substr(line, 200);
  }
}

}  // namespace
}  // namespace etcfs::history_check
