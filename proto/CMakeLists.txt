# Generated code is compiled without our warnings. etcd_rpc.proto is the part of etcd's API that we
# use (own file, same package names and field numbers); etcfs.proto is the schema of our records.
set(gen ${CMAKE_CURRENT_BINARY_DIR}/gen)
file(MAKE_DIRECTORY ${gen})
find_program(GRPC_CPP_PLUGIN grpc_cpp_plugin REQUIRED)
add_custom_command(
  OUTPUT ${gen}/etcfs.pb.cc ${gen}/etcfs.pb.h ${gen}/etcd_rpc.pb.cc ${gen}/etcd_rpc.pb.h
         ${gen}/etcd_rpc.grpc.pb.cc ${gen}/etcd_rpc.grpc.pb.h
  COMMAND protobuf::protoc --cpp_out=${gen} -I ${CMAKE_CURRENT_SOURCE_DIR} etcfs.proto etcd_rpc.proto
  COMMAND protobuf::protoc --grpc_out=${gen} --plugin=protoc-gen-grpc=${GRPC_CPP_PLUGIN}
          -I ${CMAKE_CURRENT_SOURCE_DIR} etcd_rpc.proto
  DEPENDS etcfs.proto etcd_rpc.proto)
add_library(etcfs_proto STATIC ${gen}/etcfs.pb.cc ${gen}/etcd_rpc.pb.cc ${gen}/etcd_rpc.grpc.pb.cc)
foreach(name forwarding loans lock_master queries replication scrub volumes)
  add_custom_command(
    OUTPUT ${gen}/${name}.pb.cc ${gen}/${name}.pb.h
    COMMAND protobuf::protoc --cpp_out=${gen} -I ${CMAKE_CURRENT_SOURCE_DIR} ${name}.proto
    DEPENDS ${name}.proto)
  target_sources(etcfs_proto PRIVATE ${gen}/${name}.pb.cc)
endforeach()
target_include_directories(etcfs_proto SYSTEM PUBLIC ${gen})
target_link_libraries(etcfs_proto PUBLIC protobuf::libprotobuf PkgConfig::GRPCPP)

# Only etcfs-csi links the CSI protocol. No file I/O passes through that program, so it is not optimized.
add_library(etcfs_csi_proto STATIC)
foreach(name csi csi_registration)
  add_custom_command(
    OUTPUT ${gen}/${name}.pb.cc ${gen}/${name}.pb.h ${gen}/${name}.grpc.pb.cc ${gen}/${name}.grpc.pb.h
    COMMAND protobuf::protoc --cpp_out=${gen} --grpc_out=${gen} --plugin=protoc-gen-grpc=${GRPC_CPP_PLUGIN}
            -I ${CMAKE_CURRENT_SOURCE_DIR} ${name}.proto
    DEPENDS ${name}.proto)
  target_sources(etcfs_csi_proto PRIVATE ${gen}/${name}.pb.cc ${gen}/${name}.grpc.pb.cc)
  set_source_files_properties(${gen}/${name}.pb.cc ${gen}/${name}.grpc.pb.cc PROPERTIES UNITY_GROUP ${name})
endforeach()
set_target_properties(etcfs_csi_proto PROPERTIES UNITY_BUILD ON UNITY_BUILD_MODE GROUP)
target_compile_options(etcfs_csi_proto PUBLIC -O0)
target_include_directories(etcfs_csi_proto SYSTEM PUBLIC ${gen})
target_link_libraries(etcfs_csi_proto PUBLIC protobuf::libprotobuf PkgConfig::GRPCPP)

# Generates the code of every proto file without compiling it. clang-tidy needs the headers.
file(GLOB generated RELATIVE ${CMAKE_CURRENT_SOURCE_DIR} *.proto)
list(TRANSFORM generated REPLACE "^(.*)\\.proto$" "${gen}/\\1.pb.h")
add_custom_target(proto_headers DEPENDS ${generated})
