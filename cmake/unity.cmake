# Most of the time to compile a small source file goes into headers and templates that its neighbours need too.
# A unity build pays for them once per group of files. Names in anonymous namespaces must be unique in a target.
option(ETCFS_UNITY "Compile several source files as one translation unit" ON)

# Compiles the sources of a target that have the same UNITY_GROUP together.
function(etcfs_compile_groups target)
  # GCC takes an included source file for a header, and warns about its anonymous namespace.
  target_compile_options(${target} PRIVATE $<$<CXX_COMPILER_ID:GNU>:-Wno-subobject-linkage>)
  set_target_properties(${target} PROPERTIES UNITY_BUILD ${ETCFS_UNITY} UNITY_BUILD_MODE GROUP)
endfunction()

# Splits the sources of a target into groups of about `files` neighbours. A source that has a UNITY_GROUP keeps it.
# Choose the size so that a group compiles in 30 s, because an edit to one file recompiles its group.
function(etcfs_unity target files)
  get_target_property(all ${target} SOURCES)
  set(sources)
  foreach(source ${all})
    get_source_file_property(group ${source} UNITY_GROUP)
    if(NOT group)
      list(APPEND sources ${source})
    endif()
  endforeach()
  list(LENGTH sources count)
  math(EXPR groups "(${count} + ${files} - 1) / ${files}")
  set(index 0)
  foreach(source ${sources})
    math(EXPR group "${index} * ${groups} / ${count}")
    set_source_files_properties(${source} PROPERTIES UNITY_GROUP part${group})
    math(EXPR index "${index} + 1")
  endforeach()
  etcfs_compile_groups(${target})
endfunction()

# Test sources that share a fixture or other large headers, named by their paths below `directory` without `_test.cc`.
# A test source outside any group compiles alone.
function(etcfs_test_group directory)
  get_filename_component(directory ${directory} ABSOLUTE)  # CMake does not match ./x.cc with x.cc
  list(GET ARGN 0 first)
  string(MAKE_C_IDENTIFIER ${first} group)
  list(TRANSFORM ARGN REPLACE ".+" "${directory}/\\0_test.cc")
  set_source_files_properties(${ARGN} PROPERTIES UNITY_GROUP ${group})
endfunction()
