# Scripted scenarios and fault-free workloads on complete nodes.
add_library(etcfs_sim_scenarios STATIC cluster.cc mount.cc contention.cc damage.cc fences.cc forwarding.cc
                                       lockers.cc preallocation.cc private_tree.cc sharing.cc sick_node.cc
                                       small_etcd.cc)
target_link_libraries(etcfs_sim_scenarios PUBLIC etcfs_simmodel etcfs_sim_host)
etcfs_unity(etcfs_sim_scenarios 20)
target_compile_options(etcfs_sim_scenarios PRIVATE -O0)  # the run time is spent in the nodes

file(GLOB tests CONFIGURE_DEPENDS *_test.cc)
add_executable(scenario_test ${tests})
target_link_libraries(scenario_test PRIVATE etcfs_sim_scenarios etcfs_ctl GTest::gtest_main)
etcfs_test_group(. create handoff inode_lifetime last_close latency link lookup preallocation progress protocol rename synchronous unlink)
etcfs_test_group(. access_time containment etcd_budget free_map health large_directory late_host long_deletion full_device shared_memory)
etcfs_test_group(. channel extent_records forward forward_cost forward_mapping loan lock_master rejoin released_locks reservation scrub shared_file tenant)
etcfs_test_group(. attribute_lease dependents forward_names kernel_calls reused_owner soft_mount)
etcfs_tests(scenario_test 300)
