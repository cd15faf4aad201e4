# What deploy/ ships and can be tried without its surroundings.
find_package(Python3 REQUIRED COMPONENTS Interpreter)
foreach(name ebs_force_detach etcd_commands etcd_setup fetch_etcd metadata_firewall node_setup)
  add_test(NAME deploy.${name} COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/test_${name}.py)
  set_tests_properties(deploy.${name} PROPERTIES TIMEOUT 60)
endforeach()
add_test(NAME deploy.help_texts COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/test_help_texts.py)
set_tests_properties(deploy.help_texts PROPERTIES TIMEOUT 120 ENVIRONMENT ETCFS_BIN=${CMAKE_RUNTIME_OUTPUT_DIRECTORY})
etcfs_test_needs(deploy.help_texts etcfs etcfsctl)
# ./dev setup unpacks promtool into .cache/ unless it is installed.
add_test(NAME deploy.alerts
         COMMAND ${CMAKE_COMMAND} -E env --modify PATH=path_list_append:${CMAKE_SOURCE_DIR}/.cache/prometheus/usr/bin
                 promtool test rules alerts_test.yml alerts_weekly_test.yml alerts_volumes_test.yml
         WORKING_DIRECTORY ${CMAKE_CURRENT_SOURCE_DIR})
set_tests_properties(deploy.alerts PROPERTIES TIMEOUT 120)
