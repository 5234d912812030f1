//! A private network with one host per process, made of network namespaces. Needs root.
//!
//! All packets pass a router, which can drop or reject them by source, destination and protocol.

use std::{net::Ipv4Addr, process::Command};

use super::ports::free_port;

pub struct Network {
    /// Unique among the tests on this machine.
    number: u16,
    hosts: usize,
}

fn ip(arguments: &str) {
    let output = Command::new("ip").args(arguments.split(' ')).output().expect("install iproute2");
    assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
}

impl Network {
    /// Makes a network with up to 14 hosts.
    pub fn new(hosts: usize) -> Self {
        let network = Self { number: free_port(), hosts };
        let (router, gateway) = (network.router(), network.address_of(15));
        ip(&format!("netns add {router}"));
        ip(&format!("netns exec {router} sysctl -qw net.ipv4.ip_forward=1"));
        for host in 0..=hosts {
            let (name, address) = (network.namespace(host), network.address_of(host));
            let inside = if host < hosts { format!("-n {name} ") } else { String::new() };
            if host < hosts {
                ip(&format!("netns add {name}"));
                ip(&format!("{inside}link set lo up"));
            }
            ip(&format!(
                "{inside}link add {name} up type veth peer name host{host} netns {router}"
            ));
            ip(&format!("-n {router} address add {gateway} peer {address} dev host{host}"));
            ip(&format!("-n {router} link set host{host} up"));
            ip(&format!("{inside}address add {address} peer {gateway} dev {name}"));
            ip(&format!("{inside}route add {}/28 via {gateway}", network.address_of(0)));
        }
        network
    }

    fn router(&self) -> String {
        format!("skein{}", self.number)
    }

    pub fn namespace(&self, host: usize) -> String {
        format!("skein{}-{host}", self.number)
    }

    /// The addresses are of the range that RFC 2544 reserves for tests.
    pub fn address_of(&self, host: usize) -> Ipv4Addr {
        Ipv4Addr::from_bits(
            Ipv4Addr::new(198, 18, 0, 0).to_bits()
                + u32::from(self.number % 8192) * 16
                + host as u32,
        )
    }

    /// Returns the address of the test itself.
    pub fn own_address(&self) -> Ipv4Addr {
        self.address_of(self.hosts)
    }

    /// Adds a rule, such as `ipproto udp blackhole`, for the packets from one host to another.
    pub fn cut(&self, from: usize, to: usize, rule: &str) {
        ip(&format!(
            "-n {} rule add from {} to {} protocol static {rule}",
            self.router(),
            self.address_of(from),
            self.address_of(to)
        ));
    }

    pub fn heal(&self) {
        ip(&format!("-n {} rule flush protocol static", self.router()));
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for name in (0..self.hosts).map(|host| self.namespace(host)).chain([self.router()]) {
            drop(Command::new("ip").args(["netns", "delete", &name]).output());
        }
    }
}
