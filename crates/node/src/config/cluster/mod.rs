//! `[cluster]` and `[registry]`: peer addresses, initial members or seeds, Raft timings, and the
//! behaviour without a quorum.

mod tls;

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use switchyard_registry::timers::{election_timeout, min_lease};
use switchyard_registry::{DEFAULT_VOTERS, OnNoQuorum, Timings};

use super::node::is_name;
use super::parser::{
    ConfigKey, ConfigValue, KeyTable, Parsed, Section, boolean, host_port, integer, key, one_of,
    reject_plaintext, socket_address, string,
};
use crate::config::HostPort;
use crate::config::node::name;

pub(crate) use tls::ClusterTls;

/// `[cluster]`. Without the section, the node is standalone and opens no peer port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cluster {
    /// The cluster name, the same on every node.
    pub(crate) name: String,
    /// The peer port, for Raft, leases and links.
    pub(crate) listen: SocketAddr,
    /// The address at which peers reach this node.
    pub(crate) advertise: HostPort,
    pub(crate) bootstrap: Bootstrap,
    /// The target number of voters.
    pub(crate) voters: usize,
    /// Lease and election timings.
    pub(crate) timings: Timings,
    /// TLS between nodes. `None`: plain text.
    pub(crate) tls: Option<ClusterTls>,
}

/// How a node with an empty data directory finds its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Bootstrap {
    /// Form a cluster with these initial members, which include this node. Every initial member
    /// lists them in the same order.
    Members(Vec<MemberAddress>),
    /// Join through one of these nodes. If the list is empty, wait for `switchyard cluster add`.
    Seeds(Vec<HostPort>),
}

/// More voters would slow every registration without adding safety.
const MAX_VOTERS: u64 = 9;

impl Cluster {
    /// Reads the section. `node_name` is `None` if `[node]` is invalid.
    ///
    /// `is_shared` means that the name comes from a variable, so several nodes use this file and it
    /// may set both `members` and `seeds`. On a reload, `running` is the current node name, which
    /// the certificate keeps.
    pub(crate) fn read(
        mut section: Section<'_>,
        node_name: Option<&str>,
        is_shared: bool,
        running: Option<&str>,
    ) -> Option<Self> {
        let name = section.required("name", name);
        let listen = section.required("listen", socket_address);
        let advertise = section.optional("advertise", host_port);
        let members = section.list("members", member);
        let seeds = section.set("seeds", seed);
        let voters = section.optional("voters", voters);
        let timings = read_timings(&mut section);
        let insecure = section.optional("insecure", boolean).unwrap_or(false);
        let advertise = advertise.or_else(|| listen.map(HostPort::from));
        let is_plain = !ClusterTls::is_configured(&section);
        let hosts = advertise.iter().cloned().chain(listen.map(HostPort::from));
        let hosts = hosts.filter(|it| !it.is_unspecified()).map(|it| it.host());
        let tls = ClusterTls::read(&mut section, running.or(node_name), hosts.collect());
        if let (Some(listen), Some(advertise)) = (listen, &advertise) {
            check_addresses(&section, listen, advertise, insecure || !is_plain);
        }
        let member_count = members.as_ref().map_or(0, Vec::len);
        let is_initial_member = members
            .iter()
            .flatten()
            .any(|(_, member)| node_name == Some(&member.name));
        let entry = match (members, seeds) {
            (Some(_), Some(seeds)) if is_shared && !is_initial_member => {
                Some(Bootstrap::Seeds(seeds))
            }
            (Some(members), seeds) if seeds.is_none() || is_shared => {
                let members = check_members(&section, members, node_name, advertise.as_ref());
                Some(Bootstrap::Members(members))
            }
            (None, Some(seeds)) => Some(Bootstrap::Seeds(seeds)),
            // Which of the two applies depends on the name, whose error has been reported.
            (Some(_), Some(_)) if node_name.is_none() => None,
            (Some(_), Some(seeds)) if !seeds.is_empty() => {
                let extra = if is_initial_member {
                    "seeds"
                } else {
                    "members"
                };
                let message = format!(
                    "members and seeds are both set, but node.name is fixed: remove cluster.{extra} from \
                     this node's file, or share one file between nodes with name = \"${{HOSTNAME}}\""
                );
                section.error_at_key("seeds", &message);
                None
            }
            (Some(_), _) => {
                let message = "members and seeds are both set: keep cluster.members if this node forms the \
                               cluster, cluster.seeds if it joins a running one";
                section.error_at_key("seeds", message);
                None
            }
            (None, None) => {
                require_entry(&section);
                None
            }
        };
        let voters = entry
            .as_ref()
            .map(|_| check_voters(&section, member_count, voters));
        section.finish();
        Some(Self {
            name: name?,
            listen: listen?,
            advertise: advertise?,
            bootstrap: entry?,
            voters: voters?,
            timings,
            tls: if is_plain { None } else { Some(tls?) },
        })
    }
}

/// Reads one element of `cluster.seeds`.
fn seed(value: ConfigValue<'_>) -> Parsed<HostPort> {
    let address = host_port(value)?;
    match address.is_unspecified() {
        true => value.reject("0.0.0.0 and [::] are not reachable addresses: use the node's own"),
        false => Ok(address),
    }
}

/// Parses `cluster.voters`. It must be odd: an even number tolerates no more failures than the odd
/// number below it.
fn voters(value: ConfigValue<'_>) -> Parsed<usize> {
    let voters = integer(1..=MAX_VOTERS)(value)?;
    match usize::try_from(voters) {
        Ok(voters) if !voters.is_multiple_of(2) => Ok(voters),
        _ => value.reject("must be odd, such as 3: an even number adds no fault tolerance"),
    }
}

fn require_entry(section: &Section<'_>) {
    if !section.has("members") && !section.has("seeds") {
        let message = "missing key \"cluster.members\" (the nodes that form the cluster) or \
                       \"cluster.seeds\" (nodes of a running cluster that this one joins)";
        section.error_here(message);
    }
}

/// Returns the target number of voters. All initial members vote, so the default is their number,
/// rounded up to an odd one and at least three.
fn check_voters(section: &Section<'_>, member_count: usize, voters: Option<usize>) -> usize {
    let Some(voters) = voters else {
        return DEFAULT_VOTERS.max(member_count | 1);
    };
    if voters < member_count {
        let message = format!(
            "the {member_count} initial members all vote: set at least that many, or leave nodes out of \
             cluster.members and give them cluster.seeds"
        );
        section.error_at_key("voters", &message);
    }
    voters
}

fn check_addresses(
    section: &Section<'_>,
    listen: SocketAddr,
    advertise: &HostPort,
    may_be_exposed: bool,
) {
    if advertise.is_unspecified() {
        let message = "other nodes cannot connect to 0.0.0.0 or [::]: set the address at which they reach this node";
        section.error_at_key("advertise", message);
    }
    let local = listen.ip().is_loopback() && advertise.is_loopback();
    if !local && !may_be_exposed {
        reject_plaintext(section, "listen", "cluster");
    }
}

/// Checks the initial members for duplicates, and that they list this node at its advertised
/// address.
fn check_members(
    section: &Section<'_>,
    members: Vec<(usize, MemberAddress)>,
    node_name: Option<&str>,
    advertise: Option<&HostPort>,
) -> Vec<MemberAddress> {
    let mut checked: Vec<MemberAddress> = Vec::with_capacity(members.len());
    for (at, member) in members {
        if checked.iter().any(|other| other.name == member.name) {
            section.error(at, "members", "this name is in the list twice");
        } else if checked.iter().any(|other| other.address == member.address) {
            section.error(at, "members", "this address is in the list twice");
        }
        let is_self = node_name == Some(member.name.as_str());
        if is_self && advertise.is_some_and(|advertise| *advertise != member.address) {
            let message = "the address of this node differs from cluster.advertise";
            section.error(at, "members", message);
        }
        checked.push(member);
    }
    if let Some(node_name) = node_name
        && !checked.iter().any(|member| member.name == node_name)
    {
        let message = format!("this node, \"{node_name}\", is not in the list");
        section.error_at_key("members", &message);
    }
    if checked.len().is_multiple_of(2) {
        let message = "an even number of members adds no fault tolerance: use an odd number";
        section.warn_at_key("members", message);
    }
    checked
}

/// An initial member: `NAME=HOST:PORT` in `cluster.members`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberAddress {
    /// Its `node.name`.
    pub(crate) name: String,
    /// Its `cluster.advertise`.
    pub(crate) address: HostPort,
}

/// Reads one element of `cluster.members`.
fn member(value: ConfigValue<'_>) -> Parsed<MemberAddress> {
    let text = string(value)?;
    let Some((name, address)) = text.split_once('=') else {
        return value.reject("expected NAME=HOST:PORT, such as \"node1=192.0.2.1:7371\"");
    };
    if !is_name(name) {
        return value.reject("the name before = must be the node.name of a node");
    }
    let address: HostPort = address.parse().or_else(|error| value.reject(error))?;
    if address.is_unspecified() {
        return value.reject("0.0.0.0 and [::] are not reachable addresses: use the node's own");
    }
    Ok(MemberAddress {
        name: name.to_owned(),
        address,
    })
}

impl fmt::Display for MemberAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.address)
    }
}

/// Reads the lease, heartbeat and election timeouts from `[cluster]`, and checks them against each
/// other.
fn read_timings(section: &mut Section<'_>) -> Timings {
    let default = Timings::default();
    let mut get = |key, default| section.optional(key, millis).unwrap_or(default);
    let lease = get("lease", default.lease);
    let heartbeat = get("heartbeat", default.heartbeat);
    let min_timeout = get(
        "election_timeout_min",
        default.election_max + default.election_min,
    );
    let max_timeout = get("election_timeout_max", election_timeout(&default));
    check_election(section, heartbeat, min_timeout, max_timeout);
    check_lease(section, lease, max_timeout);
    // Raft waits for `election_max`, and then for a random time between `election_min` and
    // `election_max`. The keys give the bounds of that sum.
    let election_max = max_timeout / 2;
    Timings {
        lease,
        heartbeat,
        election_min: min_timeout.saturating_sub(election_max),
        election_max,
        ..default
    }
}

fn check_election(
    section: &Section<'_>,
    heartbeat: Duration,
    min_timeout: Duration,
    max_timeout: Duration,
) {
    // The random part of the timeout must cover two heartbeats.
    let min = max_timeout / 2 + 2 * heartbeat;
    if min_timeout >= max_timeout {
        let message = format!(
            "must be shorter than cluster.election_timeout_max, {} ms: simultaneous elections split the vote",
            max_timeout.as_millis()
        );
        section.error_at_key("election_timeout_min", &message);
    } else if min_timeout < min {
        let message = format!(
            "must be at least {} ms: half of cluster.election_timeout_max plus twice \
             cluster.heartbeat, so that one lost heartbeat starts no election; \
             or shorten cluster.heartbeat",
            min.as_millis()
        );
        section.error_at_key("election_timeout_min", &message);
    }
}

fn check_lease(section: &Section<'_>, lease: Duration, max_timeout: Duration) {
    let min = min_lease(max_timeout);
    if lease < min {
        let message = format!(
            "must be at least {} ms, two and a half times cluster.election_timeout_max, or \
             live nodes are declared dead during an election; or shorten \
             cluster.election_timeout_max",
            min.as_millis()
        );
        section.error_at_key("lease", &message);
    }
}

/// Parses milliseconds, from 10 ms to ten minutes.
fn millis(value: ConfigValue<'_>) -> Parsed<Duration> {
    Ok(Duration::from_millis(integer(10..=600_000)(value)?))
}

/// `[registry]`: how names are registered in the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RegistrySection {
    /// What happens to components that connect while there is no quorum (contract R6).
    pub(crate) on_no_quorum: OnNoQuorum,
}

type KeyTarget = RegistrySection;

pub(crate) const REGISTRY_KEYS: KeyTable<KeyTarget> = KeyTable(&[&[ON_NO_QUORUM]]);

const ON_NO_QUORUM: ConfigKey<KeyTarget> = key!("on_no_quorum", on_no_quorum, one_of, policy_text)
    .cluster_wide()
    .needs_restart(|new, running| new.on_no_quorum = running.on_no_quorum);

impl RegistrySection {
    pub(crate) fn read(mut section: Section<'_>) -> Self {
        let mut registry = Self::default();
        REGISTRY_KEYS.read(&mut section, &mut registry);
        section.finish();
        registry
    }
}

fn policy_text(policy: OnNoQuorum) -> String {
    match policy {
        OnNoQuorum::Refuse => "refuse".to_owned(),
        OnNoQuorum::AcceptLocal => "accept_local".to_owned(),
    }
}
