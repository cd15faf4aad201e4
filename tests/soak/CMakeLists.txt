find_package(Python3 REQUIRED COMPONENTS Interpreter)
add_test(NAME soak_growth COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/test_growth.py)
set_tests_properties(soak_growth PROPERTIES TIMEOUT 60)
