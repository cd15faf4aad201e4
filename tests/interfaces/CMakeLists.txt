# Counts instead of seconds, so that every machine runs the same scripts.
find_package(Python3 REQUIRED COMPONENTS Interpreter)

function(etcfs_interfaces_test name)
  add_test(NAME interfaces.${name} COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/run.py ${ARGN})
  set_tests_properties(interfaces.${name} PROPERTIES LABELS e2e COST 15 PROCESSORS 3 TIMEOUT 600
                       ENVIRONMENT ETCFS_BIN=${CMAKE_RUNTIME_OUTPUT_DIRECTORY})
  etcfs_test_needs(interfaces.${name} etcfs etcfsctl)
endfunction()

etcfs_interfaces_test(drawn --seed 1 --scripts 20)
etcfs_interfaces_test(regressions --replay @${CMAKE_CURRENT_SOURCE_DIR}/regressions.txt --scripts 48)
