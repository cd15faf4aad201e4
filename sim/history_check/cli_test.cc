#include "sim/history_check/cli.h"

#include <unistd.h>

#include <filesystem>
#include <fstream>
#include <sstream>

#include "sim/history_check/test_bed.h"

namespace etcfs::history_check {
namespace {

class Cli : public HistoryBed {
 protected:
  void SetUp() override {
    std::string pattern = ::testing::TempDir() + "history.XXXXXX";
    ASSERT_NE(nullptr, ::mkdtemp(pattern.data()));
    dir_ = pattern;
  }
  void TearDown() override { std::filesystem::remove_all(dir_); }
  int run_on(const std::string& text, std::vector<const char*> more = {}) {
    std::ofstream(dir_ + "/h") << text;
    const std::string file = dir_ + "/h";
    more.insert(more.begin(), {"etcfs_history_check", file.c_str()});
    out_ = {};
    return run(static_cast<int>(more.size()), more.data(), out_, out_);
  }
  std::string dir_;
  std::ostringstream out_;
};

constexpr const char* kWrite = R"("file":"f","block":0,"values":[5])";
constexpr const char* kRead = R"("file":"f","block":0,"count":1)";

TEST_F(Cli, RightIs0) {
  did(0, "write", kWrite);
  did(1, "read", kRead, R"("values":[5])");
  EXPECT_EQ(0, run_on(text_)) << out_.str();
  EXPECT_NE(std::string::npos, out_.str().find("right   block 0 of f: 2 operations")) << out_.str();
}
TEST_F(Cli, WrongIs1AndSaysWhy) {
  did(0, "write", kWrite);
  did(1, "read", kRead, R"("values":[])");
  EXPECT_EQ(1, run_on(text_, {"--quiet"}));
  const std::string text = out_.str();
  for (const char* part : {"WRONG   block 0 of f", "no order explains", "b.1 read",
                           "the block has the value 5", "a.0 write"})
    EXPECT_NE(std::string::npos, text.find(part)) << text;
}
TEST_F(Cli, BadInputIs2AndNamesTheLine) {
  const std::string good =
      R"({"event":"invoke","node":"a","process":1,"time":1,"op":"size","file":"f"})";
  for (const char* line :
       {"{", "[]", R"({"event":"ok","node":"a","process":1})",
        R"({"event":"ok","node":"b","process":1,"time":2})",
        R"({"event":"invoke","node":"b","process":1,"time":2})",
        R"({"event":"invoke","node":"b","process":1,"time":2,"op":"no such"})",
        R"({"event":"invoke","node":"b","process":1,"time":2,"op":"size","file":1})",
        R"({"event":"fail","node":"a","process":1,"time":2})",
        R"({"event":"maybe","node":"a","process":1,"time":2})",
        R"({"event":"ok","node":"a","process":1,"time":1.5,"blocks":1})",
        R"({"event":"ok","node":"a","process":1,"time":2,"blocks":1} x)",
        R"({"event":"invoke","node":"a","process":1,"time":2,"op":"size","file":"f"})"}) {
    EXPECT_EQ(2, run_on(good + "\n" + line + "\n")) << line;
    EXPECT_NE(std::string::npos, out_.str().find("/h:2: ")) << line << "\n" << out_.str();
  }
  EXPECT_EQ(2, run_on("", {"--no-such-option"}));
  EXPECT_EQ(2, run_on("", {"/no/such/file"}));
}
TEST_F(Cli, OutOfTimeIs3) {
  did(0, "write", kWrite);
  EXPECT_EQ(3, run_on(text_, {"--time-limit", "0.000000001"})) << out_.str();
}
TEST_F(Cli, TooManyStatesIs3AfterARetry) {
  for (int i = 0; i < 10; i++) did(0, "write", kWrite);
  EXPECT_EQ(3, run_on(text_, {"--max-states", "2"})) << out_.str();
  EXPECT_NE(std::string::npos, out_.str().find("inconclusive"));
  EXPECT_EQ(0, run_on(text_, {"--max-states", "200"})) << out_.str();  // the first pass allows 2
}
TEST_F(Cli, TheFilesOfAHistoryMayComeInAnyOrder) {
  did(0, "write", kWrite);
  const std::string first = std::exchange(text_, "");
  did(1, "read", kRead, R"("values":[5])");
  std::ofstream(dir_ + "/first") << first;
  const std::string file = dir_ + "/first";
  EXPECT_EQ(0, run_on(text_, {file.c_str()}));
  EXPECT_EQ(1, run_on(text_));
}
TEST(HistoryJson, EveryByteSurvivesARoundTrip) {
  std::string name;
  for (int byte = 0; byte < 256; ++byte) name += static_cast<char>(byte);
  EXPECT_EQ(*Json::parse(Members().add("n", name).line(), nullptr).value().find_string("n"), name);
  EXPECT_EQ(*Json::parse("{\"n\":\"\xff\\u00ff\"}", nullptr).value().find_string("n"), "\xff\xff");
  for (const char* bad : {R"({"n":"\u0100"})", R"({"n":1,"n":2})", R"({"n":9223372036854775808})",
                          R"({"n":[1,"a"]})", R"({"n":{}})"})
    EXPECT_FALSE(Json::parse(bad, nullptr)) << bad;
}
TEST_F(Cli, NamesMayHaveAnyByte) {
  did(0, "create", R"("name":"d/\u0001\"\\\u00ff")", R"("ino":1)");
  did(0, "list", R"("dir":"d")", R"("names":["\u0001\"\\\u00ff"],"inos":[1])");
  EXPECT_EQ(0, run_on(text_)) << out_.str();
}

}  // namespace
}  // namespace etcfs::history_check
