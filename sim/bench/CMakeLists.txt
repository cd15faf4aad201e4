# The simulated benchmark of shared directories.
add_library(etcfs_sim_workloads STATIC program.cc workloads.cc)
target_link_libraries(etcfs_sim_workloads PUBLIC etcfs_sim_scenarios)
etcfs_unity(etcfs_sim_workloads 20)
target_compile_options(etcfs_sim_workloads PRIVATE -O0)  # the run time is spent in the nodes

add_executable(etcfs_sim_bench main.cc)
target_link_libraries(etcfs_sim_bench PRIVATE etcfs_sim_workloads CLI11::CLI11)
target_compile_options(etcfs_sim_bench PRIVATE -O0)
# The linker keeps the first copy of each inline function, which should be an optimized one.
target_link_options(etcfs_sim_bench PRIVATE $<TARGET_OBJECTS:etcfs_simfakes>)

target_sources(scenario_test PRIVATE bench_test.cc)
target_link_libraries(scenario_test PRIVATE etcfs_sim_workloads)
