find_package(Python3 REQUIRED COMPONENTS Interpreter)
add_test(NAME all_suites COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/test_all_suites.py)
set_tests_properties(all_suites PROPERTIES TIMEOUT 120)
