# The models of the protocols, each as designed and once with a rule removed. All variants: ./dev models.
find_package(Python3 REQUIRED COMPONENTS Interpreter)
add_test(NAME models COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/run.py --quick)
set_tests_properties(models PROPERTIES TIMEOUT 900 PROCESSORS ${ETCFS_COMPUTING} COST 200)
