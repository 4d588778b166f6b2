//! `HOST:PORT` addresses, where the host may be a DNS name.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

/// An IP address or a DNS name, and a port.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct HostPort {
    host: HostPart,
    port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum HostPart {
    Ip(IpAddr),
    Name(String),
}

/// Why a string is not `host:port`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HostPortError {
    #[error("expected HOST:PORT, where HOST is a DNS name or an IP address")]
    Shape,
    #[error("the port must be a number from 1 to 65535")]
    Port,
}

impl HostPort {
    /// Parses `HOST:PORT`, or `HOST` with the default `port`.
    pub(crate) fn with_default_port(text: &str, port: u16) -> Result<Self, HostPortError> {
        let host = text
            .parse()
            .ok()
            .map(HostPart::Ip)
            .or_else(|| HostPart::parse(text));
        host.map_or_else(|| text.parse(), |host| Ok(Self { host, port }))
    }

    /// The host, as in a certificate: without brackets or port.
    pub(crate) fn host(&self) -> String {
        match &self.host {
            HostPart::Ip(ip) => ip.to_string(),
            HostPart::Name(name) => name.clone(),
        }
    }

    pub(crate) const fn port(&self) -> u16 {
        self.port
    }

    /// Whether connecting to this address would reach a local socket bound to `address`, as far as
    /// can be determined without DNS.
    pub(crate) fn reaches(&self, address: SocketAddr) -> bool {
        let is_same_host = match &self.host {
            HostPart::Ip(ip) => *ip == address.ip(),
            HostPart::Name(_) => self.is_loopback() && address.ip().is_loopback(),
        };
        self.port == address.port()
            && (is_same_host || self.is_loopback() && address.ip().is_unspecified())
    }

    /// True if only this machine can reach it.
    pub(crate) fn is_loopback(&self) -> bool {
        match &self.host {
            HostPart::Ip(ip) => ip.is_loopback(),
            HostPart::Name(name) => {
                let name = name.strip_suffix('.').unwrap_or(name);
                name.eq_ignore_ascii_case("localhost")
            }
        }
    }

    /// True for `0.0.0.0` and `[::]`, which one can listen on but not connect to.
    pub(crate) const fn is_unspecified(&self) -> bool {
        match &self.host {
            HostPart::Ip(ip) => ip.is_unspecified(),
            HostPart::Name(_) => false,
        }
    }
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> Self {
        Self {
            host: HostPart::Ip(address.ip()),
            port: address.port(),
        }
    }
}

impl FromStr for HostPort {
    type Err = HostPortError;

    fn from_str(input: &str) -> Result<Self, HostPortError> {
        let (host, port) = input.rsplit_once(':').ok_or(HostPortError::Shape)?;
        let port = match port.parse() {
            Ok(0) | Err(_) => return Err(HostPortError::Port),
            Ok(port) => port,
        };
        let host = HostPart::parse(host).ok_or(HostPortError::Shape)?;
        Ok(Self { host, port })
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            HostPart::Ip(IpAddr::V4(ip)) => write!(f, "{ip}:{}", self.port),
            HostPart::Ip(IpAddr::V6(ip)) => write!(f, "[{ip}]:{}", self.port),
            HostPart::Name(name) => write!(f, "{name}:{}", self.port),
        }
    }
}

impl HostPart {
    fn parse(host: &str) -> Option<Self> {
        if let Some(inner) = host.strip_prefix('[') {
            let ip: Ipv6Addr = inner.strip_suffix(']')?.parse().ok()?;
            return Some(Self::Ip(ip.to_canonical()));
        }
        if let Ok(ip) = host.parse() {
            return Some(Self::Ip(IpAddr::V4(ip)));
        }
        is_dns_name(host).then(|| Self::Name(host.to_owned()))
    }
}

/// Whether `name` consists of labels of letters, digits, hyphens and underscores. A numeric last
/// label is rejected as a mistyped IPv4 address.
fn is_dns_name(name: &str) -> bool {
    let label_is_valid = |label: &str| {
        (1..=63).contains(&label.len())
            && label
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'))
    };
    let name = name.strip_suffix('.').unwrap_or(name);
    let last_label = name.rsplit('.').next().unwrap_or_default();
    name.len() <= 253
        && name.split('.').all(label_is_valid)
        && !last_label.bytes().all(|b| b.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_addresses_parse_and_invalid_ones_do_not() {
        for good in [
            "127.0.0.1:7371",
            "[::1]:7371",
            "node-1.internal:1",
            "localhost:65535",
        ] {
            assert_eq!(good.parse::<HostPort>().unwrap().to_string(), good);
        }
        for (bad, error) in [
            ("node1", HostPortError::Shape),
            (":7371", HostPortError::Shape),
            ("::1:7371", HostPortError::Shape),
            ("10.0.0:7371", HostPortError::Shape),
            ("300.0.0.1:7371", HostPortError::Shape),
            ("http://node1:7371", HostPortError::Shape),
            ("node1:0", HostPortError::Port),
            ("node1:70000", HostPortError::Port),
        ] {
            assert_eq!(bad.parse::<HostPort>(), Err(error), "{bad}");
        }
    }

    #[test]
    fn contract_a2_loopback_is_recognised() {
        for (address, loopback) in [
            ("127.0.0.1:1", true),
            ("127.8.8.8:1", true),
            ("[::1]:1", true),
            ("LocalHost:1", true),
            ("localhost.:1", true),
            ("[::ffff:127.0.0.1]:1", true),
            ("0.0.0.0:1", false),
            ("node1:1", false),
            ("localhost.example:1", false),
        ] {
            let address: HostPort = address.parse().unwrap();
            assert_eq!(address.is_loopback(), loopback, "{address}");
        }
    }
}
