//! Chooses the proxy of an outgoing request from `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`.
//!
//! The variables mean what they mean in Go, because Tempo's users have written them for it. The HTTP
//! library reads them as curl does: it proxies loopback addresses, obeys `ALL_PROXY`, and knows neither
//! ports nor `*.` in `NO_PROXY`. Unlike in Go, metadata services are always reached directly, since
//! a proxy would return the credentials of its own machine.

mod client;

use std::{fmt, net::IpAddr, sync::LazyLock};

pub(crate) use client::ProxyConnector;
use url::{Host, Url};

use crate::environment::Environment;

const GOOGLE_METADATA_HOST: &str = "metadata.google.internal";

/// The proxies that the environment names, and the hosts that bypass them.
#[derive(Debug, Default)]
pub struct Proxies {
    http: Option<Proxy>,
    https: Option<Proxy>,
    bypass: NoProxy,
}

/// A proxy. It is displayed as a hint for error messages, without its password.
pub struct Proxy {
    variable: &'static str,
    url: Url,
}

/// A list in the syntax of `NO_PROXY`.
#[derive(Debug, Default)]
pub struct NoProxy(Vec<(Hosts, Option<u16>)>);

#[derive(Debug)]
enum Hosts {
    All,
    /// An address, and the length of the prefix that must match.
    Network(IpAddr, u32),
    /// The subdomains of a name, which is stored with a leading dot.
    Subdomains(String),
    /// A name and its subdomains.
    Domain(String),
}

impl Proxies {
    /// Returns the proxies of this process. The first call warns of variables that have no effect.
    pub fn of_process() -> &'static Self {
        static PROXIES: LazyLock<Proxies> =
            LazyLock::new(|| Proxies::of(&Environment::of_process()));
        &PROXIES
    }

    fn of(environment: &Environment) -> Self {
        let http = Proxy::of(environment, ["HTTP_PROXY", "http_proxy"]);
        let https = Proxy::of(environment, ["HTTPS_PROXY", "https_proxy"]);
        if http.is_none()
            && https.is_none()
            && environment.first(&["ALL_PROXY", "all_proxy"]).is_some()
        {
            tracing::warn!("ALL_PROXY is ignored; set HTTPS_PROXY or HTTP_PROXY to use a proxy");
        }
        let bypass = preferred(environment, ["NO_PROXY", "no_proxy"]).map_or("", |(_, list)| list);
        Self { http, https, bypass: NoProxy::parse(bypass) }
    }

    /// Returns the proxy for requests to `url`, or None if they are sent directly.
    pub fn of_url(&self, url: &Url) -> Option<&Proxy> {
        let proxy = if url.scheme() == "https" { &self.https } else { &self.http };
        proxy.as_ref().filter(|_| !is_local(url) && !self.bypass.contains(url))
    }
}

/// Returns the name and the value of the first spelling of a variable that is set, and warns if the
/// other differs. Go has long preferred the upper case, but its newer `x/net` prefers the lower one.
fn preferred<'a>(
    environment: &'a Environment,
    [upper, lower]: [&'static str; 2],
) -> Option<(&'static str, &'a str)> {
    let Some(value) = environment.get(upper) else {
        return Some((lower, environment.get(lower)?));
    };
    if environment.get(lower).is_some_and(|other| other != value) {
        tracing::warn!("{lower} is ignored: {upper} is set to another value");
    }
    Some((upper, value))
}

/// Returns true for the addresses that mean another machine to a proxy.
fn is_local(url: &Url) -> bool {
    match address_of(url) {
        Some(IpAddr::V4(address)) => address.is_loopback() || address.is_link_local(),
        Some(IpAddr::V6(address)) => address.is_loopback() || address.is_unicast_link_local(),
        None => matches!(url.host_str(), Some("localhost" | GOOGLE_METADATA_HOST)),
    }
}

fn address_of(url: &Url) -> Option<IpAddr> {
    match url.host()? {
        Host::Ipv4(address) => Some(IpAddr::V4(address)),
        Host::Ipv6(address) => Some(IpAddr::V6(address).to_canonical()),
        Host::Domain(_) => None,
    }
}

impl Proxy {
    fn of(environment: &Environment, variables: [&'static str; 2]) -> Option<Self> {
        let (variable, value) = preferred(environment, variables)?;
        let scheme = if value.contains("://") { "" } else { "http://" };
        let url = Url::parse(&format!("{scheme}{}", value.trim())).ok();
        let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
        if url.is_none() {
            tracing::warn!(
                "{variable} is ignored: it must be a URL such as http://proxy:3128; SOCKS is not supported"
            );
        }
        Some(Self { variable, url: url? })
    }

    /// Returns its address, with its credentials.
    pub fn url(&self) -> &Url {
        &self.url
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "sent through the proxy {} in {}; to connect directly, add the host to NO_PROXY",
            self.url.origin().ascii_serialization(),
            self.variable
        )
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.variable)
    }
}

impl NoProxy {
    /// Reads hosts, domains and networks that are separated by commas. Malformed ones match nothing.
    pub fn parse(list: &str) -> Self {
        let entries = list.split(',').map(|entry| entry.trim().to_lowercase());
        Self(entries.filter_map(|entry| parse_entry(&entry)).collect())
    }

    /// Returns true if requests to `url` bypass the proxy.
    pub fn contains(&self, url: &Url) -> bool {
        self.0.iter().any(|(hosts, port)| {
            (port.is_none() || *port == url.port_or_known_default()) && hosts.contain(url)
        })
    }
}

fn parse_entry(entry: &str) -> Option<(Hosts, Option<u16>)> {
    if entry == "*" {
        return Some((Hosts::All, None));
    }
    if let Some((address, bits)) = entry.split_once('/') {
        return Some((Hosts::Network(address.parse().ok()?, bits.parse().ok()?), None));
    }
    let (host, port) = match entry.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
            (host, Some(port.parse().ok()?))
        }
        _ => (entry, None),
    };
    let name = host.strip_prefix('*').filter(|rest| rest.starts_with('.')).unwrap_or(host);
    let hosts = match host.trim_matches(['[', ']']).parse() {
        Ok(address) => Hosts::Network(address, u128::BITS),
        Err(_) if name.is_empty() => return None,
        Err(_) if name.starts_with('.') => Hosts::Subdomains(name.to_owned()),
        Err(_) => Hosts::Domain(name.to_owned()),
    };
    Some((hosts, port))
}

impl Hosts {
    fn contain(&self, url: &Url) -> bool {
        let name = url.domain().unwrap_or_default();
        match self {
            Self::All => true,
            Self::Subdomains(suffix) => name.ends_with(suffix.as_str()),
            Self::Domain(domain) => name
                .strip_suffix(domain.as_str())
                .is_some_and(|rest| rest.is_empty() || rest.ends_with('.')),
            Self::Network(network, bits) => match (network, address_of(url)) {
                (IpAddr::V4(network), Some(IpAddr::V4(address))) => {
                    (network.to_bits() ^ address.to_bits()).leading_zeros() >= u32::BITS.min(*bits)
                }
                (IpAddr::V6(network), Some(IpAddr::V6(address))) => {
                    (network.to_bits() ^ address.to_bits()).leading_zeros() >= *bits
                }
                _ => false,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn chosen(variables: &[(&str, &str)], url: &str) -> Option<String> {
        let proxies = Proxies::of(&variables.iter().copied().collect());
        proxies.of_url(&url.parse().unwrap()).map(|proxy| proxy.url.to_string())
    }

    #[test]
    fn each_scheme_has_its_own_variable() {
        let variables = [("HTTP_PROXY", ""), ("http_proxy", "plain:3128"), ("ALL_PROXY", "all")];
        assert_eq!(chosen(&variables, "http://store").unwrap(), "http://plain:3128/");
        assert_eq!(chosen(&variables, "https://store"), None);
        assert_eq!(chosen(&[("HTTPS_PROXY", "http://[")], "https://store"), None);
    }

    #[test]
    fn local_and_listed_hosts_are_reached_directly() {
        let list = " Example.com,.svc ,*.local,minio:9000,10.0.0.0/8,192.0.2.1:80,fd00::/8,[2001:db8::1]:81,,x/y";
        let variables = [("HTTP_PROXY", "proxy"), ("no_proxy", list)];
        let direct = "localhost:1 127.8.0.1 [::1] 169.254.0.1 example.com s3.EXAMPLE.com:1 a.b.svc \
                      a.local minio:9000 10.255.0.1 192.0.2.1 [fd12::1] [2001:db8::1]:81";
        let proxied =
            "badexample.com svc local minio 11.0.0.1 192.0.2.1:81 192.0.2.2 [2001:db8::1]";
        for (hosts, is_direct) in [(direct, true), (proxied, false)] {
            for host in hosts.split_whitespace() {
                let proxy = chosen(&variables, &format!("http://{host}/"));
                assert_eq!(proxy.is_none(), is_direct, "{host}");
            }
        }
        assert_eq!(chosen(&[("HTTP_PROXY", "proxy"), ("NO_PROXY", "*")], "http://192.0.2.1"), None);
    }

    #[test]
    fn the_password_of_a_proxy_is_not_shown() {
        let environment = [("HTTPS_PROXY", "user:hunter2@proxy:3128")].into_iter().collect();
        let proxy = Proxies::of(&environment).https.unwrap();
        let shown = format!("{proxy} {proxy:?}");
        assert!(shown.contains("http://proxy:3128 in HTTPS_PROXY") && !shown.contains("hunter2"));
    }
}
