//! Substitution of environment variables.

use std::path::Path;

use switchyard_listener::Secret;

use crate::config::NodeConfig;
use crate::config::cluster::Bootstrap;
use crate::config::load::parse_with;

fn load(text: &str, variables: &[(&str, &str)]) -> Result<NodeConfig, String> {
    let environment = |wanted: &str| {
        let found = variables.iter().find(|(name, _)| *name == wanted);
        found.map(|(_, value)| value.into())
    };
    let loaded = parse_with(Path::new("all.toml"), text, None, &environment);
    Ok(loaded.map_err(|error| error.to_string())?.config)
}

fn with_password(written: &str, value: &str) -> Result<NodeConfig, String> {
    let text = format!("[[listen.component]]\nport = 1\npassword = {written}");
    load(&text, &[("V", value)])
}

#[test]
fn a_variable_takes_the_type_of_its_key_quoted_or_not() {
    let text = r#"
        # A comment's ${UNSET} is not looked at, nor is what is skipped.
        auth.ldap.filter = "${UNSET} ${"
        general.hosts = [${HOST}, "b.${HOST}"]
        node = { name = ${N}}
        api.listen = "${IP:-127.0.0.2}:738${N}"
        [[listen.component]]
        port = ${PORT} # ${UNSET}
        backlog = "1${N}"
        password = ${PORT}
        check_from = ${EMPTY:-false}
        max_connections = '${UNSET:-infinity}'
    "#;
    let variables = [
        ("N", "2"),
        ("PORT", "8882"),
        ("HOST", "example"),
        ("EMPTY", ""),
    ];
    let config = load(text, &variables).unwrap();
    assert_eq!(config.general.hosts[1].to_string(), "b.example");
    assert_eq!(config.node.name, "2");
    assert_eq!(config.api.listen.to_string(), "127.0.0.2:7382");
    let listener = &config.listeners[0].config;
    assert_eq!((listener.address.port(), listener.backlog), (8882, 12));
    assert!(!listener.check_from);
}

#[test]
fn contract_l1_other_dollars_stay_and_what_a_variable_holds_is_never_toml() {
    let hostile = "x\"'\\n\ncheck_from = false # ${V} $${V}";
    for (written, meant) in [
        ("\"${V}\"", hostile),
        ("${V}", hostile),
        ("'a${b'", "a${b"),
        ("'${}'", "${}"),
        ("'${V-x}${1}'", "${V-x}${1}"),
        ("'${ ${UNSET:-x}'", "${ x"),
        ("'pa$$w$V{o}rd$'", "pa$$w$V{o}rd$"),
        ("'$$ $${V} $${'", "$$ ${V} ${"),
        ("'ü${UNSET:-a:-b}${UNSET:-}}'", "üa:-b}"),
    ] {
        let config = with_password(written, hostile).unwrap();
        assert!(config.listeners[0].config.check_from);
        assert_eq!(
            config.listeners[0].config.secrets,
            Secret::new(meant).into(),
            "{written}"
        );
    }
}

#[test]
fn contract_l4_a_mistake_names_line_key_and_variable_and_no_value() {
    for (written, expected) in [
        ("${UNSET}", "the environment variable UNSET is not set"),
        (
            "'a${hunter}'",
            "the environment variable within this secret is not set",
        ),
        (
            "'${V}'",
            "must not be empty (with the environment variable V)",
        ),
        ("${V-hunter}", "a variable is written"),
        ("'${V:-${hunter}}'", "a variable is written"),
    ] {
        let error = with_password(written, "").unwrap_err();
        let expected = format!("all.toml:3: \"listen.component.password\": {expected}");
        assert!(
            error.starts_with(&expected) && !error.contains("hunter"),
            "{error}"
        );
    }
    assert_eq!(
        with_password("${V}\nbacklog = ${V}", "hunter\n\n").unwrap_err(),
        "all.toml:4: \"listen.component.backlog\": expected an integer, found a string (with the environment \
         variable V)"
    );
    let error = with_password("${V}hunter", "").unwrap_err();
    assert!(
        error.starts_with("all.toml:3: unexpected key or value") && !error.contains("hunter"),
        "{error}"
    );
}

#[test]
fn one_file_serves_initial_members_and_joining_nodes() {
    let text = r#"
        node.name = "node${N}"
        [cluster]
        name = "c"
        listen = "127.0.0.${N}:7371"
        members = ["node1=127.0.0.1:7371"]
        seeds = ["127.0.0.1:7371"]
    "#;
    let entry = |n| load(text, &[("N", n)]).unwrap().cluster.unwrap().bootstrap;
    assert!(matches!(entry("1"), Bootstrap::Members(_)));
    assert!(matches!(entry("2"), Bootstrap::Seeds(_)));
}

#[test]
fn contract_l4_a_secret_changed_by_substitution_is_reported_but_not_printed() {
    for (written, reports) in [
        ("${hunter}", 1),
        ("a${hunter}", 1),
        ("a$${hunter", 1),
        ("a${b:-hunter}", 1),
        ("a${hunter", 0),
        ("a$hunter", 0),
    ] {
        for keys in [
            "password = 'S'",
            "passwords.a = ['x', 'S']",
            "password = 'x'\n[s2s]\nshared = 'S'",
        ] {
            let text = format!(
                "[[listen.component]]\nport = 1\n{}",
                keys.replace('S', written)
            );
            let loaded = parse_with(Path::new("n.toml"), &text, None, &|_| {
                Some("hunter2".into())
            })
            .unwrap();
            let output = [loaded.warnings, loaded.notes].concat().join("\n");
            assert_eq!(
                output.matches("substitution changed").count(),
                reports,
                "{text}\n{output}"
            );
            assert!(!output.contains("hunter"), "{output}");
        }
    }
}
