# Workloads and scenarios for volumes, quotas, snapshots and clones.
add_library(etcfs_sim_volumes STATIC bed.cc bed_changes.cc bed_replication.cc file_history.cc file_ops.cc host.cc
            monitor.cc sim_mount.cc workload.cc)
target_link_libraries(etcfs_sim_volumes PUBLIC etcfs_sim_scenarios etcfs_replica)
etcfs_unity(etcfs_sim_volumes 20)

add_executable(volume_scenario_test changes_test.cc commands_test.cc faults_test.cc overwrite_test.cc replication_test.cc
               retention_test.cc snapshot_scope_test.cc volumes_test.cc)
target_link_libraries(volume_scenario_test PRIVATE etcfs_sim_volumes GTest::gtest_main)
etcfs_test_group(. changes commands faults overwrite replication retention snapshot_scope volumes)
etcfs_tests(volume_scenario_test 300)
target_sources(volume_scenario_test PRIVATE adoption_test.cc disks_test.cc owners_test.cc)
