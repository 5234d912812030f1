//! Members in one process that gossip over UDP on the loopback interface.

#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use chitchat::{
    ChitchatEnvelope,
    transport::{RecvOutcome, SendOutcome, Socket, UdpTransport},
};
use rand::{Rng, RngExt, SeedableRng, rngs::StdRng};

use super::*;

const LOOPBACK: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

/// After this time, a test that waits for a condition fails. It is long, because other tests may
/// keep the machine busy.
const DEADLINE: Duration = Duration::from_secs(60);

fn settings(id: &str, join: &[&Membership]) -> MembershipSettings {
    MembershipSettings {
        join: join.iter().map(|other| other.gossip_address().to_string()).collect(),
        interval: Duration::from_millis(50),
        ..MembershipSettings::new(id, LOOPBACK, LOOPBACK)
    }
}

fn own() -> Own {
    Own {
        roles: vec![Role::Distributor, Role::Ingester],
        zone: "a".to_owned(),
        address: "http://127.0.0.1:7947".to_owned(),
        version: "1.0.0".to_owned(),
        formats: vec![1],
        ..Own::default()
    }
}

async fn join(id: &str, others: &[&Membership]) -> Membership {
    Membership::start(settings(id, others), own()).await.unwrap()
}

/// Waits until `membership` lists members as described.
async fn wait_until(membership: &Membership, expected: impl Fn(&[Member]) -> bool) {
    let mut members = membership.watch();
    let reached = timeout(DEADLINE, members.wait_for(|members| expected(members))).await;
    assert!(reached.is_ok(), "the members stay {:#?}", membership.members());
}

fn by_id<'a>(members: &'a [Member], id: &str) -> Option<&'a Member> {
    members.iter().find(|member| member.id == id)
}

#[tokio::test]
async fn members_find_each_other_and_see_states_and_logs() {
    let a = join("a", &[]).await;
    assert_eq!(a.members().iter().map(|it| it.state).collect::<Vec<_>>(), [InstanceState::Pending]);
    let (b, c) = (join("b", &[&a]).await, join("c", &[&a]).await);
    for (member, log) in [(&a, "log-a"), (&b, "log-b"), (&c, "log-c")] {
        member.set_log(Some(log));
        member.set_state(InstanceState::Active);
    }
    for member in [&a, &b, &c] {
        wait_until(member, |members| {
            let seen: Vec<_> = members
                .iter()
                .map(|it| (it.id.as_str(), it.log.as_deref(), it.is_active()))
                .collect();
            seen == [
                ("a", Some("log-a"), true),
                ("b", Some("log-b"), true),
                ("c", Some("log-c"), true),
            ]
        })
        .await;
    }
    let seen = a.members();
    let b_at_a = by_id(&seen, "b").unwrap();
    assert_eq!(b_at_a.roles, own().roles);
    assert_eq!(b_at_a.tokens.len(), 128);
    assert_eq!(b_at_a.gossip_address, b.gossip_address());

    // All have the same ring.
    let ring = a.ring_of(Role::Ingester);
    assert!(Arc::ptr_eq(&ring, &a.ring_of(Role::Ingester)), "the ring is cached");
    for token in (0..100).map(|step: u32| step.wrapping_mul(42_949_672)) {
        let order = |ring: &RoleRing| ring.order(token).map(|it| it.id.clone()).collect::<Vec<_>>();
        assert_eq!(order(&ring), order(&c.ring_of(Role::Ingester)));
        assert_eq!(ring.owner(token).unwrap().id, order(&ring)[0]);
    }
    assert!(a.ring_of(Role::Querier).ring.is_empty());

    b.set_state(InstanceState::Leaving);
    b.set_log(None);
    wait_until(&a, |members| {
        by_id(members, "b").is_some_and(|b| b.state == InstanceState::Leaving && b.log.is_none())
    })
    .await;
    let ids: Vec<String> = a.ring_of(Role::Ingester).ring.ids().to_vec();
    assert_eq!(ids, ["a", "c"]);
}

#[tokio::test]
async fn a_dead_member_can_be_forgotten_by_hand() {
    let a = join("a", &[]).await;
    let (b, c) = (join("b", &[&a]).await, join("c", &[&a]).await);
    for member in [&a, &b, &c] {
        wait_until(member, |members| members.len() == 3).await;
    }
    a.forget("c");
    drop(c);
    wait_until(&a, |members| by_id(members, "c").is_some_and(|c| !c.is_alive)).await;
    a.forget("c");
    for member in [&a, &b] {
        wait_until(member, |members| by_id(members, "c").is_none()).await;
    }
    let again = join("c", &[&a]).await;
    for member in [&a, &b, &again] {
        wait_until(member, |members| by_id(members, "c").is_some_and(|c| c.is_alive)).await;
    }
}

#[tokio::test]
async fn a_silent_member_becomes_dead_and_is_forgotten() {
    let forgetful = |id: &str, others: &[&Membership]| MembershipSettings {
        forget_after: Duration::from_secs(2),
        ..settings(id, others)
    };
    let a = Membership::start(forgetful("a", &[]), own()).await.unwrap();
    let b = Membership::start(forgetful("b", &[&a]), own()).await.unwrap();
    b.set_state(InstanceState::Active);
    wait_until(&a, |members| by_id(members, "b").is_some_and(Member::is_active)).await;

    drop(b);
    wait_until(&a, |members| by_id(members, "b").is_some_and(Member::is_unhealthy)).await;
    assert_eq!(by_id(&a.members(), "b").unwrap().state, InstanceState::Active);
    assert!(a.ring_of(Role::Ingester).ring.is_empty());
    wait_until(&a, |members| by_id(members, "b").is_none()).await;
    assert!(by_id(&a.members(), "a").is_some_and(|a| a.is_alive));
}

#[tokio::test]
async fn leaving_returns_after_others_know() {
    let a = join("a", &[]).await;
    let (b, c) = (join("b", &[&a]).await, join("c", &[&a]).await);
    for member in [&a, &b, &c] {
        wait_until(member, |members| members.iter().filter(|it| it.is_alive).count() == 3).await;
    }
    c.leave().await;
    for other in [&a, &b] {
        let gossip = other.shared.gossip.lock().chitchat();
        let known = gossip.lock().await.node_states().values().find_map(|node| {
            (&*node.chitchat_id().node_id == "c").then(|| node.get(keys::STATE).map(str::to_owned))
        });
        assert_eq!(known, Some(Some("LEFT".to_owned())));
        wait_until(other, |members| {
            by_id(members, "c").is_some_and(|c| c.state == InstanceState::Left && !c.is_alive)
        })
        .await;
        assert!(!by_id(&other.members(), "c").unwrap().is_unhealthy());
    }
}

#[tokio::test]
async fn the_last_member_leaves_at_once_and_an_unreachable_one_delays_only_for_a_while() {
    let a = join("a", &[]).await;
    timeout(DEADLINE, a.leave()).await.unwrap();

    // `phi` is so large that `b` does not notice the death of `c` before it leaves.
    let slow = |id: &str, others: &[&Membership]| MembershipSettings {
        phi: 1e6,
        leave_timeout: Duration::from_millis(300),
        ..settings(id, others)
    };
    let b = Membership::start(slow("b", &[]), own()).await.unwrap();
    let c = Membership::start(slow("c", &[&b]), own()).await.unwrap();
    wait_until(&b, |members| members.len() == 2).await;
    drop(c);
    timeout(DEADLINE, b.leave()).await.unwrap();
}

#[tokio::test]
async fn after_a_restart_the_new_process_takes_the_place_of_the_old_one() {
    let a = join("a", &[]).await;
    let b = join("b", &[&a]).await;
    b.set_log(Some("old"));
    wait_until(&a, |members| by_id(members, "b").is_some_and(|b| b.log.is_some())).await;
    let started = by_id(&a.members(), "b").unwrap().registered;
    drop(b);
    let b = join("b", &[&a]).await;
    b.set_log(Some("new"));
    wait_until(&a, |members| {
        by_id(members, "b").is_some_and(|b| b.log.as_deref() == Some("new") && b.is_alive)
    })
    .await;
    assert!(by_id(&a.members(), "b").unwrap().registered > started);
    assert_eq!(a.members().len(), 2);
}

#[tokio::test]
async fn processes_with_one_id_stand_in_for_each_other() {
    let at = |port: u16| Own { address: format!("http://127.0.0.1:{port}"), ..own() };
    let other = join("host-2", &[]).await;
    let first = Membership::start(settings("host", &[&other]), at(1)).await.unwrap();
    let second = Membership::start(settings("host", &[&other]), at(2)).await.unwrap();
    for member in [&other, &first, &second] {
        member.set_state(InstanceState::Active);
    }
    for member in [&other, &first, &second] {
        wait_until(member, |all| all.iter().filter(|it| it.is_active()).count() == 3).await;
    }
    let ring = other.ring_of(Role::Ingester);
    assert_eq!(ring.ring.ids(), ["host", "host\0", "host-2"]);
    assert_eq!(
        ring.members.iter().map(|it| &*it.id).collect::<Vec<_>>(),
        ["host", "host", "host-2"]
    );
    assert_eq!(ring.ring.shares()[1], 0.0);

    second.leave().await;
    wait_until(&other, |all| all.len() == 2).await;
    let ring = other.ring_of(Role::Ingester);
    assert_eq!(ring.members[0].address, at(1).address);
    assert!(ring.ring.shares()[0] > 0.0);
}

#[tokio::test]
async fn clusters_with_other_labels_do_not_mix() {
    let a = join("a", &[]).await;
    let other = MembershipSettings { cluster_label: "other".to_owned(), ..settings("x", &[&a]) };
    let x = Membership::start(other, own()).await.unwrap();
    let b = join("b", &[&a, &x]).await;
    wait_until(&b, |members| members.len() == 2).await;
    wait_until(&a, |members| members.len() == 2).await;
    assert_eq!(x.members().len(), 1);
}

#[tokio::test]
async fn large_messages_reach_members_with_and_without_pieces() {
    let mut random = StdRng::seed_from_u64(1);
    let zone: String = (0..10_000).map(|_| random.random_range('a'..='z')).collect();
    let large = || Own { zone: zone.clone(), ..own() };
    let transports: [Box<dyn Transport>; 2] = [Box::new(SmallPackets), Box::new(UdpTransport)];
    for transport in transports {
        let a = Membership::start(settings("a", &[]), large()).await.unwrap();
        let b = Membership::start_on(transport, settings("b", &[&a]), large()).await.unwrap();
        for member in [&a, &b] {
            wait_until(member, |all| all.iter().filter(|it| it.zone == zone).count() == 2).await;
        }
    }
}

#[tokio::test]
async fn garbage_does_no_harm() {
    let a = join("a", &[]).await;
    let seed = skein_testkit::random::seed("garbage_does_no_harm");
    let mut random = StdRng::seed_from_u64(seed);
    let socket = tokio::net::UdpSocket::bind(LOOPBACK).await.unwrap();
    for round in 0..2000 {
        let mut datagram = vec![0; random.random_range(0..200)];
        random.fill_bytes(&mut datagram);
        // Every other datagram begins like a message of chitchat: magic number, version, kind.
        if round % 2 == 0 && datagram.len() >= 4 {
            let kind = [random.random_range(0..3), random.random_range(0..5)];
            datagram[..4].copy_from_slice(&[0x53, 0xb0, kind[0], kind[1]]);
        }
        socket.send_to(&datagram, a.gossip_address()).await.unwrap();
        tokio::task::yield_now().await;
    }
    let b = join("b", &[&a]).await;
    b.set_state(InstanceState::Active);
    wait_until(&a, |members| by_id(members, "b").is_some_and(Member::is_active)).await;
}

/// UDP whose sockets fail when the test says so.
struct FailingTransport(Arc<(AtomicBool, Notify)>);

struct FailingSocket {
    socket: Box<dyn Socket>,
    fail: Arc<(AtomicBool, Notify)>,
}

#[async_trait]
impl Transport for FailingTransport {
    async fn open(&self, address: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        anyhow::ensure!(!self.0.0.swap(false, Ordering::SeqCst), "the network is down");
        let socket = UdpTransport.open(address).await?;
        Ok(Box::new(FailingSocket { socket, fail: self.0.clone() }))
    }
}

#[async_trait]
impl Socket for FailingSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        self.socket.local_addr()
    }

    async fn send(&mut self, to: SocketAddr, it: ChitchatEnvelope) -> anyhow::Result<SendOutcome> {
        self.socket.send(to, it).await
    }

    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        tokio::select! {
            received = self.socket.recv() => received,
            () = self.fail.1.notified() => anyhow::bail!("the network is down"),
        }
    }
}

#[tokio::test]
async fn gossip_starts_again_after_a_failure() {
    let a = join("a", &[]).await;
    let fail: Arc<(AtomicBool, Notify)> = Arc::default();
    let transport = Box::new(FailingTransport(fail.clone()));
    let b = Membership::start_on(transport, settings("b", &[&a]), own()).await.unwrap();
    b.set_state(InstanceState::Active);
    wait_until(&b, |members| members.len() == 2).await;
    wait_until(&a, |members| by_id(members, "b").is_some_and(Member::is_active)).await;
    let before = (b.gossip_address(), by_id(&a.members(), "b").unwrap().registered);

    // The socket fails, and the first attempt to open another one as well.
    fail.0.store(true, Ordering::SeqCst);
    fail.1.notify_one();
    wait_until(&a, |members| {
        by_id(members, "b").is_some_and(|b| b.is_active() && b.registered > before.1)
    })
    .await;
    assert_eq!(b.gossip_address(), before.0);
    wait_until(&b, |members| by_id(members, "a").is_some_and(|a| a.is_alive)).await;
    a.set_state(InstanceState::Joining);
    wait_until(&b, |members| {
        by_id(members, "a").is_some_and(|a| a.state == InstanceState::Joining)
    })
    .await;
}

#[tokio::test]
async fn a_member_without_versions_begins_a_new_generation() {
    let a = join("a", &[]).await;
    let b = join("b", &[&a]).await;
    wait_until(&a, |members| members.len() == 2).await;
    let gossip = b.shared.gossip.lock().chitchat();
    gossip.lock().await.self_node_state().set_max_version(u64::MAX);
    b.set_state(InstanceState::Active);
    wait_until(&a, |members| by_id(members, "b").is_some_and(Member::is_active)).await;
}

#[tokio::test]
async fn wrong_settings_are_refused() {
    let good = settings("a", &[]);
    let everywhere = SocketAddr::from(([0, 0, 0, 0], 7946));
    for (wrong, expected) in [
        (MembershipSettings { instance_id: String::new(), ..good.clone() }, "instance id"),
        (MembershipSettings { advertise: everywhere, ..good.clone() }, "advertised address"),
        (MembershipSettings { tokens: 5000, ..good.clone() }, "tokens"),
        (MembershipSettings { interval: Duration::ZERO, ..good.clone() }, "interval"),
        (MembershipSettings { phi: f64::NAN, ..good.clone() }, "phi"),
    ] {
        let error = Membership::start(wrong, own()).await.err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
    // The error names an address that is already in use.
    let taken = Membership::start(good.clone(), own()).await.unwrap();
    let same = MembershipSettings { listen: taken.gossip_address(), ..good };
    let error = Membership::start(same, own()).await.err().unwrap().to_string();
    assert!(error.contains(&taken.gossip_address().to_string()), "{error}");
}
