//! The deployment's names, addresses and configuration files.

use std::net::{Ipv4Addr, SocketAddr};

use super::plan::{Setup, StaleFile};
use super::record::Bot;

pub(super) const DOMAIN: &str = "irc.chat.example";
pub(super) const SERVED_HOST: &str = "router.example";
pub(super) const SECRET: &str = "the gateway's secret";
/// All machines share one address, and differ by port.
pub(super) const HOST_NAME: &str = "machines.test";
/// The secret of [`Port::Shared`], and of the bots.
pub(super) const SHARED_SECRET: &str = "another team's secret";

#[derive(Clone, Copy)]
pub(super) enum Port {
    Peers = 7370,
    Api = 7380,
    Http = 7390,
    /// A listener for declared components only.
    Components = 8880,
    /// A listener with a secret of its own.
    Shared = 8890,
    Connector = 5350,
    BotConnector = 5360,
    Server = 5347,
}

impl Port {
    /// The address on the node or copy with this index.
    pub(super) fn of(self, index: usize) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self as u16 + index as u16).into()
    }
}

impl Bot {
    pub(super) fn domain(self) -> String {
        match self {
            Self::Direct(node) => format!("direct{node}.example"),
            Self::Relayed(node) => format!("relayed{node}.example"),
            Self::Pooled(_) => "pool.example".to_owned(),
        }
    }

    /// The index of its connector, which is that of the connector's first node.
    pub(super) fn connector(self, setup: &Setup) -> Option<usize> {
        match self {
            Self::Direct(_) => None,
            Self::Relayed(node) => Some(node),
            Self::Pooled(index) => Some((setup.first_nodes[1] + index) % setup.nodes),
        }
    }
}

/// The file of `node`. All timers have their defaults, unless [`Setup::key`] sets one.
pub(super) fn node_file(
    setup: &Setup,
    node: usize,
    stale: Option<StaleFile>,
    secrets: &[&str],
) -> String {
    let dialled = |address: SocketAddr| match setup.network {
        Some(_) => format!("{HOST_NAME}:{}", address.port()),
        None => address.to_string(),
    };
    let mut sections = vec![
        format!("[general]\nhosts = [\"{SERVED_HOST}\"]\nloglevel = \"info\""),
        format!("[node]\nname = \"node{node}\"\ndata_dir = \"node{node}\""),
    ];
    if setup.has_small_budgets {
        sections.push(
            "max_outbox_bytes = 4194304\n[waiting]\nmax_bytes = 4194304\n\
             max_bytes_per_domain = 2097152\nmax_bytes_per_sender = 1048576"
                .to_owned(),
        );
    }
    if setup.nodes > 1 {
        let members = (0..setup.nodes)
            .map(|member| format!("node{member}={}", dialled(Port::Peers.of(member))));
        sections.push(format!(
            "[cluster]\nname = \"test\"\nlisten = \"{}\"\nadvertise = \"{}\"\nmembers = {:?}\ninsecure = {}",
            Port::Peers.of(node),
            dialled(Port::Peers.of(node)),
            members.collect::<Vec<_>>(),
            setup.network.is_some()
        ));
    }
    let listener = |port: Port| {
        let port = port.of(node).port();
        format!("[[listen.component]]\nip_address = \"127.0.0.1\"\nport = {port}")
    };
    sections.extend([
        format!("[api]\nlisten = \"{}\"", Port::Api.of(node)),
        format!("[http]\nlisten = \"{}\"", Port::Http.of(node)),
        listener(Port::Components),
        listener(Port::Shared),
        format!("password = {SHARED_SECRET:?}"),
    ]);
    for bot in setup.bots() {
        let keys = match bot {
            Bot::Pooled(0) => "balance = \"sender\"\ncopies = 2",
            Bot::Direct(_) | Bot::Relayed(_) if setup.declares_bots => "",
            _ => continue,
        };
        let domain = bot.domain();
        sections.push(format!(
            "[[component]]\ndomain = {domain:?}\npassword = {SHARED_SECRET:?}\n{keys}"
        ));
    }
    let (secrets, server) = match stale {
        Some(StaleFile::NoTable) => return sections.join("\n"),
        Some(StaleFile::OldSecret) => (&["an old secret"][..], Port::Server.of(0)),
        Some(StaleFile::OldServer) => (secrets, Port::Server.of(1)),
        None => (secrets, Port::Server.of(0)),
    };
    let server = dialled(server);
    sections.push(format!(
        "[[component]]\ndomain = \"{DOMAIN}\"\npassword = {secrets:?}\nserver = \"{server}\"\n{}",
        setup.key
    ));
    sections.join("\n")
}
