//! The key tables of `[[listen.component]]` and `[[listen.s2s]]`.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

use switchyard_listener::tls::TlsMode;
use switchyard_listener::{
    Balance, DomainPatterns, InstanceOptions, ListenerConfig, Secret, SecretSet,
};

use crate::config::parser::{
    ConfigKey, ConfigValue, KeyTable, Parsed, Section, boolean, integer, key, list, one_of,
    positive_or_infinity, set, some, string, unsigned_or_infinity,
};
use crate::timers::MAX_HOLD_MS;

type KeyTarget = ListenerConfig;

pub(crate) const COMPONENT_KEYS: KeyTable<KeyTarget> = KeyTable(&[COMPONENT_ONLY, COMMON]);
pub(crate) const SERVER_KEYS: KeyTable<KeyTarget> = KeyTable(&[COMMON]);

const COMPONENT_ONLY: &[ConfigKey<KeyTarget>] = &[
    ConfigKey::resolved("password", |it: &KeyTarget| {
        list(it.secrets.shared().map(secrets_text))
    })
    .external()
    .cluster_wide_secret(),
    ConfigKey::resolved("passwords", passwords_text)
        .external()
        .cluster_wide_secret(),
    ConfigKey::resolved("access", |it: &KeyTarget| it.access.canonical_text())
        .cluster_wide_secret(),
    key!("disconnect_revoked", disconnect_revoked, boolean),
    key!("check_from", check_from, boolean).cluster_wide(),
    key!("strict", strict, boolean),
    key!("hidden_components", hidden_components, boolean).cluster_wide(),
    key!("conflict_behaviour", conflict, one_of)
        .cluster_wide()
        .always_shown(""),
    key!("conflict_scope", conflict_scope, one_of)
        .cluster_wide()
        .always_shown(""),
    key!("balance", balance, some(one_of), balance_text).cluster_wide_with_default(DEFAULT_BALANCE),
    ConfigKey::<KeyTarget>::new(
        "hold",
        |section, key, it| hold(section, key, &mut it.hold),
        |it| millis_text(it.hold),
    )
    .cluster_wide()
    .always_shown(" ms"),
    key!("s2s", s2s, boolean).cluster_wide(),
    ConfigKey::new("domains", read_domains, domains_text).cluster_wide(),
];

const COMMON: &[ConfigKey<KeyTarget>] = &[
    ConfigKey::resolved("shaper", |it: &KeyTarget| {
        list(it.max_rate.map(|rate| format!("max_rate {rate}")))
    })
    .cluster_wide(),
    ConfigKey::resolved("tls", |it: &KeyTarget| {
        list(it.tls.as_ref().map(|tls| tls_mode(tls.mode)))
    })
    .external()
    .cluster_wide_with_default(tls_mode(TlsMode::StartTlsRequired)),
    key!("state_timeout", state_timeout, state_timeout, millis_text).always_shown(" ms"),
    key!("keepalive", keepalive, timeout, millis_text).always_shown(" ms"),
    key!(
        "write_timeout",
        write_timeout,
        millis(1..=MAX_WRITE_TIMEOUT),
        millis_text
    )
    .always_shown(" ms"),
    key!("max_connections", max_connections, count, limit_text).always_shown(""),
    key!("max_stanza_size", max_stanza_size, size, size_text)
        .cluster_wide()
        .always_shown(" bytes"),
    key!("flood_rate", flood_rate, positive_or_infinity, limit_text),
    key!("backlog", backlog, backlog),
    // SO_REUSEPORT is set before the socket is bound.
    key!("reuse_port", reuse_port, boolean)
        .needs_restart(|it, running| it.reuse_port = running.reuse_port),
    key!("proxy_protocol", proxy_protocol, boolean).cluster_wide(),
];

/// The maximum `write_timeout` in milliseconds: one day. Stanzas for a component that has stopped
/// reading do not bounce before this timeout.
const MAX_WRITE_TIMEOUT: u64 = 24 * 3600 * 1000;

fn read_domains(section: &mut Section<'_>, key: &'static str, config: &mut KeyTarget) {
    let Some(given) = section.list(key, string) else {
        return;
    };
    let mut patterns = DomainPatterns::default();
    for (at, pattern) in given {
        if let Err(error) = patterns.add(pattern) {
            section.error(at, key, &error.to_string());
        }
    }
    config.domains = Some(patterns);
}

/// Parses a size in bytes. 4 GiB or more is treated as infinite.
pub(crate) fn size(value: ConfigValue<'_>) -> Parsed<u32> {
    let size = positive_or_infinity(value)?;
    Ok(size
        .and_then(|size| u32::try_from(size).ok())
        .unwrap_or(u32::MAX))
}

fn count(value: ConfigValue<'_>) -> Parsed<Option<usize>> {
    let count = positive_or_infinity(value)?;
    Ok(count.map(|count| usize::try_from(count).unwrap_or(usize::MAX)))
}

pub(crate) fn millis(range: RangeInclusive<u64>) -> impl Fn(ConfigValue<'_>) -> Parsed<Duration> {
    move |value| in_millis(value, integer(range.clone())(value)).map(Duration::from_millis)
}

/// Names the unit if a time has a wrong form, such as `"15s"`.
fn in_millis<T>(value: ConfigValue<'_>, parsed: Parsed<T>) -> Parsed<T> {
    let starts_with_digit = |text: &str| text.starts_with(|it: char| it.is_ascii_digit());
    let has_unit = string(value).is_ok_and(starts_with_digit) || value.get().is_float();
    parsed.map_err(|mut error| {
        if has_unit {
            error.message += ": write milliseconds, such as 15000";
        }
        error
    })
}

/// Reads a `hold`, and warns if it looks like seconds.
pub(crate) fn hold(section: &mut Section<'_>, key: &'static str, hold: &mut Duration) {
    section.assign(key, hold, millis(0..=MAX_HOLD_MS));
    warn_if_seconds(section, key, *hold);
}

fn warn_if_seconds(section: &Section<'_>, key: &str, time: Duration) {
    if let millis @ 1..100 = time.as_millis() {
        let message = format!("is in milliseconds: for {millis} seconds, write {millis}000");
        section.warn_at_key(key, &message);
    }
}

pub(crate) fn timeout(value: ConfigValue<'_>) -> Parsed<Duration> {
    let millis = in_millis(value, positive_or_infinity(value))?;
    Ok(millis.map_or(ListenerConfig::NO_TIMEOUT, Duration::from_millis))
}

fn state_timeout(value: ConfigValue<'_>) -> Parsed<Duration> {
    if unsigned_or_infinity(value) == Ok(Some(0)) {
        return value
            .reject("0 would time out every connection: use a positive number, or \"infinity\"");
    }
    timeout(value)
}

/// Accepts any number, as MongooseIM does. The kernel treats 0 as its minimum, and caps the value
/// at `net.core.somaxconn`.
fn backlog(value: ConfigValue<'_>) -> Parsed<u32> {
    let backlog = integer(0..=u64::MAX)(value)?;
    Ok(u32::try_from(backlog).unwrap_or(u32::MAX))
}

const DEFAULT_BALANCE: &str = "local (standby for commands)";

fn balance_text(balance: Option<Balance>) -> String {
    balance.map_or_else(|| DEFAULT_BALANCE.to_owned(), |it| it.to_string())
}

fn domains_text(config: &KeyTarget) -> String {
    config
        .domains
        .as_ref()
        .map_or_else(|| "*".to_owned(), |it| set(it.texts()))
}

fn passwords_text(config: &KeyTarget) -> String {
    let entries = config.secrets.by_name().iter();
    list(entries.map(|(name, secrets)| format!("{name}={}", secrets_text(secrets))))
}

pub(crate) fn secrets_text(secrets: &SecretSet) -> String {
    let secrets = secrets.secrets().map(Secret::expose);
    set(secrets.map(|secret| format!("{}:{secret}", secret.len())))
}

pub(crate) fn millis_text(time: Duration) -> String {
    limit_text((time != ListenerConfig::NO_TIMEOUT).then_some(time.as_millis()))
}

pub(crate) fn size_text(size: u32) -> String {
    limit_text((size != u32::MAX).then_some(size))
}

fn limit_text(limit: Option<impl Display>) -> String {
    limit.map_or_else(|| "infinity".to_owned(), |limit| limit.to_string())
}

pub(crate) const fn tls_mode(mode: TlsMode) -> &'static str {
    match mode {
        TlsMode::Tls => "tls",
        TlsMode::StartTls => "starttls",
        TlsMode::StartTlsRequired => "starttls_required",
    }
}

pub(crate) const INSTANCE_KEYS: KeyTable<InstanceOptions> = {
    type KeyTarget = InstanceOptions;
    KeyTable(&[&[
        ConfigKey::new("ping_timeout", read_ping_timeout, ping_timeout_text)
            .cluster_wide_with_default("30000")
            .with_unit(" ms"),
        key!("rejoin", rejoin, boolean).cluster_wide(),
    ]])
};

fn read_ping_timeout(section: &mut Section<'_>, key: &'static str, options: &mut InstanceOptions) {
    if let Some(time) = section.optional(key, timeout) {
        warn_if_seconds(section, key, time);
        options.ping_timeout = (time < ListenerConfig::NO_TIMEOUT).then_some(time);
    }
}

fn ping_timeout_text(options: &InstanceOptions) -> String {
    millis_text(options.ping_timeout.unwrap_or(ListenerConfig::NO_TIMEOUT))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::{ConfigChanges, ConfigError, NodeConfig, parse};

    fn read(keys: &str) -> Result<NodeConfig, ConfigError> {
        let text = format!("[[listen.component]]\nport = 1\npassword = \"x\"\n{keys}");
        parse(Path::new("n.toml"), &text).map(|it| it.config)
    }

    #[test]
    fn contract_a4_instance_options_are_read_reloaded_and_compared() {
        let (off, on) = (
            read("ping_timeout = \"infinity\"").unwrap(),
            read("ping_timeout = 10000\nrejoin = true").unwrap(),
        );
        assert_eq!(
            off.listeners[0].config.instances,
            InstanceOptions::default()
        );
        let options = on.listeners[0].config.instances;
        assert_eq!(options.ping_timeout, Some(Duration::from_secs(10)));
        assert!(options.rejoin);
        assert_eq!(
            ConfigChanges::between(&off, &on).live,
            ["listen.component 0.0.0.0:1 (ping_timeout, rejoin)"]
        );
        assert_eq!(INSTANCE_KEYS.settings("", &options).len(), 2);
        for bad in ["ping_timeout = 0", "ping_timeout = true", "rejoin = 1"] {
            let error = read(bad).unwrap_err().to_string();
            assert!(error.starts_with("n.toml:4: "), "{error}");
        }
    }
}
