#include "csi/server.h"

#include <fmt/ranges.h>
#include <grpcpp/grpcpp.h>
#include <poll.h>
#include <sys/stat.h>

#include <csignal>
#include <future>
#include <thread>

#include "csi/services.h"
#include "csi/shared_socket.h"

namespace etcfs::csi {
namespace {

using namespace std::chrono_literals;

// Owns the sockets, and runs the server until a signal arrives.
class Listener {
 public:
  Listener(const Settings& settings, const RegistrationService& registration)
      : settings_(settings), registration_(registration) {}

  Status run(grpc::ServerBuilder& builder, const sigset_t& signals) {
    CSI_CHECK(set_ready(false));
    CSI_CHECK(listen(builder));
    ETCFS_LOG_INFO("serving", log::field("driver", settings_.driver_name),
                   log::field("node", settings_.node_id), log::field("version", ETCFS_VERSION));
    const timespec interval{.tv_nsec = 250'000'000};
    do {
      // A restart creates a new socket, which makes every version of kubelet try again.
      if (registration_.refused())
        return Failure{Code::kUnavailable, "not registered with kubelet"};
      for (const SharedSocket& socket : sockets_) CSI_CHECK(socket.claim_if_abandoned());
      CSI_CHECK(set_ready(settings_.kubelet_dir.empty() || registration_.registered()));
    } while (::sigtimedwait(&signals, nullptr, &interval) < 0);
    return {};
  }

  // Gives running calls two seconds. Clients repeat those that are cut off.
  void stop() {
    (void)set_ready(false);
    for (const SharedSocket& socket : sockets_) (void)socket.release();
    if (!server_) return;
    std::packaged_task<void()> shutdown([this] { server_->Shutdown(); });
    const auto done = shutdown.get_future();
    std::thread(std::move(shutdown)).detach();
    done.wait_for(2s);
  }

 private:
  Status listen(grpc::ServerBuilder& builder) {
    std::vector<std::string> paths;
    // kubelet calls the CSI socket as soon as it sees the registration socket.
    if (!settings_.kubelet_dir.empty())
      paths = {registration_.csi_socket(), registration_.registration_socket()};
    if (!settings_.endpoint.empty() && std::ranges::count(paths, settings_.endpoint) == 0)
      paths.push_back(settings_.endpoint);
    for (const std::string& path : paths) {
      CSI_TRY(SharedSocket socket, SharedSocket::open(path));
      builder.AddListeningPort("unix:" + socket.listen_path(), grpc::InsecureServerCredentials());
      sockets_.push_back(std::move(socket));
    }
    server_ = builder.BuildAndStart();
    if (!server_)
      return Failure{Code::kInternal, fmt::format("cannot listen on {}", fmt::join(paths, ", "))};
    for (const SharedSocket& socket : sockets_) CSI_CHECK(socket.claim());
    return {};
  }

  Status set_ready(bool ready) {
    const std::string& path = settings_.ready_file;
    if (path.empty() || std::exchange(ready_, ready) == ready) return {};
    if (!ready) {
      ::unlink(path.c_str());
    } else if (const Fd file(::creat(path.c_str(), 0600)); file.get() < 0) {
      return system_failure("create", path);
    }
    return {};
  }

  const Settings& settings_;
  const RegistrationService& registration_;
  std::vector<SharedSocket> sockets_;
  std::unique_ptr<grpc::Server> server_;
  std::optional<bool> ready_;
};

Timeout purge_step(const VolumeStore& store) {
  if (!store.mounted()) return 5s;
  const Status purged = store.purge();
  if (purged.failed_with(Code::kAborted)) return 1s;
  if (!purged)
    ETCFS_LOG_WARN("cannot empty the trash", log::field("error", purged.error().message));
  return 1min;
}

// Runs once per change of the mount table, and again after a failure.
Timeout rebind_step(Publisher& publisher, const Fd& mount_table) {
  const Status rebound = publisher.rebind_lost_volumes();
  if (!rebound)
    ETCFS_LOG_WARN("cannot publish a volume again", log::field("error", rebound.error().message));
  pollfd change{.fd = mount_table.get(), .events = POLLPRI};
  constexpr int kRetryMs = 10'000;
  ::poll(&change, 1, rebound ? -1 : kRetryMs);
  return 500ms;
}

sigset_t block_stop_signals() {
  sigset_t signals;
  ::sigemptyset(&signals);
  ::sigaddset(&signals, SIGTERM);
  ::sigaddset(&signals, SIGINT);
  ::pthread_sigmask(SIG_BLOCK, &signals, nullptr);
  return signals;
}

}  // namespace

void serve(const Settings& settings) {
  const sigset_t signals = block_stop_signals();
  std::signal(SIGPIPE, SIG_IGN);
  ::umask(077);  // whoever can connect to a socket can mount any volume anywhere

  const VolumeStore store(settings.mountpoint);
  Workers workers;
  Publisher publisher(settings, store, workers);
  BackgroundTask purger, rebinder;
  const Fd mount_table(::open("/proc/self/mountinfo", O_RDONLY | O_CLOEXEC));
  purger.start([&] { return purge_step(store); });
  rebinder.start([&] { return rebind_step(publisher, mount_table); });
  // A process cannot exit while it has a file open on a hung mount, and pods cannot end without the
  // node's driver. So that driver purges only once it is also used as a controller.
  (settings.kubelet_dir.empty() ? purger : rebinder).wake();

  Controller controller(settings, store, workers, purger);
  Node node(settings, store, workers, publisher);
  IdentityService identity_service(settings, store);
  ControllerService controller_service(settings, controller);
  NodeService node_service(settings, node);
  RegistrationService registration(settings);
  grpc::ServerBuilder builder;
  builder.RegisterService(&identity_service)
      .RegisterService(&controller_service)
      .RegisterService(&node_service);
  if (!settings.kubelet_dir.empty()) builder.RegisterService(&registration);

  Listener listener(settings, registration);
  const Status served = listener.run(builder, signals);
  if (!served)
    ETCFS_LOG_ERROR("cannot serve the CSI endpoint", log::field("error", served.error().message));
  listener.stop();
  ::_exit(served ? 0 : 1);  // threads that wait for the filesystem still use these objects
}

Status probe(const Settings& settings) {
  // gRPC would read '%', '?' and '#' in the path as URI syntax.
  const Fd socket(::open(settings.endpoint.c_str(), O_PATH | O_CLOEXEC));
  if (socket.get() < 0) return system_failure("open", settings.endpoint);
  const auto channel =
      grpc::CreateChannel("unix:" + path_of(socket), grpc::InsecureChannelCredentials());
  grpc::ClientContext call;
  call.set_deadline(std::chrono::system_clock::now() + settings.timeout);
  v1::ProbeReply reply;
  const grpc::Status status = v1::Identity::NewStub(channel)->Probe(&call, {}, &reply);
  if (!status.ok())
    return Failure{Code::kUnavailable, "the driver does not answer: " + status.error_message()};
  return {};
}

}  // namespace etcfs::csi
