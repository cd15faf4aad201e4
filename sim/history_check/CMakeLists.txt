# Judges histories of file operations, recorded on real mounts or made by tests; knows nothing of a node.
add_library(etcfs_history_check STATIC json.cc events.cc bytes.cc names.cc locks.cc epochs.cc objects.cc
                                       judge.cc cli.cc)
target_link_libraries(etcfs_history_check PUBLIC etcfs_base CLI11::CLI11 PRIVATE nlohmann_json::nlohmann_json)
etcfs_unity(etcfs_history_check 20)
target_compile_options(etcfs_history_check PRIVATE $<$<CONFIG:RelWithDebInfo>:-O1>)

add_executable(etcfs_history_check_main main.cc)
set_target_properties(etcfs_history_check_main PROPERTIES OUTPUT_NAME etcfs_history_check)
target_link_libraries(etcfs_history_check_main PRIVATE etcfs_history_check)

add_executable(history_check_test search_test.cc models_test.cc long_test.cc cli_test.cc client_test.cc)
target_link_libraries(history_check_test PRIVATE etcfs_history_check etcfs_history_client GTest::gtest_main)
etcfs_test_group(. search models long cli client)
etcfs_tests(history_check_test 300)

add_library(etcfs_history_client STATIC recorder.cc client.cc)
target_link_libraries(etcfs_history_client PUBLIC etcfs_rt etcfs_history_check)
add_executable(etcfs_history_client_main client_main.cc)
set_target_properties(etcfs_history_client_main PROPERTIES OUTPUT_NAME etcfs_history_client)
target_link_libraries(etcfs_history_client_main PRIVATE etcfs_history_client CLI11::CLI11)
target_compile_options(etcfs_history_client_main PRIVATE -O0)  # only parses options
