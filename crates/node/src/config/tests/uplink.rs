//! `[[uplink]]` (contract U1).

use std::path::Path;

use super::parse;

const NODE: &str = "[general]\nhosts = [\"own.test\"]\n[node]\nname = \"n\"\n";

#[test]
fn contract_u1_p1_an_uplink_is_read_and_its_component_expected() {
    let text = "[[uplink]]\nserver = \"127.0.0.21:5347\"\ndomains = [\"Gateway.prosody.test\"]\n\
                password = \"uplink secret\"\n\
                [[listen.component]]\nport = 1\npassword = \"x\"\ndomains = [\"bot.test\", \"*.x.test\"]";
    let config = parse(Path::new("n.toml"), &format!("{NODE}{text}"))
        .unwrap()
        .config;
    let uplink = &config.uplinks[0].value;
    assert_eq!(
        uplink.to_string(),
        "gateway.prosody.test at 127.0.0.21:5347"
    );
    assert_eq!(uplink.max_stanza_size, 500_000);
    let expected: Vec<_> = config
        .expected_components()
        .map(|(name, _)| name.to_string())
        .collect();
    assert_eq!(expected, ["gateway.prosody.test", "bot.test", "bot.test.*"]);
}

#[test]
fn contract_u1_errors_have_line_numbers() {
    let uplink = "[[uplink]]\nserver = \"a:1\"\ndomains = [\"b.test\"]\npassword = \"x\"";
    for (text, expected) in [
        (
            "[[uplink]]",
            "5: \"uplink.password\": missing: set password, password_file or password_env\n\
             n.toml:5: missing key \"uplink.domains\"\nn.toml:5: missing key \"uplink.server\"",
        ),
        (
            "[[uplink]]\nserver = \"nowhere\"\ndomains = []\npassword = \"x\"",
            "6: \"uplink.server\": expected HOST:PORT, where HOST is a DNS name or an IP address\n\
             n.toml:7: \"uplink.domains\": must list at least one domain",
        ),
        (
            "[[uplink]]\nserver = \"a:1\"\ndomains = [\"own.test\"]\npassword = \"x\"\npasword = 1",
            "7: \"uplink.domains\": own.test is in general.hosts: the router serves that domain, \
             so it cannot have an uplink\n\
             n.toml:9: unknown key \"uplink.pasword\": did you mean \"password\"?",
        ),
        (
            &format!("{uplink}\n{uplink}"),
            "11: \"uplink.domains\": another [[uplink]] has b.test at a:1 already",
        ),
        (
            &format!("{uplink}\ntls = {{mode = \"starttls\", verify_mode = \"none\"}}"),
            "9: \"uplink.tls.mode\": uplinks do not support STARTTLS: the only mode is \"tls\"",
        ),
        (
            "[[uplink]]\nserver = \"LOCALHOST:8888\"\ndomains = [\"b.test\"]\npassword = \"x\"\n\
             [[listen.component]]\nport = 8888\npassword = \"x\"",
            "6: \"uplink.server\": is this node's own component port: use the upstream server's address",
        ),
        (
            "[uplink]\nserver = \"a:1\"",
            "5: \"uplink\": expected an array of tables: write [[uplink]] with double brackets",
        ),
    ] {
        let error = parse(Path::new("n.toml"), &format!("{NODE}{text}"));
        let error = error.expect_err(text).to_string();
        let expected = format!("n.toml:{expected}");
        assert!(
            error.starts_with(&expected),
            "{error}\n\ninstead of\n{expected}"
        );
    }
}
