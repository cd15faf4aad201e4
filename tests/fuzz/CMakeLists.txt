# Random operations on files against a model in memory; tests/e2e/test_fuzz.py runs it on real mounts.
add_executable(etcfs_fuzz main.cc content.cc fuzzer.cc file_ops.cc name_ops.cc regions.cc)
target_link_libraries(etcfs_fuzz PRIVATE etcfs_options fmt::fmt CLI11::CLI11)
etcfs_unity(etcfs_fuzz 20)
target_compile_options(etcfs_fuzz PRIVATE $<$<CONFIG:RelWithDebInfo>:-O1>)
