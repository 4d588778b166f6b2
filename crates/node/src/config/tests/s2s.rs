//! `[s2s]` and `[[listen.s2s]]` (contract F1).

use std::path::PathBuf;

use super::{Loaded, parse};

const NODE: &str = "[node]\nname = \"node1\"\n";

/// A path in the directory of test certificates, so that relative names resolve there.
fn file() -> PathBuf {
    let keys = concat!(env!("CARGO_MANIFEST_DIR"), "/../listener/testdata/tls");
    PathBuf::from(keys).join("node1.toml")
}

fn load(text: &str) -> Loaded {
    parse(&file(), &format!("{NODE}{text}")).unwrap_or_else(|error| panic!("{error}"))
}

#[test]
fn contract_f1_any_s2s_section_enables_federation() {
    assert!(load("").config.federation().is_none());
    let loaded = load(
        "[s2s]\ndefault_policy = \"deny\"\nhost_policy = [{host = \"A.test\", policy = \"allow\"}]",
    );
    let settings = loaded.config.federation().unwrap();
    let admits = |name: &str| settings.policy.admits(&name.parse().unwrap());
    assert!(admits("a.test") && !admits("b.test"));
    let port = "[[listen.s2s]]\nport = 5269\n[listen.s2s.tls]\n\
                certfile = \"gateway.pem\"\nkeyfile = \"gateway-sec1.key\"";
    assert!(load(port).config.federation().is_some());
}

#[test]
fn contract_f5_a_tls_table_requires_tls_and_certificates_unless_it_says_otherwise() {
    for (keys, mode) in [
        ("", "STARTTLS required"),
        ("mode = 'starttls'", "plain text"),
    ] {
        let config = load(&format!(
            "[s2s.outgoing.tls]\ncacertfile = 'gateway.pem'\n{keys}\n\
             [[listen.s2s]]\nport = 5269\n[listen.s2s.tls]\ndialback = true\n{keys}\n\
             certfile = 'gateway.pem'\nkeyfile = 'gateway-sec1.key'"
        ))
        .config;
        assert!(config.servers[0].to_string().contains(mode), "{keys}");
        let outgoing = config.federation().unwrap().to_string();
        assert_eq!(
            outgoing.contains("TLS required"),
            keys.is_empty(),
            "{outgoing}"
        );
    }
}

#[test]
fn contract_f1_errors_have_line_numbers() {
    let directory = format!("{}/", file().parent().unwrap().display());
    for (text, expected) in [
        (
            "[s2s]\ncertfiles = [\"nowhere/*.pem\"]",
            "4: \"s2s.certfiles\": there is no file like nowhere/*.pem",
        ),
        (
            "[s2s]\ncertfiles = [\"gateway.pem\"]",
            "4: \"s2s.certfiles\": gateway.pem: ",
        ),
        (
            "[s2s]\ndefault_policy = \"alow\"",
            "4: \"s2s.default_policy\": no such value: did you mean \"allow\"?",
        ),
        (
            "[s2s.outgoing]\nadress = []",
            "4: unknown key \"s2s.outgoing.adress\": did you mean \"address\"?",
        ),
    ] {
        let Err(error) = parse(&file(), &format!("{NODE}{text}")) else {
            panic!("accepted: {text}")
        };
        let error = error.to_string().replace(&directory, "");
        let expected = format!("node1.toml:{expected}");
        assert!(error.starts_with(&expected), "{error}");
    }
}

#[test]
fn contract_f5_certbot_and_manual_file_layouts_are_accepted() {
    let scratch = tempfile::tempdir().unwrap();
    let copy = |from: &str, to: &str| {
        let to = scratch.path().join(to);
        std::fs::create_dir_all(to.parent().unwrap()).unwrap();
        std::fs::copy(file().with_file_name(from), to).unwrap();
    };
    // certbot's layout, and a manual one.
    for name in ["cert", "chain", "fullchain"] {
        copy("gateway.pem", &format!("live/{name}.pem"));
    }
    copy("gateway-pkcs8.key", "live/privkey.pem");
    copy("gateway.pem", "own/gateway.pem");
    copy("gateway-pkcs8.key", "own/gateway.key");
    let load = |certfiles: &str| {
        let text = format!("{NODE}[s2s]\ncertfiles = [{certfiles}]\n[[listen.s2s]]\nport = 5269");
        parse(&scratch.path().join("node1.toml"), &text)
    };
    let loaded = load("\"live/*.pem\", \"own/*.pem\"").unwrap_or_else(|error| panic!("{error}"));
    let settings = loaded.config.federation().unwrap();
    assert_eq!(settings.certificates.names().len(), 2, "{settings}");
    // One mistake gives one error.
    let error = load("\"lost/*.pem\"").unwrap_err().to_string();
    assert_eq!(error.lines().count(), 1, "{error}");
}

#[test]
fn contract_r1_f1_federation_without_its_routing_module_is_a_warning() {
    let is_warned = |more: &str| {
        let chain = "[general]\nrouting_modules = [\"mongoose_router_external\"]\n";
        let warnings = load(&format!("{chain}{more}")).warnings;
        warnings
            .iter()
            .any(|warning| warning.contains("ejabberd_s2s"))
    };
    assert!(!is_warned("") && is_warned("[s2s]\n"));
}
