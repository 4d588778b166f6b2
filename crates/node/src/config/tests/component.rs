//! `[[component]]` (contract L5).

use std::path::Path;
use std::time::Duration;

use switchyard_listener::Balance;

use super::parse;
use crate::config::load::Loaded;
use crate::config::{ConfigChanges, ConfigError};

const LISTENER: &str = "[[listen.component]]\nport = 8888\n";
const IRC: &str = "[[component]]\ndomain = \"IRC.test\"\npassword = \"x\"\n";
const UPLINK: &str = "[[uplink]]\nserver = \"a:1\"\ndomains = [\"irc.test\"]\npassword = \"y\"\n";

fn read(text: &str) -> Result<Loaded, ConfigError> {
    parse(
        Path::new("n.toml"),
        &format!("{LISTENER}{text}\n[node]\nname = \"n\""),
    )
}

#[test]
fn contract_l5_three_keys_give_a_standby_pair_behind_an_uplink() {
    let loaded = read(&format!("{IRC}server = \"10.0.0.21:5347\"")).unwrap();
    assert_eq!(loaded.warnings, [""; 0]);
    let own = &loaded.config.components[0].declaration;
    assert_eq!(own.balance, Balance::Standby);
    assert_eq!(own.hold, Duration::from_secs(15));
    assert_eq!(own.instances.ping_timeout, Some(Duration::from_secs(30)));
    assert!(own.instances.rejoin);
    let uplink = &loaded.config.uplinks[0].value;
    assert_eq!(uplink.to_string(), "irc.test at 10.0.0.21:5347");
    assert!(!uplink.required && uplink.secrets == own.secrets);
    let expected = loaded.config.expected_components();
    let last = expected.filter(|(name, _)| !name.is_subdomain).last();
    assert_eq!(last.map(|(_, hold)| hold), Some(15_000));
}

#[test]
fn contract_l5_a_reload_names_the_component_and_its_changed_keys() {
    let old = read(&format!("{IRC}server = \"a:1\"\n")).unwrap().config;
    let all = "balance = \"sender\"\nhold = 0\nping_timeout = \"infinity\"\nrejoin = false\n\
               access = \"none\"\ncopies = 2";
    for (new, expected) in [
        (format!("{IRC}server = \"a:1\""), ""),
        (String::new(), "component irc.test (removed)"),
        (
            IRC.replace("\"x\"", "[\"y\", \"x\"]") + "server = \"a:1\"",
            "component irc.test (password)",
        ),
        (
            format!("{IRC}{all}"),
            "component irc.test (server, access, balance, hold, copies, ping_timeout, rejoin)",
        ),
        (
            IRC.replace("IRC", "sms"),
            "component sms.test (added); component irc.test (removed)",
        ),
    ] {
        let changes = ConfigChanges::between(&old, &read(&new).unwrap().config);
        assert_eq!(changes.live.join("; "), expected);
    }
}

#[test]
fn contract_l5_errors_name_the_fix() {
    for (text, expected) in [
        (
            format!("{IRC}{IRC}"),
            "7: \"component.domain\": another [[component]] has irc.test",
        ),
        (
            format!("{IRC}server = \"a:1\"\n{UPLINK}"),
            "another [[uplink]] has irc.test at a:1",
        ),
        (
            format!("{IRC}server = \"localhost:8888\""),
            "own component port",
        ),
        (
            format!("{IRC}server = \"10.0.0.21\""),
            "such as \"10.0.0.21:5347\"",
        ),
        (format!("{IRC}hold = \"15s\""), "write milliseconds"),
        (format!("{IRC}copies = 0"), "must be from 1"),
        (
            format!("{IRC}copies = 2\nconflict_behaviour = 'kick_old'"),
            "allows only one copy",
        ),
        (
            format!("{IRC}conflict_scope = 'node'"),
            "applies to the whole cluster",
        ),
        (format!("{IRC}hidden = true"), "write hidden_components"),
        (format!("{IRC}max_stanza_size = 0"), "must be at least 1"),
        (format!("{IRC}max_stanza_size = '500000'"), "without quotes"),
        (format!("{IRC}copys = 2"), "did you mean \"copies\"?"),
        (format!("{IRC}tls = {{}}"), "write an [[uplink]]"),
        (IRC.replace("IRC", "*"), "expected one domain"),
        (
            IRC.replace("[[component]]", "[component]"),
            "double brackets",
        ),
        (IRC.replace("password", "secret"), "missing: set password"),
        (
            "[[component]]\npassword = \"x\"\nhold = -1".to_owned(),
            "\"component.hold\"",
        ),
        (
            "domain = \"irc.test\"".to_owned(),
            "belongs in a [[component]]",
        ),
        (
            "share = true".to_owned(),
            "write conflict_behaviour = \"share\"",
        ),
        (
            "passwords = { irc.test = \"x\" }".to_owned(),
            "put a name with dots in quotes",
        ),
        (
            "[general]\ndefault_server_domain = \"a\"".to_owned(),
            "missing: set password",
        ),
    ] {
        let error = read(&text).expect_err(&text).to_string();
        assert!(error.contains(expected), "{text}\n{error}");
    }
}

#[test]
fn contract_l5_contradictions_are_warnings() {
    let team =
        "passwords = { \"irc.test\" = \"y\" }\n[[listen.component]]\nport = 1\npassword = \"z\"\n";
    for (text, expected) in [
        (String::new(), "no component can connect"),
        (
            team.to_owned(),
            "3: \"listen.component.passwords\": the listener on 0.0.0.0:1 would admit irc.test",
        ),
        (format!("{team}domains = [\"*.sms.test\"]"), ""),
        (format!("{team}{IRC}"), "has no effect"),
        (
            format!("password = \"x\"\n{IRC}"),
            "also the secret of the listener",
        ),
        (format!("domains = [\"sms.test\"]\n{IRC}"), "cannot connect"),
        (
            format!("conflict_behaviour = \"kick_old\"\npassword = \"z\"\n{IRC}"),
            "3: \"listen.component.conflict_behaviour\": has no effect on irc.test",
        ),
        (
            format!("conflict_scope = \"cluster\"\n{IRC}"),
            "conflict_scope\": has no effect",
        ),
        (
            format!("conflict_behaviour = \"share\"\nconflict_scope = \"node\"\n{IRC}"),
            "",
        ),
        (
            format!("ping_timeout = 5000\n{IRC}"),
            "write it in the [[component]] table",
        ),
        (format!("ping_timeout = 5000\npassword = \"z\"\n{IRC}"), ""),
        (
            format!("conflict_behaviour = 'kick_old'\n{IRC}conflict_behaviour = 'kick_old'"),
            "",
        ),
        (
            format!("hidden_components = true\nmax_stanza_size = 20000\n{IRC}"),
            "",
        ),
        (
            format!("{IRC}conflict_behaviour = 'disconnect'\nbalance = 'sender'"),
            "allows only one copy",
        ),
        (format!("{IRC}max_stanza_size = 512"), "is in bytes"),
        (
            format!("{IRC}max_stanza_size = 200000000"),
            "half of node.max_outbox_bytes",
        ),
        (
            format!("{IRC}max_stanza_size = 'infinity'\nserver = 'a:1'"),
            "",
        ),
        (
            format!("{IRC}max_stanza_size = 600000\n{UPLINK}"),
            "still bounces stanzas above 500000",
        ),
        (
            format!("{IRC}max_stanza_size = 500000\n{UPLINK}max_stanza_size = 400000"),
            "",
        ),
        (format!("{IRC}hold = 15"), "write 15000"),
        (format!("{IRC}ping_timeout = 10"), "write 10000"),
        (
            "password = \"x\"\nbalance = \"standby\"".to_owned(),
            "two copies cannot use the same node",
        ),
    ] {
        let warnings = read(&text).unwrap().warnings;
        let is_expected = warnings.len() == usize::from(!expected.is_empty());
        assert!(
            is_expected && warnings.concat().contains(expected),
            "{text}\n{warnings:?}"
        );
    }
}

#[test]
fn contract_l5_check_config_shows_a_listeners_key_only_if_the_table_changes_it() {
    let summary =
        |keys: &str| read(&format!("{IRC}{keys}")).unwrap().config.components[0].summary();
    let mut added = summary(
        "conflict_behaviour = 'kick_old'\nhidden_components = false\nmax_stanza_size = 500000",
    );
    let usual = summary("");
    added.retain(|line| usual.iter().all(|(key, _)| *key != line.0));
    let values: Vec<_> = added.into_iter().map(|(_, value)| value).collect();
    assert_eq!(values, ["kick_old", "false", "500000 bytes"]);
}
