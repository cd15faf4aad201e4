# Tests on real mounts (root, /dev/fuse, loop devices): those that work most of the time one after another, and
# beside them two series of those that mostly wait. The cost makes ctest begin with them. Each has a
# deadline of its own (in the script) that comes before ctest's, so that it can say what hangs and clean up.
if(TARGET etcfs AND TARGET etcfsctl)
  find_package(Python3 REQUIRED COMPONENTS Interpreter)
  add_executable(e2e_interval_timer interval_timer.c)
  target_compile_options(e2e_interval_timer PRIVATE -Wall -Wextra -Werror)
  add_executable(e2e_csi_store csi_store_test.cc)
  target_compile_options(e2e_csi_store PRIVATE -O0)
  target_link_libraries(e2e_csi_store PRIVATE etcfs_csi GTest::gtest_main)
  set(timeout 600)
  set(wait barriers chaos crash successor heirs etcd_troubles cut_off rejoin etcd_full fencing join_leave)
  set(idle commands input mount_helper dead_mount etcd_setup reattach stored testbed hosts mount_handover backup requests)
  list(APPEND idle scrub monitoring recovery operator volumes dump capacity extent_records)
  set(work sharing rights programs sharing_names advisory_locks posix_basic two_nodes history sharing_fire fallocate defrag
      space full_device fuse_layer fuzz device growth)
  list(APPEND work permissions inode_lifetime linux_features progress reload shared_directories)
  list(APPEND idle volume_changes)
  list(APPEND work fsck containment forwarding shared_files)
  list(APPEND idle snapshot_views csi_store shared_work peer_channel qualify)
  list(APPEND wait retention etcd_names)
  list(APPEND work checksums replication quotas)
  foreach(kind wait idle work)
    foreach(test ${${kind}})
      add_test(NAME e2e.${test}
               COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/test_${test}.py)
      set_tests_properties(e2e.${test} PROPERTIES LABELS e2e RESOURCE_LOCK e2e_${kind} COST 50 TIMEOUT ${timeout}
                           ENVIRONMENT "ETCFS_BIN=$<TARGET_FILE_DIR:etcfs>")
    endforeach()
  endforeach()
  # The script names Debian's Python, which has the gRPC module.
  add_test(NAME e2e.csi COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/test_csi.py)
  set_tests_properties(e2e.csi PROPERTIES LABELS e2e RESOURCE_LOCK e2e_idle COST 50 TIMEOUT ${timeout}
                       ENVIRONMENT "ETCFS_BIN=$<TARGET_FILE_DIR:etcfs>")
  # It calls sync(2), which would flush the mounts of other tests and wait for their stopped nodes.
  set_tests_properties(e2e.barriers PROPERTIES RUN_SERIAL TRUE)
  # Dead nodes are cut off here, so another process has their place when they come back.
  math(EXPR deadline "${timeout} - 40")  # the scale must not extend it
  add_test(NAME e2e.chaos_agent COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/test_chaos.py
           Chaos.test_stopped_while_writing)
  set_tests_properties(e2e.chaos_agent PROPERTIES LABELS e2e RESOURCE_LOCK e2e_wait COST 50 TIMEOUT ${timeout}
                       ENVIRONMENT "ETCFS_BIN=$<TARGET_FILE_DIR:etcfs>;ETCFS_CHAOS_MODE=agent;ETCFS_CHAOS_TTL=1;ETCFS_E2E_SCALE=5;ETCFS_E2E_DEADLINE=${deadline}")
endif()
