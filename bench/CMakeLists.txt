# Benchmarks: built on demand (ninja benchmarks), never run by ctest.
add_custom_target(benchmarks)

function(etcfs_bench name)
  cmake_parse_arguments(B "" "" "DEPS" ${ARGN})
  add_executable(${name} EXCLUDE_FROM_ALL ${name}.cc)
  target_link_libraries(${name} PRIVATE etcfs_options ${B_DEPS} benchmark::benchmark)
  add_dependencies(benchmarks ${name})
endfunction()

# Boost.Fiber is what rt was measured against (docs/decisions/0001); nothing else uses it.
find_package(Boost 1.74 QUIET COMPONENTS fiber)
etcfs_bench(rt_bench DEPS etcfs_rt)
if(TARGET Boost::fiber)
  target_link_libraries(rt_bench PRIVATE Boost::fiber)
  target_compile_definitions(rt_bench PRIVATE ETCFS_BENCH_BOOST_FIBER=1)
endif()

# Transactions through the Kv seam against an etcd of its own, or the one that is named.
if(TARGET etcfs_testetcd)
  etcfs_bench(kv_bench DEPS etcfs_meta etcfs_testetcd)
endif()

# An in-memory FUSE filesystem: the floor that compare.py measures with --floor.
pkg_check_modules(FUSE3 REQUIRED IMPORTED_TARGET fuse3>=3.14)
etcfs_bench(memory_fuse DEPS PkgConfig::FUSE3)
