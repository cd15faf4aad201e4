# The simulator. The fakes of the seams are etcfs_simfakes (top CMakeLists); here are the oracle (model,
# history), the clients and the world. The history and model know nothing of a node, so that their
# tests do not need one.
add_library(etcfs_simmodel STATIC op.cc model_fs.cc history.cc checks/error_log.cc checks/progress_check.cc
                                  checks/space_check.cc)
target_link_libraries(etcfs_simmodel PUBLIC etcfs_fs)
etcfs_unity(etcfs_simmodel 20)

add_library(etcfs_sim_host STATIC host/sim_host.cc host/tuning.cc)
target_link_libraries(etcfs_sim_host PUBLIC etcfs_simfakes etcfs_daemon)

add_library(etcfs_sim_world STATIC client.cc simulate.cc workload.cc world.cc)
target_link_libraries(etcfs_sim_world PUBLIC etcfs_sim_scenarios etcfs_sim_volumes)
etcfs_unity(etcfs_sim_world 20)

add_executable(etcfs_sim main.cc)
target_link_libraries(etcfs_sim PRIVATE etcfs_sim_world CLI11::CLI11)
target_compile_options(etcfs_sim PRIVATE -O0)  # only parses options and prints
# The linker keeps the first copy of each inline function, which should be an optimized one.
target_link_options(etcfs_sim PRIVATE $<TARGET_OBJECTS:etcfs_simfakes>)

add_executable(sim_model_test model_fs_test.cc history_test.cc kernel_cache_test.cc checks/checks_test.cc)
target_link_libraries(sim_model_test PRIVATE etcfs_simmodel etcfs_simfakes GTest::gtest_main)
etcfs_test_group(. model_fs history kernel_cache checks/checks)
etcfs_tests(sim_model_test 120)

add_executable(sim_test sim_test.cc advisory_test.cc advisory_soak_test.cc late_write_test.cc names_test.cc successor_test.cc)
target_link_libraries(sim_test PRIVATE etcfs_sim_world GTest::gtest_main)
etcfs_test_group(. advisory advisory_soak late_write names sim)
etcfs_tests(sim_test 600)

# New seeds each time. A violation or an inconclusive run fails the test and prints its replay command.
add_test(NAME sim_new_seeds COMMAND etcfs_sim --new-seeds --runs 150)
set_tests_properties(sim_new_seeds PROPERTIES TIMEOUT 600)
foreach(workload contention damage fences preallocation sharing)
  add_test(NAME sim_${workload} COMMAND etcfs_sim --workload ${workload} --new-seeds --runs 50)
  set_tests_properties(sim_${workload} PROPERTIES TIMEOUT 600)
endforeach()
add_test(NAME sim_locks COMMAND etcfs_sim --workload locks --new-seeds --runs 25)
set_tests_properties(sim_locks PROPERTIES TIMEOUT 600)
add_test(NAME sim_forwarding COMMAND etcfs_sim --workload forwarding --new-seeds --runs 20)
add_test(NAME sim_sick_node COMMAND etcfs_sim --workload sick-node --new-seeds --runs 100)
add_test(NAME sim_small_etcd COMMAND etcfs_sim --workload small-etcd --new-seeds --runs 16)
# CI takes a sample. docs/testing.md has the commands for more.
add_test(NAME sim_volumes COMMAND etcfs_sim --workload volumes --new-seeds --runs 25)
add_test(NAME sim_volume_steps COMMAND etcfs_sim --workload volume-steps --new-seeds --runs 18)
set_tests_properties(sim_volumes sim_volume_steps PROPERTIES TIMEOUT 600)

get_directory_property(workloads TESTS)
foreach(test ${workloads})
  etcfs_test_needs(${test} etcfs_sim)
  set_tests_properties(${test} PROPERTIES PROCESSORS ${ETCFS_COMPUTING} COST 15)
endforeach()

add_subdirectory(scenarios)
add_subdirectory(bench)
add_subdirectory(volumes)
add_subdirectory(history_check)

# The mutations still fit the source; `./dev suite mutations` runs them.
find_package(Python3 REQUIRED COMPONENTS Interpreter)
add_test(NAME sim_mutations_fit COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/mutations.py --check)
set_tests_properties(sim_mutations_fit PROPERTIES TIMEOUT 60 LABELS source)

add_test(NAME sim_command_line
         COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/test_command_line.py $<TARGET_FILE:etcfs_sim>)
set_tests_properties(sim_command_line PROPERTIES TIMEOUT 300 PROCESSORS ${ETCFS_COMPUTING})
etcfs_test_needs(sim_command_line etcfs_sim)
