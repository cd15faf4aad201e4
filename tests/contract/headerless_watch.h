// The watch service of a relay in front of etcd. It answers a client's probe without a cluster id.
#pragma once

#include <grpcpp/grpcpp.h>

#include "etcd_rpc.grpc.pb.h"

namespace etcfs::testing {

class HeaderlessWatch final : public etcdserverpb::Watch::Service {
  using Request = etcdserverpb::WatchRequest;
  using Reply = etcdserverpb::WatchResponse;

  grpc::Status Watch(grpc::ServerContext* /*context*/,
                     grpc::ServerReaderWriter<Reply, Request>* stream) override {
    for (Request request; stream->Read(&request);) stream->Write(Reply());
    return grpc::Status::OK;
  }
};

}  // namespace etcfs::testing
