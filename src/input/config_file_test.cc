#include "input/config_file.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <fstream>

#include "input/small_file.h"
#include "input/values.h"

namespace etcfs::input {
namespace {

using Strings = std::vector<std::string>;

// "key=values;" for each setting and "!" for each warning, or the error.
std::string summary(const Result<ConfigFile>& file) {
  if (!file) return file.message();
  std::string out;
  for (const auto& [key, setting] : file->settings)
    out += key + '=' + join_list(setting.values) + ';';
  return out + std::string(file->warnings.size(), '!');
}
std::string parse(const std::string& text) { return summary(parse_config_file(text, "f")); }

TEST(ConfigFile, ReadsToml) {
  EXPECT_EQ(parse("etcd = [\r\n 'a:1', # one\r\n \"b:1\",\r\n]\r\nttl = 1_0\r\n"),
            "etcd=a:1,b:1;ttl=1_0;");
  EXPECT_EQ(parse(R"(log-file = "/a#1, \u00e4" # comment)"), "log-file=/a#1, ä;");
  EXPECT_EQ(parse("options = ['ää', 12]\nnode = 1.10\nfs = 2024-01-01"),
            "fs=2024-01-01;node=1.10;options=ää,12;");
  EXPECT_EQ(parse("[default]\nnodiscard = true\no = '[ro,sync]'"),
            "discard=false;options=ro,sync;");
}

TEST(ConfigFile, KeepsTheMeaningOfLegacyFiles) {
  EXPECT_EQ(parse("; note\nfs = t # x\nforeground\n"), "foreground=true;fs=t;!");
  EXPECT_EQ(parse("etcd = a:1 b:1\netcd = [c:1,\n'd:1']"), "etcd=a:1,b:1,c:1,d:1;!");
  EXPECT_EQ(parse("node = 'a'\nfs = 't'\nnode = 'b'"), "fs=t;node=a;!!");
  EXPECT_EQ(parse(R"(device = "/by-label/a\x20b")"), R"(device=/by-label/a\x20b;!)");
  EXPECT_EQ(parse("etcd = ['a:1', 'b:99999']"), "etcd=a:1;!");
}

TEST(ConfigFile, ErrorsNameTheLineAndTheCause) {
  EXPECT_EQ(parse("fs = 't'\netcd_quota = '8G'"),
            "f:2: unknown key 'etcd_quota' (did you mean 'etcd-quota'?)");
  EXPECT_EQ(parse("\n[etcfs]\nfs = 't'"),
            "f:2: unknown key 'etcfs': the file takes no tables, write every key at the top level");
  EXPECT_EQ(parse(R"(device = "/a\u0000b")"), "f:1: the value of 'device' has a NUL byte");
  EXPECT_TRUE(parse("\n\nfs: t").starts_with("f:3: not valid TOML: "));
}

TEST(ConfigFile, SurvivesDeepNesting) {
  std::string key;
  while (key.size() < 1'000'000) key += "a.";
  EXPECT_TRUE(parse(key + "a = 1").starts_with("f:1: too many values or dotted keys"));
  EXPECT_TRUE(parse("a = " + std::string(100'000, '[')).starts_with("f:1: not valid TOML"));
}

class SmallFile : public ::testing::Test {
 protected:
  void TearDown() override { ::unlink(path_.c_str()); }
  const std::string& path() const { return path_; }
  const std::string& with(const std::string& text) const {
    std::ofstream(path_) << text;
    return path_;
  }

 private:
  std::string path_ = ::testing::TempDir() + "etcfs\\text" + std::to_string(::getpid());
};

TEST_F(SmallFile, IsLimitedToOneMebibyte) {
  const std::string too_large = ": the file is too large (the limit is 1 MiB)";
  EXPECT_EQ(summary(read_config_file(with(std::string(kMiB, '#')))), "");
  EXPECT_EQ(read_config_file(with(std::string(kMiB + 1, '#'))).message(), path() + too_large);
  EXPECT_EQ(read_config_file("/dev/zero").message(), "/dev/zero" + too_large);
  EXPECT_EQ(read_passwords("/dev/zero").message(), "/dev/zero" + too_large);
  EXPECT_EQ(read_config_file("/").message(), "/: Is a directory");
}

TEST_F(SmallFile, MayComeFromWindows) {
  EXPECT_EQ(summary(read_config_file(with("\ufeffttl = 3\r\n"))), "ttl=3;");
  EXPECT_EQ(summary(read_config_file(with("# note\rttl = 3\r"))), "ttl=3;");
  EXPECT_EQ(*read_passwords(with("secret\nmore")), Strings{"secret"});
  EXPECT_EQ(*read_passwords(with("\ufeffsecret \r\n")),
            (Strings{"secret ", "\ufeffsecret \r", "secret"}));
  EXPECT_EQ(read_passwords(with("\r\n")).message(),
            path() + ": the first line is empty; it must hold the password");
  EXPECT_EQ(read_passwords(with("\xff\xfes")).message(),
            path() + ": the file is encoded as UTF-16 or UTF-32; save it as UTF-8");
}

TEST_F(SmallFile, AnExistingPathKeepsItsBackslash) {
  EXPECT_EQ(parse("ca = \"" + with("") + '"'), "ca=" + path() + ";!");
}

}  // namespace
}  // namespace etcfs::input
