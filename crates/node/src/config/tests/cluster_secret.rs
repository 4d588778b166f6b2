//! Certificates derived from the cluster secret.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use tempfile::TempDir;

use crate::config::{self, LoadError};

const FILE: &str = r#"[node]
name = "node1"
[cluster]
name = "prod"
listen = "192.0.2.1:7371"
advertise = "Node1.internal.:7371"
seeds = []
secret_file = "old"
certificate_names = ["*.lb.example", "[2001:db8::1]", "localhost"]
[api]
tls.cluster_certificate = true
[[listen.component]]
port = 8888
password = "hunter1"
tls = { cluster_certificate = true, verify_mode = "none" }
"#;

fn directory() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("old", "hunter2-".repeat(4) + "\r\n"),
        ("new", "hunter3-".repeat(4)),
        ("short", format!(" {} \n", "é".repeat(31))),
    ] {
        let path = dir.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    }
    dir
}

fn write(dir: &TempDir, text: &str) -> PathBuf {
    let file = dir.path().join("node.toml");
    fs::write(&file, text).unwrap();
    file
}

#[test]
fn a_secret_gives_one_certificate_for_all_ports_and_no_expiry_warning() {
    let dir = directory();
    let loaded = config::load(&write(&dir, FILE)).unwrap();
    assert_eq!(loaded.warnings, [""; 0]);
    assert!(!format!("{loaded:?}").contains("hunter"));
    let config = loaded.config;
    assert_eq!(config.certificates, []);
    let own = config.cluster_tls().unwrap().from_secret.as_ref().unwrap();
    assert_eq!(
        Vec::from_iter(own.names().cloned()).join(" "),
        "node1 Node1.internal 192.0.2.1 *.lb.example 2001:db8::1 localhost 127.0.0.1 ::1"
    );
    // A port with a copy of the first certificate would miss its renewals.
    let api = &config.api.tls.as_ref().unwrap().value.port.server;
    let components = &config.listeners[0].config.tls.as_ref().unwrap().server;
    for port in [api, components] {
        let resolver = Arc::as_ptr(&port.cert_resolver);
        assert!(std::ptr::addr_eq(resolver, Arc::as_ptr(own)));
    }
}

#[test]
fn each_mistake_gets_one_error() {
    let dir = directory();
    for (right, wrong, expected) in [
        ("\"old\"", "\"short\"", "fewer than 32 characters"),
        (
            "\"old\"",
            "[\"new\", \"short\"]",
            "fewer than 32 characters",
        ),
        ("\"old\"", "\"absent\"", "cannot be read"),
        ("\"old\"", "[]", "one secret, or two"),
        ("\"old\"", "['new', 'old', 'new']", "one secret, or two"),
        ("\"old\"", "7", "expected a string"),
        ("\"old\"", "'old'\nsecret_env = 'A'", "keep only one"),
        ("secret_file", "secret_env", "is not set"),
        ("\"localhost\"", "\"lb:8888\"", "without a port"),
        ("\"node1\"", "\"1\"", "must be a valid DNS name"),
        ("[api]", "[api]\ntls.certfile = 'a.pem'", "keep only one"),
    ] {
        let loaded = config::load(&write(&dir, &FILE.replacen(right, wrong, 1)));
        let Err(LoadError::Invalid(error)) = loaded else {
            panic!("accepted {wrong}");
        };
        let text = error.to_string();
        assert!(
            text.contains(expected) && !text.contains("hunter"),
            "{text}"
        );
        assert_eq!(error.problems.len(), 1, "{text}");
    }
    let plain = FILE.replace("secret_file = \"old\"", "insecure = true");
    let text = config::load(&write(&dir, &plain)).unwrap_err().to_string();
    assert_eq!(text.matches("secret_file or").count(), 3, "{text}");
}

#[test]
fn a_reload_applies_a_new_secret_but_keeps_the_running_name() {
    let dir = directory();
    let running = config::load(&write(&dir, FILE)).unwrap().config;
    let (_, changes) = config::reload(&write(&dir, FILE), &running).unwrap();
    assert_eq!(changes, config::ConfigChanges::default());

    let text = FILE.replace("\"old\"", "['new', 'old']");
    let file = write(&dir, &text.replace("\"node1\"", "\"renamed\""));
    let (loaded, changes) = config::reload(&file, &running).unwrap();
    assert_eq!(changes.pending, ["node.name"]);
    assert_eq!(changes.live.len(), 3, "{changes:?}");
    let own = loaded
        .config
        .cluster_tls()
        .unwrap()
        .from_secret
        .clone()
        .unwrap();
    assert_eq!(own.ca().ids().len(), 2);
    assert_eq!(own.identity().dns_names()[0], "node1");
}
