//! Files written for MongooseIM 4.0 to 6.13 (contract L1).

use std::fs;

use switchyard_listener::tls::{CertificatePolicy, CipherSuites, TlsMode, TlsVersion};

use super::files::pem;
use super::{Loaded, parse};
use crate::config::ConfigChanges;

const S2S_PORT: &str = "[[listen.s2s]]\nport = 5269\n";

/// Parses `text` as `etc/mongooseim.toml` of an installation that has `priv/server.pem`.
fn try_load(text: &str) -> Result<Loaded, String> {
    let root = tempfile::tempdir().unwrap();
    for directory in ["etc", "priv"] {
        fs::create_dir(root.path().join(directory)).unwrap();
    }
    let identity = pem("gateway.pem") + &pem("gateway-pkcs8.key");
    for (name, contents) in [
        ("priv/server.pem", &*identity),
        ("etc/both", "beside"),
        ("both", "root"),
    ] {
        fs::write(root.path().join(name), contents).unwrap();
    }
    let file = root.path().join("etc/mongooseim.toml");
    parse(&file, &format!("node.name = 'n'\n{text}")).map_err(|error| error.to_string())
}

fn load(text: &str) -> Loaded {
    try_load(text).unwrap_or_else(|error| panic!("{text}\n{error}"))
}

fn assert_warns(loaded: &Loaded, expected: &str) {
    assert!(
        loaded.warnings.concat().contains(expected),
        "no {expected} in {:#?}",
        loaded.warnings
    );
}

#[test]
fn contract_l1_the_keys_of_6_12_and_6_13_are_accepted_with_their_differences() {
    let tls = "tls = {certfile = 'priv/server.pem', verify_mode = 'none', partial_chain = true, client_renegotiation = true}";
    for listener in ["[[listen.component]]\nport = 1\npassword = 'x'\n", S2S_PORT] {
        let loaded = load(&format!("[modules.mod_filter]\n{listener}{tls}"));
        assert_warns(&loaded, "never renegotiates");
        assert_warns(&loaded, "is a trust anchor");
        assert_warns(&loaded, "does not restrict components");
    }
}

#[test]
fn contract_l1_former_names_keep_their_meaning() {
    let old = load(
        "shaper.x.max_rate = 7\n[[listen.service]]\nport = 1\npassword = 'x'\nshaper_rule = 'x'\nmax_fsm_queue = 9\n\
         [s2s]\noutgoing.port = 2\nmax_retry_delay = 3\ndns.retries = 4\nciphers = 'CHACHA20'\n\
         address = [{host = 'a', ip_address = '::1'}]",
    );
    let new = load(
        "shaper.x.max_rate = 7\n[[listen.component]]\nport = 1\npassword = 'x'\nshaper = 'x'\n\
         [s2s.outgoing]\nport = 2\nmax_retry_delay = 3\ndns.retries = 4\n\
         tls = {ciphers = 'CHACHA20', mode = 'starttls_required'}\naddress = [{host = 'a', ip_address = '::1'}]",
    );
    assert_eq!(
        ConfigChanges::between(&old.config, &new.config),
        ConfigChanges::default()
    );
    for name in [
        "listen.component",
        "shaper",
        "s2s.outgoing.address",
        "s2s.outgoing.dns",
        "s2s.outgoing.tls.ciphers",
    ] {
        assert_warns(&old, &format!("the current name is {name}"));
    }
}

#[test]
fn contract_f5_use_starttls_applies_to_both_directions() {
    for (value, mode, verifies) in [
        ("false", TlsMode::StartTls, false),
        ("optional", TlsMode::StartTls, false),
        ("required", TlsMode::StartTlsRequired, false),
        ("required_trusted", TlsMode::StartTlsRequired, true),
    ] {
        let text = format!(
            "{S2S_PORT}tls.dhfile = 'dh'\n[s2s]\ncertfile = 'priv/server.pem'\nuse_starttls = '{value}'"
        );
        let config = load(&text).config;
        let (outgoing, incoming) = (config.federation().unwrap(), &config.servers[0].config);
        assert_eq!(
            [outgoing.mode, incoming.tls.as_ref().unwrap().mode],
            [mode; 2]
        );
        assert_eq!(
            matches!(outgoing.tls.wanted, CertificatePolicy::Proof(_)),
            verifies
        );
        assert_eq!(incoming.servers.as_ref().unwrap().dialback, !verifies);
    }
}

#[test]
fn contract_l1_relative_paths_start_beside_the_file_then_at_the_installation_root() {
    for key in [
        "s2s.certfiles = ['priv/*.pem']",
        "general.domain_certfile = [{domain = 'a', certfile = 'priv/server.pem'}]",
    ] {
        assert_eq!(load(&format!("{key}\n{S2S_PORT}")).config.servers.len(), 1);
    }
    let config = load("listen.component = [{port = 1, password_file = 'both'}]").config;
    assert_eq!(
        config.listeners[0].config.secrets,
        switchyard_listener::Secret::new("beside").into()
    );
}

#[test]
fn contract_l3_a_shaper_may_name_an_access_rule() {
    for (clauses, expected) in [
        (
            "{acl = 'all', value = 'wide'}, {acl = 'all', value = 'slow'}",
            Some(700),
        ),
        (
            "{acl = 'undefined', value = 'slow'}, {acl = 'all', value = 'wide'}",
            Some(700),
        ),
        (
            "{acl = 'peers', value = 'slow'}, {acl = 'all', value = 'wide'}",
            Some(5),
        ),
        ("{acl = 'all', value = 'none'}", None),
    ] {
        let config = load(&format!(
            "shaper.wide.max_rate = 700\nshaper.slow.max_rate = 5\nacl.peers = [{{server = 'a'}}]\n\
             access.limit = [{clauses}]\ns2s.certfile = 'priv/server.pem'\n{S2S_PORT}shaper = 'limit'"
        )).config;
        assert_eq!(
            config.servers[0].config.max_rate.map(u64::from),
            expected,
            "{clauses}"
        );
    }
    let error = try_load(&format!(
        "shaper.log_limit.max_rate = 1\n{S2S_PORT}shaper = 's2s_limit'"
    ))
    .unwrap_err();
    assert!(!error.contains("log_limit"), "{error}");
}

#[test]
fn contract_l1_unusable_parts_are_warnings() {
    for (text, expected) in [
        (
            "[modules.mod_discord]",
            "\"modules.mod_discord\" is skipped",
        ),
        (
            "[modules.mod_domain_isolation]",
            "does not restrict components",
        ),
        (
            "general.routing_modules = ['audit', 'mongoose_router_external']",
            "custom module audit",
        ),
        (S2S_PORT, "no server can use port 5269"),
        (
            "[[listen.s2s]]\nport = 2\ntls = {mode = 'starttls', verify_mode = 'none'}",
            "no server can use port 2",
        ),
    ] {
        let loaded = load(&format!(
            "{text}\n[[listen.component]]\nport = 1\npassword = 'x'"
        ));
        assert_warns(&loaded, expected);
        assert_eq!(loaded.config.ports().count(), 1);
    }
}

#[test]
fn contract_l1_openssl_options_keep_their_restrictions() {
    let tls = |keys: &str| {
        load(&format!("[s2s.outgoing.tls]\n{keys}"))
            .config
            .federation()
            .unwrap()
            .tls
    };
    for keys in [
        "protocol_options = ['no_sslv3', 'no_tlsv1_2']",
        "versions = ['tlsv1.1', 'tlsv1.3']",
        "ciphers = 'TLSv1.3'",
    ] {
        assert_eq!(tls(keys).versions, [TlsVersion::V1_3], "{keys}");
    }
    for (list, expected) in [
        (
            "!AES128:HIGH:!aNULL:-CHACHA20:!ECDSA:@STRENGTH",
            "TLS_AES_256_GCM_SHA384:ECDHE-RSA-AES256-GCM-SHA384",
        ),
        (
            "DHE-RSA-AES256-SHA:EECDH+aRSA+CHACHA20",
            "ECDHE-RSA-CHACHA20-POLY1305",
        ),
    ] {
        assert_eq!(
            tls(&format!("ciphers = '{list}'")).ciphers,
            CipherSuites::parse(expected).unwrap()
        );
    }
}

#[test]
fn contract_l1_a_typo_or_contradiction_in_a_security_option_is_an_error() {
    for (text, expected) in [
        ("s2s.use_starttls = 'requried'", "did you mean \"required\""),
        ("s2s.ciphers = 'HIGH:!AES182'", "AES182"),
        ("s2s.ciphers = 'RC4'", "no supported cipher suite"),
        (
            "s2s = {use_starttls = 'required', outgoing.tls.mode = 'starttls'}",
            "weaker",
        ),
        ("s2s = {dns = {}, outgoing.dns = {}}", "also set"),
        (
            "s2s.outgoing.tls = {verify_peer = true, verify_mode = 'none'}",
            "contradicts",
        ),
        (
            "s2s.outgoing.tls.protocol_options = ['no_tls1_2']",
            "did you mean",
        ),
        (
            "listen.s2s = [{port = 1, tls.certfle = 'x'}]",
            "did you mean \"certfile\"",
        ),
        (
            "host_config = [{host = 'a', s2s.default_polcy = 'deny'}]",
            "did you mean \"default_policy\"",
        ),
        (
            "host_config = [{host = 'a', s2ss.default_policy = 'deny'}]",
            "did you mean \"s2s\"",
        ),
        (
            "host_config = [{s2s.default_policy = 'deny'}]",
            "missing key",
        ),
    ] {
        let error = try_load(text).unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn contract_f1_host_config_restricts_federation() {
    // Each pair is LOCAL>REMOTE.
    for (global, host, allowed, denied) in [
        (
            "",
            "host = 'A.test'\ns2s.default_policy = 'deny'",
            "b.test>x sub.a.test>x ba.test>x",
            "a.test>x gw.a.test>x",
        ),
        (
            "",
            "host_type = 'a.test'\ns2s.host_policy = [{host = 'x', policy = 'deny'}]",
            "a.test>y b.test>x",
            "a.test>x",
        ),
        (
            "",
            "host_type = 'tenants'\ns2s.default_policy = 'deny'",
            "gw.a.test>x",
            "tenant.test>x",
        ),
        (
            "default_policy = 'deny'",
            "host = 'a.test'\ns2s.host_policy = [{host = 'x', policy = 'allow'}]",
            "a.test>x",
            "a.test>y b.test>x",
        ),
        (
            "host_policy = [{host = 'x', policy = 'allow'}]",
            "host = 'a.test'\ns2s.default_policy = 'deny'",
            "b.test>x",
            "a.test>x",
        ),
        (
            "use_starttls = 'optional'",
            "host = 'a.test'\ns2s.use_starttls = 'required'",
            "b.test>x",
            "a.test>x",
        ),
        (
            "use_starttls = 'required'",
            "host = 'a.test'\ns2s.use_starttls = 'required'",
            "a.test>x",
            "",
        ),
        (
            "",
            "host = 'a.test'\ns2s.outgoing.tls.cacertfile = 'ca.pem'",
            "b.test>x",
            "a.test>x",
        ),
    ] {
        let text = format!(
            "general.hosts = ['a.test', 'sub.a.test', 'b.test']\n[s2s]\n{global}\n[[host_config]]\n{host}"
        );
        let policy = load(&text).config.federation().unwrap().policy;
        for (pairs, expected) in [(allowed, true), (denied, false)] {
            for (local, remote) in pairs.split(' ').filter_map(|pair| pair.split_once('>')) {
                let (local, remote) = (local.parse().unwrap(), remote.parse().unwrap());
                assert_eq!(
                    policy.admits_pair(&local, &remote),
                    expected,
                    "{local}>{remote}\n{text}"
                );
                assert!(!expected || policy.admits(&remote));
            }
        }
    }
}

#[test]
fn contract_h2_host_config_hides_components() {
    let text =
        "[[host_config]]\nhost = 'a'\nmodules.mod_disco.users_can_see_hidden_services = false";
    assert!(!load(text).config.disco.users_can_see_hidden_services);
}

#[test]
fn contract_a4_changed_s2s_keys_are_applied_or_need_a_restart() {
    let text = format!("{S2S_PORT}tls.certfile = 'priv/server.pem'\n");
    let old = load(&text).config;
    for (more, live, pending) in [
        ("reuse_port = true", "", "listen.s2s.reuse_port"),
        ("backlog = 1", "listen.s2s 0.0.0.0:5269 (backlog)", ""),
        ("[s2s.outgoing]\nmax_stanza_size = 'infinity'", "s2s", ""),
        (
            "[[host_config]]\nhost = 'a.test'\ns2s.default_policy = 'deny'",
            "s2s",
            "",
        ),
    ] {
        let mut new = load(&format!("{text}{more}")).config;
        let changes = ConfigChanges::between(&old, &new);
        assert_eq!(
            [changes.live.concat(), changes.pending.concat()],
            [live, pending]
        );
        new.keep_restart_only_settings(&old);
        assert!(!new.servers[0].config.reuse_port);
    }
}

#[test]
fn contract_l1_a_file_without_listeners_needs_no_node_name() {
    assert_warns(
        &super::load("general.default_server_domain = 'a'"),
        "no component can connect",
    );
}

#[test]
fn contract_l1_an_unknown_key_in_host_config_is_a_warning() {
    assert_warns(
        &load("host_config = [{host = 'a', replaced_wait_timeout = 1}]"),
        "replaced_wait_timeout",
    );
}
