# The Kv seam: one suite for the simulated and the real etcd, and what is particular to each. Tests that
# need the real one skip where there is no etcd program. Other tests may use etcfs_testetcd as well.
add_library(etcfs_testetcd STATIC etcd_server.cc tcp_proxy.cc)
target_link_libraries(etcfs_testetcd PUBLIC etcfs_options Threads::Threads)

add_library(etcfs_kvbed STATIC kv_bed.cc)
target_link_libraries(etcfs_kvbed PUBLIC etcfs_simfakes etcfs_testetcd GTest::gtest)
target_compile_options(etcfs_kvbed PRIVATE -O0)

add_executable(kv_contract kv_contract.cc kv_random.cc sim_kv_test.cc)
target_link_libraries(kv_contract PRIVATE etcfs_kvbed GTest::gtest_main)
etcfs_tests(kv_contract 300)

add_executable(etcd_kv_test etcd_kv_test.cc etcd_kv_cluster_test.cc etcd_faults_test.cc etcd_reconnect_test.cc
               channel_keeper_test.cc)
target_link_libraries(etcd_kv_test PRIVATE etcfs_kvbed etcfs_cluster GTest::gtest_main)
etcfs_test_group(. etcd_kv etcd_kv_cluster etcd_faults etcd_reconnect channel_keeper)
etcfs_tests(etcd_kv_test 240)

# The Device seam: the simulated device, a file and a loop device (needs root, else skipped).
add_executable(device_contract device_contract.cc device_bed.cc device_threads_test.cc sim_device_test.cc)
target_link_libraries(device_contract PRIVATE etcfs_simfakes)
etcfs_tests(device_contract 240)

# CI runs the unit tests only under ASan, which replaces the buffer pool by malloc.
add_executable(buffer_pool_test ${CMAKE_SOURCE_DIR}/src/block/buffer_test.cc)
target_link_libraries(buffer_pool_test PRIVATE etcfs_block GTest::gtest_main)
etcfs_tests(buffer_pool_test 120 pool.)

# The channel between nodes, on the simulated network and on TLS over loopback.
add_executable(channel_contract channel_contract.cc)
target_link_libraries(channel_contract PRIVATE etcfs_simfakes GTest::gtest_main)
etcfs_tests(channel_contract 120)
