use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use strum::{EnumString, VariantNames};
use switchyard_listener::{AccessRule, DomainPatterns, ListenerConfig, Secrets};

use super::access::AccessRules;
use super::shaper::Shapers;
use crate::config::reading::{
    FromFiles, Parsed, Section, Value, boolean, integer, one_of, port, positive_or_infinity,
    string, whole_or_infinity,
};
use crate::config::{ComponentTls, ListenerSecrets};

/// Default of `access`: the rule that admits everybody.
const ALL: &str = "all";

/// The most that `write_timeout` may be, in milliseconds: a day. What waits for a component that
/// takes no byte is answered no sooner.
const MAX_WRITE_TIMEOUT: u64 = 24 * 3600 * 1000;

/// The most that `hold` may be, in milliseconds: ten minutes. A user who has to wait for longer has gone.
const MAX_HOLD: u64 = 600 * 1000;

/// `[[listen.component]]`: a port for components (contract L).
#[derive(Debug, Clone)]
pub(crate) struct ComponentListener {
    /// What the listener crate needs to serve it, save for the hosts of the router.
    pub(crate) config: ListenerConfig,
    /// What components prove to know, and where that comes from.
    pub(crate) secrets: ListenerSecrets,
    /// The name of its access rule, and what that says, for people.
    pub(crate) access_shown: String,
    /// The shaper that gives `max_rate`, for people.
    pub(crate) shaper_name: String,
    /// TLS; `None`: plain text.
    pub(crate) tls: Option<FromFiles<ComponentTls>>,
}

impl ComponentListener {
    pub(crate) fn read(
        mut section: Section<'_>,
        rules: &AccessRules<'_>,
        shapers: &Shapers<'_>,
    ) -> Option<Self> {
        let port = section.required("port", port);
        let ip = read_ip(&mut section);
        let secrets = ListenerSecrets::read(&mut section);
        let access = section.optional("access", |name| {
            Ok((rules.rule(name)?, rules.shown(string(name)?)))
        });
        let (access, access_shown) =
            access.unwrap_or_else(|| (AccessRule::default(), ALL.to_owned()));
        let shaper = section.optional("shaper", |name| {
            Ok((shapers.max_rate(name)?, string(name)?.to_owned()))
        });
        let (max_rate, shaper_name) = shaper.unwrap_or_default();
        // An operator hears of every mistake at once: the other keys are read whether the address and the
        // secrets are right or not.
        let nowhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let mut config = ListenerConfig::new(nowhere, Secrets::default());
        config.access = Arc::new(access);
        config.max_rate = max_rate;
        read_plain_options(&mut section, &mut config);
        let tls = section.section("tls").map(ComponentTls::read);
        refuse_or_skip_the_rest(&mut section);
        section.finish();
        let tls = match tls {
            Some(tls) => Some(tls?),
            None => None,
        };
        let secrets = secrets?;
        config.address = SocketAddr::new(ip?, port?);
        config.secrets = secrets.secrets();
        config.tls = tls.as_ref().map(|tls| tls.value.tls.clone());
        Some(Self {
            config,
            secrets,
            access_shown,
            shaper_name,
            tls,
        })
    }

    /// The keys whose values, or what they refer to, differ from `old`.
    pub(crate) fn changes_since(&self, old: &Self) -> Vec<&'static str> {
        // Whoever adds an option has to say here whether a reload can change it.
        let ListenerConfig {
            address,
            disconnect_revoked,
            proxy_protocol,
            max_connections,
            access,
            max_rate,
            check_from,
            strict,
            hidden_components,
            conflict,
            conflict_scope,
            max_stanza_size,
            state_timeout,
            keepalive,
            write_timeout,
            hold,
            flood_rate,
            s2s,
            domains,
            backlog,
            // Compared as they were read.
            secrets: _,
            tls: _,
            // Need a restart: see `Changes`.
            reuse_port: _,
            hosts: _,
            // Follows from the addresses of all listeners, and is settled when one is bound.
            ipv6_only: _,
            // Of ports for servers.
            servers: _,
            // No keys.
            flush_timeout: _,
            outbox: _,
        } = &self.config;
        let was = &old.config;
        let mut changes = self.secrets.changes_since(&old.secrets);
        let others = [
            ("ip_address", *address == was.address),
            (
                "disconnect_revoked",
                *disconnect_revoked == was.disconnect_revoked,
            ),
            ("access", *access == was.access),
            ("shaper", *max_rate == was.max_rate),
            ("check_from", *check_from == was.check_from),
            ("strict", *strict == was.strict),
            (
                "hidden_components",
                *hidden_components == was.hidden_components,
            ),
            ("conflict_behaviour", *conflict == was.conflict),
            ("conflict_scope", *conflict_scope == was.conflict_scope),
            ("max_stanza_size", *max_stanza_size == was.max_stanza_size),
            ("state_timeout", *state_timeout == was.state_timeout),
            ("keepalive", *keepalive == was.keepalive),
            ("write_timeout", *write_timeout == was.write_timeout),
            ("hold", *hold == was.hold),
            ("flood_rate", *flood_rate == was.flood_rate),
            ("s2s", *s2s == was.s2s),
            ("domains", *domains == was.domains),
            ("backlog", *backlog == was.backlog),
            ("max_connections", *max_connections == was.max_connections),
            ("proxy_protocol", *proxy_protocol == was.proxy_protocol),
            ("tls", self.tls == old.tls),
        ];
        let changed = others.into_iter().filter(|(_, is_same)| !is_same);
        changes.extend(changed.map(|(key, _)| key));
        changes
    }
}

/// Reads the options that stand for themselves. What is missing keeps its default.
fn read_plain_options(section: &mut Section<'_>, config: &mut ListenerConfig) {
    section.assign(
        "disconnect_revoked",
        &mut config.disconnect_revoked,
        boolean,
    );
    section.assign("check_from", &mut config.check_from, boolean);
    section.assign("strict", &mut config.strict, boolean);
    section.assign("hidden_components", &mut config.hidden_components, boolean);
    section.assign("conflict_behaviour", &mut config.conflict, one_of);
    section.assign("conflict_scope", &mut config.conflict_scope, one_of);
    section.assign("hold", &mut config.hold, millis(0..=MAX_HOLD));
    section.assign("s2s", &mut config.s2s, boolean);
    config.domains = read_domains(section);
    read_port_options(section, config);
}

/// `domains`: the names that may register there.
fn read_domains<'a>(section: &mut Section<'a>) -> Option<DomainPatterns> {
    let mut patterns = DomainPatterns::default();
    for (at, pattern) in section.list("domains", string)? {
        if let Err(error) = patterns.add(pattern) {
            section.error(at, "domains", &error.to_string());
        }
    }
    Some(patterns)
}

/// Reads the options that any port has for streams.
pub(in crate::config) fn read_port_options(section: &mut Section<'_>, config: &mut ListenerConfig) {
    section.assign("max_stanza_size", &mut config.max_stanza_size, size);
    section.assign("state_timeout", &mut config.state_timeout, state_timeout);
    section.assign("keepalive", &mut config.keepalive, timeout);
    let write_timeout = millis(1..=MAX_WRITE_TIMEOUT);
    section.assign("write_timeout", &mut config.write_timeout, write_timeout);
    section.assign("flood_rate", &mut config.flood_rate, positive_or_infinity);
    section.assign("backlog", &mut config.backlog, backlog);
    section.assign("max_connections", &mut config.max_connections, count);
    section.assign("reuse_port", &mut config.reuse_port, boolean);
    section.assign("proxy_protocol", &mut config.proxy_protocol, boolean);
}

/// What MongooseIM knows, or knew, and has no meaning here.
fn refuse_or_skip_the_rest(section: &mut Section<'_>) {
    skip_what_means_nothing(section);
    for (old, advice) in OF_EARLIER_VERSIONS {
        section.refuse_with(old, advice);
    }
}

/// What MongooseIM knows of any port, and has no meaning here.
pub(in crate::config) fn skip_what_means_nothing(section: &mut Section<'_>) {
    section.optional("proto", one_of::<Proto>);
    section.optional("num_acceptors", integer(1..=u64::MAX));
    section.optional("hibernate_after", whole_or_infinity);
    let without_meaning = ["num_acceptors", "hibernate_after"];
    section.skip(&without_meaning, "it has no meaning here");
}

/// Options that MongooseIM had before version 6.4, and what became of them.
const OF_EARLIER_VERSIONS: [(&str, &str); 2] = [
    ("shaper_rule", "is called shaper since MongooseIM 6.4"),
    (
        "max_fsm_queue",
        "is gone since MongooseIM 6.4: what waits for a component is bounded anyway",
    ),
];

/// `proto`, of which there is one.
#[derive(EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
enum Proto {
    Tcp,
}

/// `ip_address`, or all addresses of `ip_version`; `None` if they are wrong.
pub(in crate::config) fn read_ip(section: &mut Section<'_>) -> Option<IpAddr> {
    let given = section.value("ip_address").is_some();
    let address = section.optional("ip_address", ip_address);
    let version = section.optional("ip_version", integer(0..=255));
    if version.is_some_and(|version| version != 4 && version != 6) {
        section.error_at_key("ip_version", "must be 4 or 6");
        return None;
    }
    let Some(address) = address else {
        return match version {
            _ if given => None,
            Some(6) => Some(Ipv6Addr::UNSPECIFIED.into()),
            _ => Some(Ipv4Addr::UNSPECIFIED.into()),
        };
    };
    let version_of_address = if address.is_ipv4() { 4 } else { 6 };
    if version.is_some_and(|version| version != version_of_address) {
        section.error_at_key("ip_version", "contradicts ip_address");
    }
    Some(address)
}

pub(in crate::config) fn ip_address(value: Value<'_>) -> Parsed<IpAddr> {
    let text = string(value)?;
    text.parse()
        .or_else(|_| value.complain("expected an IP address, such as \"127.0.0.1\""))
}

/// A size from 4 GiB up is as good as infinite.
fn size(value: Value<'_>) -> Parsed<u32> {
    let size = positive_or_infinity(value)?;
    Ok(size
        .and_then(|size| u32::try_from(size).ok())
        .unwrap_or(u32::MAX))
}

fn count(value: Value<'_>) -> Parsed<Option<usize>> {
    let count = positive_or_infinity(value)?;
    Ok(count.map(|count| usize::try_from(count).unwrap_or(usize::MAX)))
}

fn millis(range: RangeInclusive<u64>) -> impl Fn(Value<'_>) -> Parsed<Duration> {
    move |value| integer(range.clone())(value).map(Duration::from_millis)
}

fn timeout(value: Value<'_>) -> Parsed<Duration> {
    let millis = positive_or_infinity(value)?;
    Ok(millis.map_or(ListenerConfig::NO_TIMEOUT, Duration::from_millis))
}

fn state_timeout(value: Value<'_>) -> Parsed<Duration> {
    if whole_or_infinity(value) == Ok(Some(0)) {
        return value.complain(
            "within 0 milliseconds nobody could connect: give a positive number, or \"infinity\"",
        );
    }
    timeout(value)
}

/// As with MongooseIM, the system makes what it can of any number: 0 is the least that it does, and
/// `net.core.somaxconn` the most.
fn backlog(value: Value<'_>) -> Parsed<u32> {
    let backlog = integer(0..=u64::MAX)(value)?;
    Ok(u32::try_from(backlog).unwrap_or(u32::MAX))
}
