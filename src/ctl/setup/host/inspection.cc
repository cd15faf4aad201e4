// What the agent finds out about its host and about the cluster.
#include <fmt/format.h>
#include <ifaddrs.h>
#include <net/if.h>
#include <netdb.h>
#include <poll.h>
#include <sys/statvfs.h>

#include <cstring>
#include <filesystem>
#include <sstream>

#include "base/figures.h"
#include "base/text.h"
#include "ctl/overview.h"
#include "ctl/setup/host/steps.h"
#include "input/endpoint.h"
#include "input/small_file.h"
#include "peer/tls/tls_identity.h"

namespace etcfs::ctl::setup {
namespace {

constexpr int kConnectMs = 3000;
constexpr Nanos kHeartbeatLook = 1200ms;

std::vector<std::string> own_addresses() {
  std::vector<std::string> addresses;
  ifaddrs* first = nullptr;
  if (::getifaddrs(&first) != 0) return addresses;
  for (const ifaddrs* entry = first; entry; entry = entry->ifa_next) {
    char text[NI_MAXHOST];
    if (!entry->ifa_addr || (entry->ifa_flags & IFF_UP) == 0 ||
        ::getnameinfo(entry->ifa_addr, sizeof(sockaddr_in6), text, sizeof text, nullptr, 0,
                      NI_NUMERICHOST) != 0)
      continue;
    if (const auto address = input::parse_ip_address(text);
        address && !input::is_loopback(*address))
      addresses.push_back(*address);
  }
  ::freeifaddrs(first);
  return addresses;
}

std::string word_of(const std::string& text, int index) {
  std::istringstream words(text);
  std::string word;
  for (int i = 0; i <= index; ++i)
    if (!(words >> word)) return {};
  return word;
}

// Returns 0 or an errno.
int try_port(const std::string& address, int port, bool listens) {
  const addrinfo hints{.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_STREAM};
  addrinfo* found = nullptr;
  if (::getaddrinfo(address.c_str(), std::to_string(port).c_str(), &hints, &found) != 0)
    return EINVAL;
  const std::unique_ptr<addrinfo, peer::FreeWith<::freeaddrinfo>> owner(found);
  const block::Fd socket(::socket(found->ai_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0));
  int value = 1;
  socklen_t size = sizeof value;
  if (::setsockopt(socket.get(), SOL_SOCKET, SO_REUSEADDR, &value, size) != 0) return errno;
  if (listens) return ::bind(socket.get(), found->ai_addr, found->ai_addrlen) == 0 ? 0 : errno;
  if (::connect(socket.get(), found->ai_addr, found->ai_addrlen) != 0 && errno != EINPROGRESS)
    return errno;
  if (pollfd ready{socket.get(), POLLOUT, 0}; ::poll(&ready, 1, kConnectMs) <= 0) return ETIMEDOUT;
  return ::getsockopt(socket.get(), SOL_SOCKET, SO_ERROR, &value, &size) == 0 ? value : errno;
}

// A closed port refuses a connection, while a firewall drops it or reports an unreachable host.
Result<void> check_network(const Request& request, const Host& own, bool is_new) {
  const Description& d = request.description;
  if (std::ranges::count(own_addresses(), own.address) == 0)
    return invalid(own.address + " is not an address of this host");
  for (const int port : {d.port + 0, d.port + 1}) {
    if (const int error = own.member && is_new ? try_port(own.address, port, true) : 0)
      return invalid(fmt::format("cannot listen on port {}: {}", port, std::strerror(error)));
    for (const Host& other : d.staying()) {
      if (!other.member || std::ranges::count(request.running, other.id) == 0) continue;
      if (const int error = try_port(other.address, port, false); error && error != ECONNREFUSED)
        return invalid(fmt::format(
            "cannot reach {} at {} on port {}: {}; open the firewall as docs/install.md says",
            other.name, other.address, port, std::strerror(error)));
    }
  }
  return {};
}

Result<void> check_mountpoint(const Description& d) {
  std::error_code error;
  if (file_exists(config_file_of(d)))
    return invalid(config_file_of(d) + " exists; remove it, or choose another --fs");
  if (file_exists(d.mountpoint) && !(std::filesystem::is_directory(d.mountpoint, error) &&
                                     std::filesystem::is_empty(d.mountpoint, error)))
    return invalid("the mount point " + d.mountpoint + " is not an empty directory");
  return {};
}

// The daemon checks its options before its mount point, and this one cannot exist.
Result<void> check_daemon(const StepContext& c) {
  const Description& d = c.request.description;
  if (!file_exists("/dev/fuse")) return invalid("/dev/fuse is missing; run 'modprobe fuse'");
  if (const std::string_view prefix = "command:"; d.fence_agent.starts_with(prefix))
    if (const std::string path = d.fence_agent.substr(prefix.size()); ::access(path.c_str(), X_OK))
      return system_failure("the fence agent " + path);
  Arguments daemon{"etcfs",        "--etcd=" + d.endpoints()[0],
                   "--fs=" + d.fs, "--device=" + d.device,
                   "--node=check", "/dev/null/none"};
  if (!d.mount_options.empty()) daemon.insert(daemon.end(), {"-o", d.mount_options});
  ETCFS_TRY(const Finished done, c.programs.attempt(daemon, 30s));
  return done.status == kUsage ? invalid(last_line(done.errors)) : Result<void>();
}

void survey_nodes(const StepContext& c, Survey& survey) {
  const auto loaded = with_filesystem(c, [&](const Context& context) {
    const auto overview =
        load_overview(context.kv, context.keys, kHeartbeatLook, context.deadline());
    if (!overview)
      return overview.error() == Reason::kNotFound ? 0 : context.fail_etcd(overview.error());
    survey.uuid = uuid_text(overview->super.uuid);
    for (const NodeInfo& node : overview->nodes)
      survey.nodes.push_back({node.name, std::string(state_name(node.state)),
                              node.state == NodeInfo::State::kAlive || node.suspended(),
                              node.dead.bytes()});
    return 0;
  });
  if (!loaded) survey.no_quorum = loaded.message();
}

}  // namespace

Result<void> with_filesystem(const StepContext& c,
                             const std::function<int(const Context&)>& command) {
  std::ostringstream output, errors;
  if (run_session(c.etcd.connection(), output, errors, command) == 0) return {};
  const std::string said = last_line(errors.str());
  return Err(Reason::kIo, said.substr(said.find(' ') + 1));
}

std::uint64_t free_bytes_for_etcd() {
  struct statvfs space {};
  return ::statvfs("/var/lib/etcfs-etcd", &space) == 0 ? space.f_bavail * space.f_frsize : 0;
}

Result<void> identify_host(const StepContext& c) {
  Facts& facts = c.reply.facts;
  facts.installed = c.installation.state();
  facts.ca = input::read_small_file(kCaFile).value_or("");
  ETCFS_TRY(facts.boot_id, input::read_small_file("/proc/sys/kernel/random/boot_id"));
  facts.addresses = own_addresses();
  if (const char* const connection = std::getenv("SSH_CONNECTION"))
    facts.ssh_address = word_of(connection, 2);
  facts.memory_bytes = static_cast<std::uint64_t>(::sysconf(_SC_PHYS_PAGES)) *
                       static_cast<std::uint64_t>(::sysconf(_SC_PAGESIZE));
  facts.free_bytes = free_bytes_for_etcd();
  if (file_exists(kEtcdPrograms + "etcd")) {
    ETCFS_TRY(const std::string text, c.programs.run({kEtcdPrograms + "etcd", "--version"}, 60s));
    facts.etcd_version = word_of(text, 2);
  }
  facts.time = rt::Runtime::current().wall_now().sec;
  return {};
}

// What an earlier run has begun is no problem. The later steps protect the disk by themselves.
Result<void> check_host(const StepContext& c) {
  const Host* const own = c.request.description.find(c.request.host);
  if (!own) return invalid("the request names no host");
  const auto note = [&c](const Result<void>& checked) {
    if (!checked) c.reply.notes.push_back(checked.message());
  };
  const bool is_new = !c.installation.exists();
  if (!file_exists("/run/systemd/system")) note(invalid("systemd is not running"));
  for (const std::string& path : {"/etc/systemd/system/" + kMemberUnit, kMemberSettings})
    if (is_new && file_exists(path)) note(invalid(path + " belongs to another etcd"));
  note(check_network(c.request, *own, is_new));
  if (!own->disk) return {};
  note(check_daemon(c));
  if (is_new) note(check_mountpoint(c.request.description));
  if (c.installation.state().host != own->id)
    note(check_new_disk(c.request.description, c.request.allow_data));
  return {};
}

Result<void> survey_cluster(const StepContext& c) {
  Survey& survey = c.reply.survey;
  // A second attempt outlasts an election.
  const Result<void> listed = c.programs.repeat(4s, [&]() -> Result<void> {
    ETCFS_CHECK(c.etcd.refresh());
    ETCFS_TRY(survey.members, c.etcd.examine_members());
    return {};
  });
  if (listed) {
    survey_nodes(c, survey);
    return {};
  }
  if (listed.error() == Reason::kInvalid || listed.error() == Reason::kAccess) return listed;
  survey.no_quorum = listed.message();
  // A member's copy of the description can name hosts that this one has not heard of.
  const Description& d = c.description();
  for (;;) {
    const auto host = std::ranges::find_if(d.hosts, [&](const Host& candidate) {
      return candidate.member && !member_at(survey.members, d.peer_url(candidate));
    });
    if (host == d.hosts.end()) return {};
    Member& member = survey.members.emplace_back(Member{
        .name = host->name, .peer_url = d.peer_url(*host), .client_url = d.client_url(*host)});
    c.etcd.examine(member);
    if (!member.version.empty()) (void)c.etcd.load(/*stale=*/true, member.client_url);
  }
}

}  // namespace etcfs::ctl::setup
