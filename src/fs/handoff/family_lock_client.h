// FamilyLockClient: routes the lock service's callbacks to the classes that handle them.
#pragma once

#include <string>
#include <utility>
#include <vector>

#include "block/device.h"
#include "cluster/lock_client.h"
#include "fs/handoff/lock_revoker.h"
#include "fs/handoff/query_responder.h"
#include "fs/handoff/release_policy.h"
#include "fs/load/metadata_loader.h"

namespace etcfs::fs {

class FamilyLockClient : public cluster::LockClient {
 public:
  struct Deps {
    block::Device& device;
    MetadataLoader& loader;
    const ReleasePolicy& policy;
    LockRevoker& revoker;
    QueryResponder& queries;
  };
  explicit FamilyLockClient(const Deps& deps) : d_(deps) {}

  void on_granted(Family f, const LockModes& before, const LockModes& now,
                  cluster::GrantData data) override {
    d_.loader.on_granted(f, before, now, std::move(data));
  }
  LockModes choose_keep(Family f, const LockModes& held, const LockModes& most,
                        const LockModes& asked, bool spread) override {
    return d_.policy.choose_keep(f, held, most, asked, spread);
  }
  std::vector<meta::Mutation> prepare_release(Family f, const LockRelease& release) override {
    return d_.revoker.prepare_release(f, release);
  }
  cluster::GrantAnnotation annotate_grant(Family f, LockMode mode, std::size_t waiters) override {
    return d_.revoker.annotate_grant(f, mode, waiters);
  }
  cluster::Pace pace(Family f) const override { return d_.policy.pace(f); }
  cluster::Pace file_pace(Family f, const FileModes& files) const override {
    return d_.policy.file_pace(f, files);
  }
  std::string answer_query(Family f, const FileModes& files) override {
    return d_.queries.answer(f, files);
  }
  void on_released(Family f, const LockRelease& release) override {
    d_.revoker.on_released(f, release);
  }
  Result<void> settle_late_writes() override { return d_.device.flush(); }

 private:
  const Deps d_;
};

}  // namespace etcfs::fs
