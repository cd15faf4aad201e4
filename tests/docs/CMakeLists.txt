# The manual agrees with the programs and the source tree.
find_package(Python3 REQUIRED COMPONENTS Interpreter)
add_test(NAME docs COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/test_manual.py)
set_tests_properties(docs PROPERTIES TIMEOUT 120 LABELS source ENVIRONMENT ETCFS_BIN=${CMAKE_RUNTIME_OUTPUT_DIRECTORY})
etcfs_test_needs(docs etcfs etcfsctl etcfs-csi)
