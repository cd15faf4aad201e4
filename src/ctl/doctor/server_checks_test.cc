#include "ctl/doctor/server_checks.h"

#include <gtest/gtest.h>

namespace etcfs::ctl::doctor {
namespace {

using Levels = std::map<std::string, Level>;
using enum Level;

ServedMount sound_mount() {
  return {.mountpoint = "/mnt/my data",
          .source = "e1/data",
          .has_uuid = true,
          .rejoins = false,
          .syncs_names = true};
}

Levels levels_of(const ServerSettings& servers, const ServedMount& mount = sound_mount()) {
  Checks checks;
  check_servers(servers, mount, checks);
  Levels levels;
  for (const Check& check : checks) levels[check.name] = check.level;
  return levels;
}

TEST(ServerChecks, ExportsOfOtherFilesystemsAreIgnored) {
  EXPECT_EQ(levels_of({.kernel_exports = "/mnt/my\\040data2\t*(rw)\n",
                       .ganesha = "# Path = \"/mnt/my data\";\nEXPORT { Path = /srv; }\n",
                       .samba = "[global]\n\tclustering = Yes\n[s]\n\tpath = /mnt/my\n",
                       .leases = true}),
            Levels{});
}

TEST(ServerChecks, UpdatedbMustSkipTheTypeOrThePath) {
  const auto level = [](const char* settings) {
    return levels_of({.updatedb = settings}, {.mountpoint = "/mnt/d", .type = "fuseblk.etcfs"})
        .at("updatedb");
  };
  EXPECT_EQ(level("PRUNEFS=\"NFS fuse.etcfs\"\n# PRUNEPATHS=\"/mnt\"\n"), kWarning);
  EXPECT_EQ(level("PRUNEPATHS=\"/mn /mnt/d/sub\"\n"), kWarning);
  EXPECT_EQ(level("PRUNEFS = \"NFS FUSEBLK.etcfs\"\n"), kOk);
  EXPECT_EQ(level("PRUNEPATHS=\"/tmp /mnt\"\n"), kOk);
}

TEST(ServerChecks, TheKernelServerNeedsAUuidOrAnFsidAndNoLeases) {
  ServerSettings servers{.kernel_exports = "/mnt/my\\040data/x\t*(rw,sync)\n"};
  EXPECT_EQ(levels_of(servers), (Levels{{"nfs-handles", kOk},
                                        {"nfs-delegations", kOk},
                                        {"server-fencing", kOk},
                                        {"server-dirsync", kOk}}));
  const ServedMount plain{.mountpoint = "/mnt/my data"};
  servers.leases = true;
  EXPECT_EQ(levels_of(servers, plain), (Levels{{"nfs-handles", kWarning},
                                               {"nfs-delegations", kError},
                                               {"server-fencing", kWarning},
                                               {"server-dirsync", kWarning}}));
  servers.kernel_exports = "/mnt/my\\040data\t*(rw,fsid=7)\n";
  EXPECT_EQ(levels_of(servers, plain).at("nfs-handles"), kOk);
}

TEST(ServerChecks, GaneshaMustNotCacheOrDelegate) {
  const auto caches = [](const std::string& settings) {
    return levels_of({.ganesha = "MDCACHE { Dir_Chunk = 0; } EXPORT{PATH=\"/mnt/my data\";" +
                                 settings + "}"})
        .at("ganesha-caches");
  };
  EXPECT_EQ(caches("Attr_Expiration_Time = 0;"), kOk);
  EXPECT_EQ(caches("# Attr_Expiration_Time = 0;\n"), kError);
  EXPECT_EQ(caches("Attr_Expiration_Time = 60;"), kError);
  EXPECT_EQ(caches("} EXPORT { Path = /srv; Attr_Expiration_Time = 0;"), kError);
  EXPECT_EQ(caches("FSAL { Name = VFS; } } EXPORT_DEFAULTS { Attr_Expiration_Time = 0;"), kOk);
  EXPECT_EQ(caches("Attr_Expiration_Time = 0; } NFSv4 { Delegations = True;"), kError);
}

TEST(ServerChecks, GaneshaCachesDirectoriesByDefault) {
  EXPECT_EQ(levels_of({.ganesha = "EXPORT { Path = \"/mnt/my data\"; Attr_Expiration_Time = 0; }"})
                .at("ganesha-caches"),
            kError);
}

TEST(ServerChecks, AShareMayContainTheMountOrLinkToIt) {
  const auto share = [](const std::string& path) {
    return ServerSettings{.samba = "[global]\nclustering = Yes\n[s]\npath = " + path};
  };
  EXPECT_EQ(levels_of(share("/mnt")).at("samba-file-ids"), kError);
  EXPECT_EQ(levels_of(share("/proc/self/root/usr/x"), {.mountpoint = "/usr"}).at("samba-file-ids"),
            kError);
  EXPECT_EQ(levels_of({.samba = std::nullopt}), (Levels{{"samba", kSkipped}}));
}

TEST(ServerChecks, ASharesOwnModulesReplaceTheGlobalOnes) {
  const auto file_ids = [](const std::string& share) {
    const std::string global = "[global]\n\tclustering = Yes\n\tvfs objects = fileid\n\n";
    return levels_of({.samba = global + "[s]\n\tpath = /mnt/my data/s\n" + share})
        .at("samba-file-ids");
  };
  EXPECT_EQ(file_ids(""), kOk);
  EXPECT_EQ(file_ids("\tvfs objects = shadow_copy2 fileid\n"), kOk);
  EXPECT_EQ(file_ids("\tvfs objects = shadow_copy2\n"), kError);
  EXPECT_EQ(file_ids("\tfileid:algorithm = hostname\n"), kError);
}

TEST(ServerChecks, OnlyClusteredSambaNeedsOneSourceOnAllNodes) {
  ServedMount mount = sound_mount();
  mount.sources = {{"a", "e1/data"}, {"b", "e2,e1/data"}};
  const std::string share = "[s]\n\tpath = /mnt/my data\n";
  EXPECT_EQ(levels_of({.samba = "[global]\n" + share}, mount), Levels{});
  EXPECT_EQ(levels_of({.samba = "[global]\nclustering = Yes\n" + share}, mount).at("samba-source"),
            kError);
}

}  // namespace
}  // namespace etcfs::ctl::doctor
