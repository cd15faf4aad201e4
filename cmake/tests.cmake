# How tests are registered. Each names its programs in REQUIRED_FILES, and ./dev test builds only those.
#
# PROCESSORS counts fifths of a CPU, because many tests mostly wait. ./dev test passes ctest five jobs per CPU.
# A test that only computes gets less than a CPU, so that it can run beside those.
set(ETCFS_COMPUTING 4)

# A program of GoogleTest tests. Their own code is not optimized: that is a third of the time to compile it.
# An optional third argument is a prefix for the tests' names.
function(etcfs_tests program timeout)
  target_compile_options(${program} PRIVATE -O0)
  target_link_options(${program} PRIVATE $<$<AND:$<BOOL:${GOLD}>,$<CXX_COMPILER_ID:GNU>>:-fuse-ld=gold>)
  etcfs_compile_groups(${program})
  target_link_libraries(${program} PRIVATE GTest::gtest etcfs_fail_on_skip)
  file(RELATIVE_PATH dir ${CMAKE_SOURCE_DIR} ${CMAKE_CURRENT_SOURCE_DIR})
  set(properties LABELS integration PROCESSORS 2)
  if(NOT dir MATCHES "^tests/")
    set(properties LABELS unit PROCESSORS ${ETCFS_COMPUTING})
    add_dependencies(unit_tests ${program})
  endif()
  if(ETCFS_ASAN)
    math(EXPR timeout "${timeout} * 5")
  endif()
  list(APPEND properties TIMEOUT ${timeout} REQUIRED_FILES ${CMAKE_RUNTIME_OUTPUT_DIRECTORY}/${program})
  gtest_discover_tests(${program} TEST_PREFIX "${ARGN}" DISCOVERY_TIMEOUT 60 PROPERTIES ${properties})

  set(script ${CMAKE_CURRENT_BINARY_DIR}/${program}_unbuilt.cmake)
  file(GENERATE OUTPUT ${script} CONTENT "
    set(program ${program})
    set(prefix ${ARGN})
    set(directory [[${CMAKE_CURRENT_SOURCE_DIR}]])
    set(sources [[$<TARGET_PROPERTY:${program},SOURCES>]])
    set(properties [[${properties}]])
    include([[${CMAKE_SOURCE_DIR}/cmake/unbuilt_tests.cmake]])")
  set_property(DIRECTORY APPEND PROPERTY TEST_INCLUDE_FILES ${script})
endfunction()

# The test runs these programs of bin/.
function(etcfs_test_needs test)
  list(TRANSFORM ARGN PREPEND ${CMAKE_RUNTIME_OUTPUT_DIRECTORY}/)
  set_property(TEST ${test} APPEND PROPERTY REQUIRED_FILES ${ARGN})
endfunction()
