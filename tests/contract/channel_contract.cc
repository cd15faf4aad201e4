// The channel on both transports, and the limits that only the real one has. etcd is simulated.
// What depends on exact times is in sim/scenarios/channel_test.cc.
#include <gtest/gtest.h>
#include <sys/resource.h>
#include <unistd.h>

#include <set>

#include "meta/schema/records.h"
#include "peer/node_channel.h"
#include "peer/tls/socket.h"
#include "peer/tls/tls_transport.h"
#include "sim/fakes/sim_kv.h"
#include "sim/fakes/sim_network.h"

namespace etcfs::peer {
namespace {

constexpr Service kService = Service::kForwarding;
const meta::Keys kKeys{"t"};

// No other process listens there, not even on a port that this one has closed.
const std::string kHost = "127." + std::to_string(64 + (::getpid() >> 16)) + "." +
                          std::to_string(::getpid() >> 8 & 255) + "." +
                          std::to_string(::getpid() & 255);

Time soon() { return rt::now() + 30s; }

bool eventually(const std::function<bool()>& condition) {
  for (const Time limit = soon(); rt::now() < limit; rt::sleep_for(2ms))
    if (condition()) return true;
  return false;
}

struct Bed {
  explicit Bed(bool real) : real(real), runtime({.simulated = !real}) {}

  static void run(bool real, const std::function<void(Bed&)>& body) {
    Bed bed(real);
    rt::Group group(bed.runtime, "test");
    group.spawn([&] {
      body(bed);
      bed.runtime.stop();
    });
    bed.runtime.run();
  }

  std::unique_ptr<Transport> transport(const std::string& host) {
    return real ? make_tls_transport({.address = kHost}) : network.make_transport(host);
  }
  void publish(const PeerId& id, const Contact& contact) {
    const meta::Live live{.epoch = id.epoch, .address = contact.address, .peer_key = contact.key};
    ASSERT_TRUE(etcd.txn({.success = {meta::PutOp{kKeys.live(id.node), encode(live)}}}).done());
  }

  const bool real;
  rt::Runtime runtime;
  sim::SimKvServer etcd{runtime};
  sim::SimNetwork network;
  std::set<PeerId> ended;
};

// A process with a channel whose service echoes. Destroying it is a crash.
struct Process {
  Process(Bed& bed, const NodeName& name)
      : id{name, Epoch{1}},
        group(bed.runtime, name),
        kv(bed.etcd, group),
        channel({.kv = kv,
                 .keys = kKeys,
                 .self = id,
                 .ttl = 3s,
                 .has_feature = [] { return true; },
                 .lease_deadline = [this] { return lease_deadline; },
                 .is_current = [&bed](const PeerId& peer) { return !bed.ended.contains(peer); },
                 .publish = [this, &bed](const Contact& own) { bed.publish(id, contact = own); }},
                bed.transport(name)) {
    channel.serve(kService, [this](const Request& request) {
      requests.push_back(request);
      released.wait([&] { return !holds || !request.payload.starts_with("hold"); });
      return request.payload;
    });
    channel.on_lost(kService, [this](const PeerId& peer) { lost.push_back(peer); });
    channel.start();
  }
  ~Process() {
    channel.stop();
    group.kill();
  }

  void connect(const PeerId& peer) {
    EXPECT_TRUE(eventually([&] { return channel.reachable(peer); }));
  }
  Reply call(const PeerId& peer, std::string payload) {
    return channel.call(peer, kService, std::move(payload), soon());
  }
  void release() {
    holds = false;
    released.notify_all();
  }

  const PeerId id;
  Contact contact;
  Time lease_deadline = Time::max();
  std::vector<Request> requests;
  std::vector<PeerId> lost;
  bool holds = true;
  rt::Condition released;
  rt::Group group;
  sim::SimKv kv;
  NodeChannel channel;
};

// Speaks the protocol by hand, as the node "z".
struct RawPeer {
  explicit RawPeer(Bed& bed) : transport(bed.transport("z")), contact(*transport->listen()) {}

  void dial(const Process& to) { link = *transport->connect(to.contact.address, soon()); }
  std::optional<Frame> receive() {
    while (true) {
      if (std::optional<Frame> frame = *reader.next()) return frame;
      const std::string_view bytes = link->receive();
      if (bytes.empty()) return std::nullopt;
      reader.append(bytes);
    }
  }
  // Returns the stamp of the welcome. `to` may need a moment to read this peer's key.
  Time open(const Process& to) {
    std::optional<Frame> welcome;
    EXPECT_TRUE(eventually([&] {
      dial(to);
      reader = {};
      link->send(encode({.type = FrameType::kHello, .stamp = rt::now()}));
      return (welcome = receive()).has_value();
    }));
    EXPECT_EQ(welcome.value().type, FrameType::kWelcome);
    return welcome->stamp;
  }

  const PeerId id{"z", Epoch{1}};
  std::unique_ptr<Transport> transport;
  const Contact contact;
  std::unique_ptr<Link> link;
  FrameReader reader;
};

class ChannelContract : public ::testing::TestWithParam<bool> {
 protected:
  void with_pair(const std::function<void(Process&, Process&)>& body) {
    Bed::run(GetParam(), [&](Bed& bed) {
      Process a(bed, "a"), b(bed, "b");
      a.connect(b.id);
      b.connect(a.id);
      body(a, b);
    });
  }
};

INSTANTIATE_TEST_SUITE_P(, ChannelContract, ::testing::Bool(),
                         [](const auto& info) { return info.param ? "Tls" : "Simulated"; });

TEST_P(ChannelContract, CallsGoBothWaysAndNameTheirSender) {
  with_pair([](Process& a, Process& b) {
    for (const std::size_t size : {std::size_t{0}, std::size_t{5}, kMaxPayloadBytes}) {
      std::string payload(size, 0);
      for (std::size_t i = 0; i < size; i++) payload[i] = static_cast<char>(i % 251);
      for (const Reply& reply : {a.call(b.id, payload), b.call(a.id, payload)}) {
        EXPECT_EQ(reply.delivery, Delivery::kReplied);
        EXPECT_TRUE(reply.payload == payload);
      }
    }
    EXPECT_EQ(a.requests.at(2).sender, b.id);
    EXPECT_EQ(b.requests.at(2).sender, a.id);
  });
}

TEST_P(ChannelContract, WhatCannotBeHandledIsNotSent) {
  with_pair([](Process& a, Process& b) {
    EXPECT_EQ(a.call(b.id, std::string(kMaxPayloadBytes + 1, 'x')).delivery, Delivery::kNotSent);
    EXPECT_EQ(a.channel.call(b.id, Service{77}, "", soon()).delivery, Delivery::kNotSent);
    EXPECT_EQ(a.channel.call(b.id, kService, "", rt::now()).delivery, Delivery::kNotSent);
    for (const PeerId& nobody : {a.id, PeerId{"c", Epoch{1}}, PeerId{"b", Epoch{2}}})
      EXPECT_EQ(a.call(nobody, "").delivery, Delivery::kNotSent);
    a.lease_deadline = rt::now();
    EXPECT_EQ(a.call(b.id, "").delivery, Delivery::kNotSent);
    EXPECT_EQ(a.requests.size() + b.requests.size(), 0U);
    EXPECT_EQ(b.call(a.id, "").delivery, Delivery::kReplied);
  });
}

TEST_P(ChannelContract, ABlockedHandlerDelaysNoOtherCall) {
  with_pair([](Process& a, Process& b) {
    rt::Future<Reply> held;
    a.group.spawn([&] { held.set(a.call(b.id, "hold")); });
    EXPECT_TRUE(eventually([&] { return b.requests.size() == 1; }));
    EXPECT_EQ(a.channel.call(b.id, kService, "hold on", rt::now() + 200ms).delivery,
              Delivery::kUnknown);
    EXPECT_EQ(a.call(b.id, "quick").payload, "quick");
    EXPECT_FALSE(held.ready());
    b.release();
    EXPECT_EQ(held.get().payload, "hold");
    EXPECT_EQ(a.call(b.id, "after the late reply").payload, "after the late reply");
    EXPECT_TRUE(a.lost.empty());
  });
}

TEST_P(ChannelContract, RequestsBeyondAPeersShareAreRefused) {
  const auto fill = [this](std::size_t size, std::size_t admitted) {
    with_pair([&](Process& a, Process& b) {
      const std::string payload = "hold" + std::string(size - 4, 'x');
      std::size_t replied = 0;
      // A request that is not delivered in time expires, so its caller repeats it.
      const auto hold = [&] {
        Reply reply;
        while ((reply = a.call(b.id, payload)).delivery == Delivery::kNotSent) rt::sleep_for(10ms);
        replied += reply.payload == payload;
      };
      for (std::size_t sent = 0; sent < admitted;) {
        for (const std::size_t end = std::min(sent + 32, admitted); sent < end; sent++)
          a.group.spawn(hold);
        EXPECT_TRUE(eventually([&] { return b.requests.size() == sent; }));
      }
      EXPECT_EQ(a.call(b.id, "one more").delivery, Delivery::kNotSent);
      b.release();
      EXPECT_TRUE(eventually([&] { return replied == admitted; }));
      EXPECT_EQ(a.call(b.id, "one more").delivery, Delivery::kReplied);
    });
  };
  fill(4, NodeChannel::kRequestsPerPeer);
  fill(kMaxPayloadBytes, NodeChannel::kRequestBytesPerPeer / kMaxPayloadBytes);
}

TEST_P(ChannelContract, TheRequestOfAKilledCallerStaysUnresolved) {
  with_pair([](Process& a, Process& b) {
    rt::Group caller(rt::Runtime::current());
    caller.spawn([&] { (void)a.call(b.id, "hold"); });
    EXPECT_TRUE(eventually([&] { return b.requests.size() == 1; }));
    caller.kill();
    EXPECT_GE(a.channel.requests_expire(), b.requests.at(0).valid_until);
    b.release();
  });
}

TEST_P(ChannelContract, RemovingAServiceWaitsForItsHandlers) {
  with_pair([](Process& a, Process& b) {
    rt::Future<Reply> held;
    rt::Future<bool> removed;
    a.group.spawn([&] { held.set(a.call(b.id, "hold")); });
    EXPECT_TRUE(eventually([&] { return b.requests.size() == 1; }));
    b.group.spawn([&] {
      b.channel.serve(kService, {});
      removed.set(true);
    });
    EXPECT_EQ(a.call(b.id, "new").delivery, Delivery::kNotSent);
    EXPECT_FALSE(removed.ready());
    b.release();
    EXPECT_TRUE(removed.get());
    EXPECT_EQ(held.get().payload, "hold");
  });
}

TEST_P(ChannelContract, DialingAtOnceInterruptsNoCall) {
  Bed::run(GetParam(), [](Bed& bed) {
    for (int round = 0; round < (bed.real ? 3 : 100); round++) {
      Process a(bed, "a" + std::to_string(round)), b(bed, "b" + std::to_string(round));
      rt::Group callers(bed.runtime);
      for (const auto& [from, to] : {std::pair(&a, &b), std::pair(&b, &a)})
        callers.spawn([from = from, to = to] {
          from->connect(to->id);
          for (int i = 0; i < 5; i++) EXPECT_EQ(from->call(to->id, "x").payload, "x");
        });
      callers.wait();
      EXPECT_EQ(a.lost.size() + b.lost.size(), 0U);
    }
  });
}

TEST_P(ChannelContract, ADeadProcessIsReportedAndItsSuccessorFound) {
  Bed::run(GetParam(), [](Bed& bed) {
    Process a(bed, "a");
    std::optional<Process> b(std::in_place, bed, "b");
    const PeerId id = b->id;
    const std::string first_key = b->contact.key;
    a.connect(id);
    rt::Future<Reply> held;
    a.group.spawn([&] { held.set(a.call(id, "hold")); });
    EXPECT_TRUE(eventually([&] { return b->requests.size() == 1; }));
    b.reset();
    EXPECT_EQ(held.get().delivery, Delivery::kUnknown);
    EXPECT_EQ(a.call(id, "").delivery, Delivery::kNotSent);
    EXPECT_EQ(a.lost, std::vector{id});
    b.emplace(bed, "b");
    EXPECT_NE(b->contact.key, first_key);
    a.connect(id);
    EXPECT_EQ(a.call(id, "again").payload, "again");
  });
}

TEST_P(ChannelContract, AHungPeerEndsTheCall) {
  Bed::run(GetParam(), [](Bed& bed) {
    Process a(bed, "a");
    RawPeer z(bed);
    bed.publish(z.id, z.contact);
    z.open(a);
    EXPECT_EQ(a.channel.call(z.id, kService, "", Time::max() - 1s).delivery, Delivery::kUnknown);
    EXPECT_TRUE(eventually([&] { return a.lost == std::vector{z.id}; }));
    EXPECT_EQ(a.call(z.id, "").delivery, Delivery::kNotSent);
  });
}

TEST_P(ChannelContract, OnlyThePublishedKeyOfACurrentEpochGetsAnything) {
  Bed::run(GetParam(), [](Bed& bed) {
    Process a(bed, "a");
    RawPeer z(bed), stranger(bed);
    bed.publish(z.id, z.contact);
    z.open(a);
    const auto expect_nothing = [&](RawPeer& peer) {
      peer.dial(a);
      peer.link->send(encode({.type = FrameType::kHello}));
      peer.link->send(encode({.type = FrameType::kRequest,
                              .service = kService,
                              .id = 1,
                              .echo = rt::now(),
                              .lease = 9s}));
      EXPECT_EQ(peer.link->receive(), "");
    };
    z.link->close();
    EXPECT_TRUE(eventually([&] { return a.lost.size() == 1; }));
    expect_nothing(stranger);
    z.open(a);
    bed.ended.insert(z.id);
    a.channel.epoch_raised();
    while (z.receive()) {
    }
    expect_nothing(z);
    EXPECT_TRUE(a.requests.empty());
  });
}

TEST_P(ChannelContract, AnotherKeyAtThePublishedAddressGetsNothing) {
  Bed::run(GetParam(), [](Bed& bed) {
    Process b(bed, "zz");  // it would send the first frame
    RawPeer z(bed);
    bed.publish(z.id, {z.contact.address, "another key"});
    rt::Future<std::string> received;
    b.group.spawn([&] { received.set(std::string(z.transport->accept()->receive())); });
    EXPECT_TRUE(eventually([&] { return b.channel.reachable(z.id) || received.ready(); }));
    EXPECT_EQ(received.get(), "");
  });
}

TEST_P(ChannelContract, AnInvalidFrameClosesTheConnection) {
  Bed::run(GetParam(), [](Bed& bed) {
    Process a(bed, "a");
    RawPeer z(bed);
    bed.publish(z.id, z.contact);
    const Frame request{.type = FrameType::kRequest, .service = kService, .id = 1, .lease = 60s};
    Frame from_the_future = request;
    from_the_future.echo = rt::now() + 3600s;
    for (const std::string& bytes : {encode(request).replace(0, 4, "\xff\xff\xff\xff"),
                                     std::string(kHeaderBytes, 'x'), encode(from_the_future)}) {
      z.open(a);
      z.link->send(bytes + encode({.type = FrameType::kPing}));
      while (const auto frame = z.receive()) ASSERT_EQ(frame->type, FrameType::kPing);
    }
    EXPECT_TRUE(a.requests.empty());
  });
}

TEST_P(ChannelContract, ARequestIsValidForNineTenthsOfItsLeaseAndRunsOnce) {
  Bed::run(GetParam(), [](Bed& bed) {
    Process a(bed, "a");
    RawPeer z(bed);
    bed.publish(z.id, z.contact);
    const Time stamp = z.open(a);
    const auto answer_to = [&](std::uint64_t id, Nanos lease) {
      const std::string request = encode({.type = FrameType::kRequest,
                                          .service = kService,
                                          .id = id,
                                          .echo = stamp,
                                          .lease = lease});
      z.link->send(request + request);
      Frame answer;
      while (answer.type == FrameType::kPing) answer = z.receive().value();
      EXPECT_EQ(answer.id, id);
      return answer.type;
    };
    EXPECT_EQ(answer_to(1, 100s), FrameType::kReply);
    EXPECT_EQ(answer_to(2, 1us), FrameType::kRefusal);
    ASSERT_EQ(a.requests.size(), 1U);
    EXPECT_EQ(a.requests[0].valid_until, stamp + 90s);
  });
}

TEST_P(ChannelContract, APeerThatReadsNoRepliesIsDropped) {
  Bed::run(GetParam(), [](Bed& bed) {
    Process a(bed, "a");
    a.channel.serve(kService, [](const Request&) { return std::string(kMaxPayloadBytes, 'x'); });
    RawPeer z(bed);
    bed.publish(z.id, z.contact);
    Frame request{
        .type = FrameType::kRequest, .service = kService, .echo = z.open(a), .lease = 60s};
    EXPECT_TRUE(eventually([&] {  // never silent
      request.id++;
      z.link->send(encode(request));
      return !a.lost.empty();
    }));
    EXPECT_LT(request.id, 1024U);
  });
}

// --- Only TLS

std::unique_ptr<Socket> plain_connection(const Contact& to) {
  return *Socket::connect(*input::parse_listen_address(to.address), soon());
}

bool is_closed(Socket& socket) {
  char byte = 0;
  const Time limit = soon();
  return socket.receive(&byte, 1, limit) == 0 && rt::now() < limit;
}

TEST(TlsTransport, ListensOnTheFirstFreePortOfTheAddressTowardsEtcd) {
  Bed::run(true, [](Bed& bed) {
    const auto server = bed.transport("etcd");
    const Contact etcd = *server->listen();
    const std::uint16_t taken = input::parse_listen_address(etcd.address)->port;
    EXPECT_EQ(
        make_tls_transport({.address = kHost, .ports = {taken, taken}})->listen().message(),
        "no port of " + std::to_string(taken) + " is free on " + kHost + "; change peer-ports");
    const auto node = make_tls_transport({.etcd_ports = {taken}});
    EXPECT_EQ(node->listen().error(), Reason::kUnavailable);
    const auto to_etcd = plain_connection(etcd);
    EXPECT_EQ(input::parse_listen_address(node->listen()->address)->host, "127.0.0.1");
    EXPECT_EQ(etcd.address, kHost + ":24400");
    EXPECT_EQ(bed.transport("second")->listen()->address, kHost + ":24401");
  });
}

TEST(TlsTransport, ConnectionsWithoutAHandshakeAreBounded) {
  Bed::run(true, [](Bed& bed) {
    const auto patient = make_tls_transport({.address = kHost, .handshake_timeout = 600s});
    const Contact contact = *patient->listen();
    const auto web_client = plain_connection(contact);
    web_client->send("GET / HTTP/1.0\r\n\r\n");
    EXPECT_TRUE(is_closed(*web_client));
    std::vector<std::unique_ptr<Socket>> idle;
    while (idle.size() < kHandshakesAtMost) idle.push_back(plain_connection(contact));
    const auto link = bed.transport("client")->connect(contact.address, soon());
    EXPECT_EQ(link.value()->peer_key(), contact.key);
    EXPECT_TRUE(is_closed(*idle.front()));

    const auto strict = make_tls_transport({.address = kHost, .handshake_timeout = 10ms});
    EXPECT_TRUE(is_closed(*plain_connection(*strict->listen())));
  });
}

TEST(TlsTransport, SendingToAClosedPeerRaisesNoSignal) {
  Bed::run(true, [](Bed& bed) {
    const auto server = bed.transport("server");
    const auto link = *bed.transport("client")->connect(server->listen()->address, soon());
    server->accept().reset();
    for (int i = 0; i < 10; i++) link->send("x");
    EXPECT_EQ(link->receive(), "");
  });
}

TEST(TlsTransport, AFullDescriptorTableOnlyDelaysConnections) {
  Bed::run(true, [](Bed& bed) {
    const auto server = bed.transport("server"), client = bed.transport("client");
    const Contact contact = *server->listen();
    rlimit before{};
    ASSERT_EQ(::getrlimit(RLIMIT_NOFILE, &before), 0);
    rt::Future<Result<std::unique_ptr<Link>>> link;
    rt::Group dialer(bed.runtime);
    dialer.spawn([&] { link.set(client->connect(contact.address, soon())); });
    rt::yield();  // it has its socket, which the server has not accepted yet
    const rlimit none{3, before.rlim_max};
    ASSERT_EQ(::setrlimit(RLIMIT_NOFILE, &none), 0);
    EXPECT_EQ(client->connect(contact.address, soon()).message(),
              "cannot create a socket: Too many open files");
    EXPECT_FALSE(link.wait_until(rt::now() + 150ms));
    ASSERT_EQ(::setrlimit(RLIMIT_NOFILE, &before), 0);
    EXPECT_EQ(link.get().value()->peer_key(), contact.key);
    dialer.wait();
  });
}

}  // namespace
}  // namespace etcfs::peer
