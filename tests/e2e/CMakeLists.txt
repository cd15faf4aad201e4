# Tests on real mounts (root, /dev/fuse, loop devices). Each has a deadline of its own (in the script) that comes
# before ctest's, so that it can say what hangs and clean up.
find_package(Python3 REQUIRED COMPONENTS Interpreter)
add_executable(e2e_interval_timer interval_timer.c)
target_compile_options(e2e_interval_timer PRIVATE -Wall -Wextra -Werror)
add_executable(e2e_csi_store csi_store_test.cc)
target_compile_options(e2e_csi_store PRIVATE -O0)
target_link_libraries(e2e_csi_store PRIVATE etcfs_csi GTest::gtest_main)

set(timeout 600)
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS costs.txt)

# ctest starts the longest first, and as many at once as the CPUs can serve. One that costs.txt lacks counts as busy.
function(etcfs_e2e name)
  file(STRINGS costs.txt cost REGEX "^${name} ")
  string(REGEX MATCH " ([0-9]+) ([0-9]+)" cost "${cost} 60 ${ETCFS_COMPUTING}")
  add_test(NAME e2e.${name} COMMAND ${ARGN})
  set_tests_properties(e2e.${name} PROPERTIES LABELS e2e COST ${CMAKE_MATCH_1} PROCESSORS ${CMAKE_MATCH_2}
                       TIMEOUT ${timeout} ENVIRONMENT ETCFS_BIN=${CMAKE_RUNTIME_OUTPUT_DIRECTORY})
  etcfs_test_needs(e2e.${name} etcfs etcfsctl)
endfunction()

file(GLOB scripts CONFIGURE_DEPENDS test_*.py)
foreach(script ${scripts})
  string(REGEX REPLACE ".*/test_(.*)\\.py$" "\\1" name ${script})
  if(name STREQUAL "csi")  # it names Debian's Python, which has the gRPC module
    etcfs_e2e(${name} ${script})
  elseif(NOT name MATCHES "^(host_sync|mixed.*)$")  # ./dev suite runs these
    etcfs_e2e(${name} Python3::Interpreter ${script})
  endif()
endforeach()

# Dead nodes are cut off here, so another process has their place when they come back.
math(EXPR deadline "${timeout} - 40")  # the scale must not extend it
etcfs_e2e(chaos_agent Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/test_chaos.py Chaos.test_stopped_while_writing)
set_property(TEST e2e.chaos_agent APPEND PROPERTY ENVIRONMENT
             ETCFS_CHAOS_MODE=agent ETCFS_CHAOS_TTL=1 ETCFS_E2E_SCALE=5 ETCFS_E2E_DEADLINE=${deadline})

# The fuzzer drops the kernel's caches, and the others count on what is cached.
set_tests_properties(e2e.fuzz PROPERTIES RUN_SERIAL TRUE)
# It counts the inodes of all FUSE mounts on the host.
set_tests_properties(e2e.inode_budget PROPERTIES RUN_SERIAL TRUE)

etcfs_test_needs(e2e.csi etcfs-csi)
etcfs_test_needs(e2e.csi_store e2e_csi_store)
etcfs_test_needs(e2e.fuzz etcfs_fuzz)
etcfs_test_needs(e2e.input etcfs-csi)
etcfs_test_needs(e2e.sharing_names e2e_interval_timer)
etcfs_test_needs(e2e.volumes etcfs_fuzz)
etcfs_test_needs(e2e.chaos etcfs_history_client etcfs_history_check)
etcfs_test_needs(e2e.history etcfs_history_client etcfs_history_check)
