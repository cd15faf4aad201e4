# The fuzzer of the parsers links only with clang's libFuzzer, in the preset asan.
add_executable(parser_fuzz EXCLUDE_FROM_ALL parser_fuzz.cc)
target_link_libraries(parser_fuzz PRIVATE etcfs_ctl)
target_link_options(parser_fuzz PRIVATE -fsanitize=fuzzer)
if(ETCFS_ASAN AND CMAKE_CXX_COMPILER_ID STREQUAL Clang)
  foreach(module base input meta volume peer ctl)
    target_compile_options(etcfs_${module} PRIVATE -fsanitize-coverage=inline-8bit-counters,pc-table)
  endforeach()
endif()
