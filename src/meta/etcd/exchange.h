// Sends one request on a new bidirectional stream, reads one reply and closes the stream.
#pragma once

#include <functional>
#include <memory>
#include <utility>

#include "meta/etcd/connection.h"

namespace etcfs::meta::etcd {

// The steps are start, write, read and finish, all on the runtime thread. A failure skips to
// finish.
template <class Request, class Reply>
class Exchange : public std::enable_shared_from_this<Exchange<Request, Reply>> {
 public:
  using Rpc = std::unique_ptr<grpc::ClientAsyncReaderWriter<Request, Reply>>;
  // Runs outside any fiber, and not at all once the connection is destroyed.
  using Done = std::function<void(const grpc::Status&, const Reply&)>;

  Exchange(Connection& connection, Time deadline)
      : connection_(connection), closed_(connection.closed()) {
    context_.set_deadline(to_deadline(connection.runtime(), deadline));
  }

  grpc::ClientContext& context() { return context_; }
  Request& request() { return request_; }

  // `rpc` must have been prepared with context().
  void start(std::size_t endpoint, Rpc rpc, Done done) {
    rpc_ = std::move(rpc);
    done_ = std::move(done);
    connection_.track(&context_, endpoint);
    rpc_->StartCall(tag(&Exchange::on_start));
  }

 private:
  CompletionTag* tag(void (Exchange::*step)(bool)) {
    return posted_tag(connection_.runtime(), [self = this->shared_from_this(), step](bool ok) {
      if (!*self->closed_) (self.get()->*step)(ok);
    });
  }
  void on_start(bool ok) {
    if (!ok) return finish();
    rpc_->Write(request_, tag(&Exchange::on_write));
  }
  void on_write(bool ok) {
    if (!ok) return finish();
    rpc_->Read(&reply_, tag(&Exchange::on_read));
  }
  void on_read(bool ok) {
    answered_ = ok;
    if (ok) context_.TryCancel();
    finish();
  }
  void finish() { rpc_->Finish(&status_, tag(&Exchange::on_finish)); }
  void on_finish(bool /*ok*/) {
    connection_.untrack(&context_);
    if (status_.ok()) status_ = {grpc::StatusCode::UNAVAILABLE, "no answer"};
    done_(answered_ ? grpc::Status::OK : status_, reply_);
  }

  Connection& connection_;
  std::shared_ptr<bool> closed_;
  grpc::ClientContext context_;
  Rpc rpc_;
  Request request_;
  Reply reply_;
  grpc::Status status_;
  bool answered_ = false;
  Done done_;
};

}  // namespace etcfs::meta::etcd
