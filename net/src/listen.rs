//! Opens the listening sockets of Skein's servers.
//!
//! [`listen`] interprets an address like Go programs do, because existing configurations were
//! written for Tempo and the OpenTelemetry collector:
//!
//! | endpoint | listens on |
//! |---|---|
//! | `:4317`, `0.0.0.0:4317`, `[::]:4317` | all addresses of the host, IPv4 and IPv6 |
//! | `localhost:4317` | `127.0.0.1` and `::1`, since some clients try only one of them |
//! | `tempo:4317` | all addresses of this name that belong to the host |
//! | `10.0.0.1:4317`, `[fe80::1]:4317` | this address |
//!
//! On a host without IPv6, only IPv4 is used. Port 0 selects a free port, the same one on every
//! address.

use std::{
    io::{self, ErrorKind},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
};

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, lookup_host};

/// The most connections that wait in the system's queue to be accepted.
const BACKLOG: i32 = 1024;

/// How many free ports are tried to find one that is free on every address.
const PORTS_TRIED_MAX: usize = 20;

/// The sockets of one endpoint. All have the same port.
#[derive(Debug)]
pub struct Listeners {
    /// The first address, with the actual port.
    pub address: SocketAddr,
    /// One socket per address. If the endpoint means all addresses, a single socket accepts IPv4
    /// and IPv6.
    pub sockets: Vec<TcpListener>,
}

/// Listens on `endpoint`, a `host:port`. Errors: the message has the endpoint and the reason.
pub async fn listen(endpoint: &str) -> io::Result<Listeners> {
    let opened = match addresses(endpoint).await {
        Ok(addresses) => open(&addresses, bind),
        Err(error) => Err(error),
    };
    opened.map_err(|error| {
        let reason = match error.kind() {
            ErrorKind::AddrInUse => {
                "address already in use: is another Skein, Tempo or collector running?".to_owned()
            }
            ErrorKind::AddrNotAvailable => {
                "this host has no such address; use 0.0.0.0 to listen on all interfaces".to_owned()
            }
            _ => error.to_string(),
        };
        io::Error::new(error.kind(), format!("cannot listen on {endpoint}: {reason}"))
    })
}

/// Returns the addresses of an endpoint, IPv4 first.
async fn addresses(endpoint: &str) -> io::Result<Vec<SocketAddr>> {
    let parts =
        endpoint.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let Some((host, port)) = parts else {
        return Err(io::Error::new(
            ErrorKind::InvalidInput,
            "expected HOST:PORT, such as 0.0.0.0:4317",
        ));
    };
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    if host.is_empty() {
        return Ok(vec![(Ipv4Addr::UNSPECIFIED, port).into()]);
    }
    if host.eq_ignore_ascii_case("localhost") {
        // Do not look up this name: many hosts files have only one of the two addresses, while
        // clients try the other.
        return Ok(vec![(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()]);
    }
    let mut addresses: Vec<_> = lookup_host((host, port)).await?.collect();
    addresses.sort();
    addresses.dedup();
    Ok(addresses)
}

fn open(
    addresses: &[SocketAddr],
    bind: impl Fn(SocketAddr) -> io::Result<TcpListener>,
) -> io::Result<Listeners> {
    if let [address] = addresses
        && address.ip().is_unspecified()
    {
        return open_everywhere(*address, bind);
    }
    let mut ports_left =
        if addresses.iter().all(|address| address.port() == 0) { PORTS_TRIED_MAX } else { 1 };
    loop {
        let (listeners, taken) = open_each(addresses, &bind)?;
        ports_left -= 1;
        match taken {
            Some(_) if ports_left > 0 => {}
            Some(taken) => {
                let address = listeners.address;
                tracing::warn!(
                    "listening on {address}, but another process listens on {taken} and receives \
                     the connections to that address"
                );
                return Ok(listeners);
            }
            None => return Ok(listeners),
        }
    }
}

/// Opens one socket for all addresses of the host. It accepts IPv4 and IPv6, or only IPv4 on a host
/// without IPv6.
fn open_everywhere(
    asked: SocketAddr,
    bind: impl Fn(SocketAddr) -> io::Result<TcpListener>,
) -> io::Result<Listeners> {
    let socket = match bind((Ipv6Addr::UNSPECIFIED, asked.port()).into()) {
        Err(error) if error.kind() != ErrorKind::AddrInUse => {
            bind((Ipv4Addr::UNSPECIFIED, asked.port()).into())?
        }
        bound => bound?,
    };
    let mut address = socket.local_addr()?;
    if asked.is_ipv4() {
        address.set_ip(asked.ip());
    }
    Ok(Listeners { address, sockets: vec![socket] })
}

/// Opens a socket for each address. Addresses that the host does not have are skipped, for example
/// `::1` if IPv6 is turned off. If the port is in use on another address than the first, this
/// address is returned too. Errors: the port is in use on the first address, or no address could be
/// bound.
fn open_each(
    addresses: &[SocketAddr],
    bind: impl Fn(SocketAddr) -> io::Result<TcpListener>,
) -> io::Result<(Listeners, Option<SocketAddr>)> {
    let mut opened: Option<Listeners> = None;
    let (mut taken, mut problem) =
        (None, io::Error::new(ErrorKind::NotFound, "the host has no address"));
    for &(mut wanted) in addresses {
        if let Some(opened) = &opened {
            wanted.set_port(opened.address.port());
        }
        match (bind(wanted), &mut opened) {
            (Ok(socket), Some(opened)) => opened.sockets.push(socket),
            (Ok(socket), None) => {
                opened = Some(Listeners { address: socket.local_addr()?, sockets: vec![socket] })
            }
            (Err(error), None) if error.kind() == ErrorKind::AddrInUse => return Err(error),
            (Err(error), Some(_)) if error.kind() == ErrorKind::AddrInUse => taken = Some(wanted),
            (Err(error), _) => problem = error,
        }
    }
    opened.map(|opened| (opened, taken)).ok_or(problem)
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // On Windows this option would let two processes share a port.
    #[cfg(not(windows))]
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::IpAddr;

    use tokio::net::TcpStream;

    use super::*;

    const V4: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    const V6: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

    /// Returns the loopback addresses of this machine. The system tests require IPv6.
    fn loopback() -> Vec<IpAddr> {
        if std::net::TcpListener::bind((V6, 0)).is_ok() { vec![V4, V6] } else { vec![V4] }
    }

    /// Returns the loopback addresses that accept connections on the port of `listeners`.
    async fn reached(listeners: &Listeners) -> Vec<IpAddr> {
        let mut reached = Vec::new();
        for ip in [V4, V6] {
            if TcpStream::connect((ip, listeners.address.port())).await.is_ok() {
                reached.push(ip);
            }
        }
        reached
    }

    #[tokio::test]
    async fn every_way_to_write_all_addresses_takes_both_families() {
        let expected = loopback();
        for (endpoint, shown) in [(":0", "0.0.0.0"), ("0.0.0.0:0", "0.0.0.0"), ("[::]:0", "::")] {
            let listeners = listen(endpoint).await.unwrap();
            assert_eq!(reached(&listeners).await, expected, "{endpoint}");
            if expected.len() == 2 {
                assert_eq!(listeners.address.ip().to_string(), shown, "{endpoint}");
            }
        }
    }

    #[tokio::test]
    async fn localhost_is_both_loopback_addresses_on_one_port() {
        let expected = loopback();
        let listeners = listen("localhost:0").await.unwrap();
        assert_eq!((reached(&listeners).await, listeners.address.ip()), (expected, V4));
        assert_eq!(
            reached(&listen("127.0.0.1:0").await.unwrap()).await,
            [V4],
            "an address is only itself"
        );
    }

    #[tokio::test]
    async fn a_host_without_ipv6_listens_on_ipv4() {
        let without_ipv6 = |address: SocketAddr| match address {
            SocketAddr::V4(_) => bind(address),
            SocketAddr::V6(_) => {
                Err(io::Error::new(ErrorKind::Unsupported, "address family not supported"))
            }
        };
        for endpoint in [":0", "0.0.0.0:0", "[::]:0", "localhost:0"] {
            let listeners = open(&addresses(endpoint).await.unwrap(), without_ipv6).unwrap();
            assert_eq!(
                (reached(&listeners).await, listeners.sockets.len()),
                (vec![V4], 1),
                "{endpoint}"
            );
            assert!(listeners.address.is_ipv4(), "{endpoint}");
        }
        let error = open(&addresses("[::1]:0").await.unwrap(), without_ipv6).unwrap_err();
        assert_eq!(error.to_string(), "address family not supported");
    }

    #[tokio::test]
    async fn a_port_is_sought_that_is_free_on_every_address() {
        let refusals = std::cell::Cell::new(3);
        let taken_at_first = |address: SocketAddr| {
            if address.ip() == V4 {
                return bind(address);
            }
            refusals.set(refusals.get() - 1);
            if refusals.get() > 0 { Err(ErrorKind::AddrInUse.into()) } else { bind((V4, 0).into()) }
        };
        let listeners = open(&addresses("localhost:0").await.unwrap(), taken_at_first).unwrap();
        assert_eq!((listeners.sockets.len(), refusals.get()), (2, 0));
    }

    #[tokio::test]
    async fn errors_name_the_endpoint_and_the_reason() {
        let held = listen("127.0.0.1:0").await.unwrap();
        for host in ["127.0.0.1", "localhost", "0.0.0.0", ""] {
            let endpoint = format!("{host}:{}", held.address.port());
            let error = listen(&endpoint).await.unwrap_err().to_string();
            assert_eq!(
                error,
                format!(
                    "cannot listen on {endpoint}: address already in use: is another Skein, Tempo or collector running?"
                )
            );
        }
        for endpoint in
            ["", "4317", "localhost", "localhost:", "localhost:70000", "http://localhost"]
        {
            let error = listen(endpoint).await.unwrap_err().to_string();
            assert_eq!(
                error,
                format!("cannot listen on {endpoint}: expected HOST:PORT, such as 0.0.0.0:4317")
            );
        }
        // 192.0.2.0/24 is reserved for documentation, so no host has such an address.
        let error = listen("192.0.2.1:0").await.unwrap_err().to_string();
        assert!(error.contains("192.0.2.1:0: this host has no such address"), "{error}");
    }
}
