//! Finds the client behind a gateway, for the log.
//!
//! A gateway appends the address of its client to `X-Forwarded-For`. Everybody can send this
//! header, so it counts only if the connection comes from a gateway that the configuration trusts.
//! The header is read from its end: the last address was written by the nearest gateway, the one
//! before it by the next one, and the first address that is no trusted gateway is the client.

use std::{
    net::{IpAddr, SocketAddr},
    str::FromStr,
};

use axum::http::HeaderMap;
use skein_base::error::{Error, Result};

const FORWARDED_FOR: &str = "x-forwarded-for";

/// An address, or a network such as `10.0.0.0/8`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Network {
    address: IpAddr,
    /// How many bits at the start of an address decide whether it belongs to the network.
    prefix_bits: u32,
}

impl FromStr for Network {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let parse = || {
            let (address, prefix) = match text.split_once('/') {
                Some((address, prefix)) => (address, Some(prefix)),
                None => (text, None),
            };
            let address: IpAddr = address.parse().ok()?;
            let bits = bits(address);
            let prefix_bits = prefix.map_or(Some(bits), |prefix| prefix.parse().ok())?;
            (prefix_bits <= bits).then_some(Self { address, prefix_bits })
        };
        parse().ok_or_else(|| {
            Error::invalid(format!(
                "'{text}' is neither an address nor a network, such as 10.0.0.0/8"
            ))
        })
    }
}

fn bits(address: IpAddr) -> u32 {
    if address.is_ipv4() { 32 } else { 128 }
}

impl Network {
    fn contains(&self, address: IpAddr) -> bool {
        let difference = match (self.address, address) {
            (IpAddr::V4(own), IpAddr::V4(other)) => u128::from(own.to_bits() ^ other.to_bits()),
            (IpAddr::V6(own), IpAddr::V6(other)) => own.to_bits() ^ other.to_bits(),
            _ => return false,
        };
        // For `::/0`, this shifts by all 128 bits, which `>>` does not allow.
        difference.checked_shr(bits(address) - self.prefix_bits).unwrap_or_default() == 0
    }
}

/// The sender of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sender {
    /// The other end of the connection.
    peer: SocketAddr,
    /// The client, if the other end is a trusted gateway that names it.
    client: Option<IpAddr>,
}

impl Sender {
    /// Finds who sends a request with `headers` over a connection from `peer`.
    pub(super) fn new(peer: SocketAddr, headers: &HeaderMap, gateways: &[Network]) -> Self {
        let is_gateway = |address| gateways.iter().any(|network| network.contains(address));
        let (mut nearest, mut client) = (peer.ip().to_canonical(), None);
        for value in headers.get_all(FORWARDED_FOR).iter().rev() {
            for named in value.to_str().unwrap_or_default().rsplit(',') {
                let Some(address) = address(named.trim()).filter(|_| is_gateway(nearest)) else {
                    return Self { peer, client };
                };
                (nearest, client) = (address, Some(address));
            }
        }
        Self { peer, client }
    }

    /// Returns the address of the client. Its port is known only without a gateway.
    pub(super) fn client(&self) -> String {
        self.client.map_or_else(|| self.peer.to_string(), |client| client.to_string())
    }

    /// Returns the gateway that has named the client.
    pub(super) fn gateway(&self) -> Option<String> {
        self.client.map(|_| self.peer.to_string())
    }
}

/// Reads an address, to which some gateways add the port.
fn address(text: &str) -> Option<IpAddr> {
    let with_port = || text.parse().ok().map(|address: SocketAddr| address.ip());
    text.parse().ok().or_else(with_port).map(|address: IpAddr| address.to_canonical())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn a_network_has_the_addresses_with_its_prefix() {
        let check = |network: &str, address: &str, expected| {
            let network: Network = network.parse().unwrap();
            let found = network.contains(address.parse().unwrap());
            assert_eq!(found, expected, "{network:?} {address}");
        };
        check("10.0.0.0/8", "10.255.0.1", true);
        check("10.0.0.0/8", "11.0.0.0", false);
        check("10.1.2.3", "10.1.2.3", true);
        check("10.1.2.3", "10.1.2.2", false);
        check("0.0.0.0/0", "192.0.2.1", true);
        check("0.0.0.0/0", "2001:db8::1", false);
        check("2001:db8::/33", "2001:db8:7fff::", true);
        check("2001:db8::/33", "2001:db8:8000::", false);
        check("::/0", "2001:db8::1", true);
        for wrong in ["", "gateway", "10.0.0.0/33", "10.0.0.0/-1", "10.0.0.0/", "::1/129", "10/8"] {
            assert!(wrong.parse::<Network>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_trusted_gateways_name_the_client() {
        let gateways: [Network; 2] =
            ["10.0.0.0/24", "2001:db8::1"].map(|network| network.parse().unwrap());
        let check = |peer: &str, headers: &[&'static str], client: &str, gateway: Option<&str>| {
            let mut map = HeaderMap::new();
            for &value in headers {
                map.append(FORWARDED_FOR, HeaderValue::from_static(value));
            }
            let sender = Sender::new(peer.parse().unwrap(), &map, &gateways);
            assert_eq!((sender.client().as_str(), sender.gateway().as_deref()), (client, gateway));
        };
        let gateway = "10.0.0.1:5000";
        check(gateway, &[], gateway, None);
        check("192.0.2.1:5000", &["198.51.100.1"], "192.0.2.1:5000", None);
        check(gateway, &["198.51.100.1"], "198.51.100.1", Some(gateway));
        // The client has sent the header itself, and the gateway has appended to it.
        check(gateway, &["203.0.113.9, 198.51.100.1"], "198.51.100.1", Some(gateway));
        check(gateway, &["203.0.113.9", "198.51.100.1"], "198.51.100.1", Some(gateway));
        // Two gateways.
        check(gateway, &["198.51.100.1, 10.0.0.2"], "198.51.100.1", Some(gateway));
        check(gateway, &["unknown, 10.0.0.2"], "10.0.0.2", Some(gateway));
        check(gateway, &["nobody"], gateway, None);
        // A socket that accepts both IPv4 and IPv6 shows IPv4 addresses like this.
        let mapped = "[::ffff:10.0.0.1]:5000";
        check(mapped, &["198.51.100.1:443"], "198.51.100.1", Some(mapped));
        check(
            "[2001:db8::1]:5000",
            &["[2001:db8::2]:1"],
            "2001:db8::2",
            Some("[2001:db8::1]:5000"),
        );
    }
}
