//! Which remote domains and IP addresses federation may connect to.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use switchyard_listener::Domain;

/// Which local domains may federate with which remote domains, in both directions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FederationPolicy {
    /// `default_policy = "deny"`
    pub(crate) denies: bool,
    /// `host_policy`: whether each of these remote domains is allowed.
    pub(crate) hosts: BTreeMap<Domain, bool>,
    /// `host_config.s2s`: replaces the two fields above for a local host and its subdomains.
    /// `None`: the host uses them.
    pub(crate) by_host: BTreeMap<Domain, Option<Self>>,
    /// `host_config.s2s` of host types. Their domains are unknown, so they restrict all domains
    /// outside `by_host`.
    pub(crate) by_host_type: BTreeMap<String, Self>,
}

impl FederationPolicy {
    /// Whether some local domain may federate with `remote`.
    pub(crate) fn admits(&self, remote: &Domain) -> bool {
        self.allows(remote)
            || self
                .by_host
                .values()
                .flatten()
                .any(|host| host.allows(remote))
    }

    /// Whether `local` may federate with `remote`.
    pub(crate) fn admits_pair(&self, local: &Domain, remote: &Domain) -> bool {
        let parents = self.by_host.iter().filter(|(host, _)| {
            let prefix = local.as_str().strip_suffix(host.as_str());
            prefix.is_some_and(|prefix| prefix.is_empty() || prefix.ends_with('.'))
        });
        match parents.max_by_key(|(host, _)| host.as_str().len()) {
            Some((_, policy)) => policy.as_ref().unwrap_or(self).allows(remote),
            None => {
                self.allows(remote)
                    && self
                        .by_host_type
                        .values()
                        .all(|policy| policy.allows(remote))
            }
        }
    }

    /// Whether the result depends on the local domain.
    pub(crate) fn is_per_host(&self) -> bool {
        !self.by_host.is_empty() || !self.by_host_type.is_empty()
    }

    /// The hosts and host types that have their own policy.
    pub(crate) fn overrides(&self) -> impl Iterator<Item = (&str, &Self)> {
        let hosts = self
            .by_host
            .iter()
            .filter_map(|(host, policy)| Some((host.as_str(), policy.as_ref()?)));
        hosts.chain(
            self.by_host_type
                .iter()
                .map(|(name, policy)| (name.as_str(), policy)),
        )
    }

    fn allows(&self, remote: &Domain) -> bool {
        self.hosts.get(remote).copied().unwrap_or(!self.denies)
    }
}

/// As `check-config` prints it.
impl fmt::Display for FederationPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, policy) in self.overrides() {
            write!(f, "{name} (host_config.s2s): {policy}; ")?;
        }
        if self.is_per_host() {
            f.write_str("other hosts: ")?;
        }
        let exceptions = self
            .hosts
            .iter()
            .filter(|(_, allows)| **allows == self.denies);
        let exceptions: Vec<_> = exceptions.map(|(host, _)| host.as_str()).collect();
        match (self.denies, &*exceptions.join(", ")) {
            (false, "") => f.write_str("federation allowed"),
            (true, "") => f.write_str("federation denied"),
            (false, denied) => write!(f, "federation allowed except with {denied}"),
            (true, allowed) => write!(f, "federation allowed only with {allowed}"),
        }
    }
}

/// The kinds of local address that DNS results may point to. They are restricted because the remote
/// domain's owner controls its DNS (contract F9).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct AddressScope {
    /// Loopback addresses are allowed, because an s2s listener of this node is bound to one.
    pub(crate) loopback: bool,
    /// Link-local addresses are allowed, for the same reason.
    pub(crate) link_local: bool,
}

impl AddressScope {
    /// The scope that follows from the addresses of this node's s2s listeners.
    pub(crate) fn of(own: impl IntoIterator<Item = IpAddr>) -> Self {
        own.into_iter().fold(Self::default(), |reach, own| Self {
            loopback: reach.loopback || own.to_canonical().is_loopback(),
            link_local: reach.link_local || is_link_local(own.to_canonical()),
        })
    }

    pub(super) fn admits(self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let is_own = address.is_loopback() || address.is_unspecified();
        let is_group =
            address.is_multicast() || matches!(address, IpAddr::V4(it) if it.is_broadcast());
        !is_group && (self.loopback || !is_own) && (self.link_local || !is_link_local(address))
    }
}

fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => Ipv6Addr::is_unicast_link_local(&address),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_f9_local_addresses_are_allowed_only_if_our_listener_has_one() {
        let parse = |address: &str| -> IpAddr { address.parse().unwrap() };
        let public = AddressScope::of([parse("192.0.2.1"), parse("::")]);
        let loopback = AddressScope::of([parse("127.0.0.11")]);
        let link = AddressScope::of([parse("fe80::1")]);
        for (address, expected) in [
            ("192.0.2.7", [true, true, true]),
            ("127.0.0.1", [false, true, false]),
            ("::1", [false, true, false]),
            ("::ffff:127.0.0.1", [false, true, false]),
            ("0.0.0.0", [false, true, false]),
            ("::", [false, true, false]),
            ("169.254.169.254", [false, false, true]),
            ("::ffff:169.254.1.1", [false, false, true]),
            ("fe80::2", [false, false, true]),
            ("224.0.0.1", [false; 3]),
            ("255.255.255.255", [false; 3]),
        ] {
            let admitted = [public, loopback, link].map(|reach| reach.admits(parse(address)));
            assert_eq!(admitted, expected, "{address}");
        }
    }
}
