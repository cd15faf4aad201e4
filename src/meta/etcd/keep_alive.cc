#include "meta/etcd/keep_alive.h"

#include <memory>

#include "meta/etcd/exchange.h"

namespace etcfs::meta::etcd {

grpc::Status keep_alive(Connection& connection, std::int64_t lease, Time until, std::int64_t& ttl) {
  using Reply = pb::LeaseKeepAliveResponse;
  Connection::Inside inside = connection.enter();
  auto call = std::make_shared<Exchange<pb::LeaseKeepAliveRequest, Reply>>(connection, until);
  call->request().set_id(lease);
  connection.prepare(call->context());
  call->context().AddMetadata("hasleader", "true");
  if (grpc::Status ready = connection.select_endpoint(until); !ready.ok()) return ready;
  const std::size_t index = connection.current();
  auto result = std::make_shared<rt::Future<std::pair<grpc::Status, Reply>>>();
  call->start(index,
              connection.endpoint(index).lease->PrepareAsyncLeaseKeepAlive(&call->context(),
                                                                           connection.queue()),
              [result](const grpc::Status& s, const Reply& r) {
                result->set({s, r});
              });
  auto [status, reply] = result->get();
  if (status.ok()) status = connection.check_reply(connection.endpoint(index), reply.header());
  if (status.ok()) {
    ttl = reply.ttl();
  } else if (judge(status).kind == Verdict::Kind::kUnknown) {
    connection.leave_endpoint(index);
  }
  return status;
}

}  // namespace etcfs::meta::etcd
