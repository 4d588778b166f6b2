//! One change for each key that has a *Reload* cell.

use super::probes;
use super::trial::Effect::{Arrival, Connection, Invalid, Node, Refusal, Socket};
use super::trial::{Case, Section};

pub(super) const CASES: &[(Section, &[Case])] = &[
    (Section::Component, COMPONENT),
    (Section::Listener, LISTENER),
    (Section::AllListeners, ALL_LISTENERS),
    (Section::General, GENERAL),
    (
        Section::Log,
        &[Case::new("format = 'json'", Node(probes::logs_json))],
    ),
    (
        Section::Registry,
        &[Case::new(
            "on_no_quorum = 'accept_local'",
            Node(probes::admits_alone),
        )],
    ),
    (
        Section::Shaper,
        &[Case::new("max_rate = 1000", Connection(probes::is_shaped))],
    ),
];

const PASSWORD: Case = Case::new("password = 'other'", Refusal("not-authorized"));
const PASSWORD_FILE: Case = Case::new("password_file = 'other.secret'", Refusal("not-authorized"));
/// Any variable will do whose value is not the usual secret.
const PASSWORD_ENV: Case = Case::new("password_env = 'PATH'", Refusal("not-authorized"));
const ACCESS: Case = Case::new("access = 'none'", Connection(probes::is_denied));
const BALANCE: Case = Case::new("balance = 'sender'", Connection(probes::is_hashed));
const HIDDEN: Case = Case::new("hidden_components = true", Connection(probes::is_hidden));
const HOLD: Case = Case::new("hold = 0", Connection(probes::has_no_hold));
const SIZE: Case = Case::new("max_stanza_size = 10000", Connection(probes::has_low_limit));
const PING_TIMEOUT: Case = Case::new("ping_timeout = 1000", Connection(probes::is_found_hung))
    .after("ping_timeout = 600000");

const COMPONENT: &[Case] = &[
    Case::new("domain = 'other.DOMAIN'", Refusal("host-unknown")),
    PASSWORD,
    PASSWORD_FILE,
    PASSWORD_ENV,
    Case::new("server = 'SERVER'", Connection(probes::reaches_server)),
    Case::new("copies = 2", Connection(probes::expects_two_copies)),
    BALANCE,
    HOLD,
    PING_TIMEOUT,
    Case::new("rejoin = false", Connection(probes::forgets_joins)),
    ACCESS,
    Case::new("conflict_behaviour = 'kick_old'", Arrival(probes::kicks)),
    HIDDEN,
    SIZE,
];

const LISTENER: &[Case] = &[
    PASSWORD,
    PASSWORD_FILE,
    PASSWORD_ENV,
    Case::new(
        "passwords = { 'open.test' = 'a', 'new.test' = 'b' }",
        Refusal("not-authorized"),
    ),
    Case::new(
        "disconnect_revoked = true\npassword = 'other'",
        Refusal("not-authorized"),
    ),
    Case::new("domains = ['other.test']", Refusal("host-unknown")),
    ACCESS,
    Case::new("check_from = false", Connection(probes::may_forge)),
    Case::new("strict = true", Connection(probes::is_strict)),
    Case::new("s2s = false", Connection(probes::is_internal)).federated(),
    HIDDEN,
    Case::new("conflict_behaviour = 'kick_old'", Arrival(probes::kicks)),
    BALANCE,
    Case::new(
        "conflict_scope = 'cluster'",
        Connection(probes::is_exclusive),
    ),
    HOLD,
    PING_TIMEOUT,
    Case::new("rejoin = true", Connection(probes::records_joins)),
];

const ALL_LISTENERS: &[Case] = &[
    Case::new("port = FREE_PORT", Refusal("no component listener")),
    Case::new("ip_address = '127.0.0.2'", Refusal("no component listener")),
    Case::new(
        "ip_version = 6\nip_address = '::1'",
        Refusal("no component listener"),
    ),
    Case::new("proto = 'udp'", Invalid),
    Case::new("shaper = 'slow'", Connection(probes::is_shaped)),
    SIZE,
    Case::new("state_timeout = 1000", Arrival(probes::hurries_handshake)),
    Case::new("keepalive = 500", Connection(probes::gets_keepalives)),
    Case::new(
        "write_timeout = 500",
        Connection(probes::must_read_promptly),
    ),
    Case::new("flood_rate = 2", Connection(probes::is_found_flooding)),
    Case::new("max_connections = 1", Arrival(probes::keeps_waiting)),
    Case::new("backlog = 7", Socket),
    Case::new("reuse_port = true", Socket),
    Case::new("proxy_protocol = true", Refusal("PROXY")),
];

const GENERAL: &[Case] = &[
    Case::new("hosts = ['other.example']", Node(probes::lacks_served_host)),
    Case::new("loglevel = 'debug'", Node(probes::logs_details)),
    Case::new(
        "routing_modules = ['mongoose_router_external']",
        Node(probes::lacks_served_host),
    ),
    Case::new("route_subdomains = 's2s'", Node(probes::dials_subdomains)).federated(),
];
