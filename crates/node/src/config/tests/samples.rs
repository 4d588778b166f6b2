//! Validates the sample files in `deploy` and the TOML in the documentation.

use std::path::{Path, PathBuf};

use rcgen::KeyPair;

use crate::config::load::parse_with;
use crate::tls::ca::{CertificateAuthority, Subject, days_from_now};

#[test]
fn every_sample_and_every_documented_file_is_valid() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let scratch = tempfile::tempdir().unwrap();
    make_files(scratch.path());
    make_compose_volume(&scratch.path().join("certificates"));
    let environment = |name: &str| match name {
        "NODE" => Some("node1".into()),
        _ => None,
    };
    let mut checked = 0;
    let mut check = |name: &Path, text: &str| {
        // Relative paths resolve against the directory of the file.
        let file = scratch.path().join(name.file_name().unwrap());
        let text = text.replace("\"/certificates/", "\"certificates/");
        parse_with(&file, &text, None, &environment)
            .unwrap_or_else(|error| panic!("{}: {error}", name.display()));
        checked += 1;
    };
    for sample in toml_files(&root.join("deploy")) {
        check(&sample, &std::fs::read_to_string(&sample).unwrap());
    }
    for page in [
        "README.md",
        "docs/start/quickstart.md",
        "docs/guides/cluster.md",
        "docs/guides/federation.md",
        "docs/guides/gateway.md",
        "docs/guides/mongooseim.md",
        "docs/guides/replicas.md",
        "docs/guides/teams.md",
        "docs/guides/uplinks.md",
        "docs/operations/membership.md",
        "docs/operations/slow-components.md",
        "docs/operations/tls.md",
        "docs/reference/configuration.md",
    ] {
        let page = root.join(page);
        for block in toml_blocks(&std::fs::read_to_string(&page).unwrap()) {
            check(&page, &block);
        }
    }
    assert!(checked >= 5, "only {checked} were found");
}

/// Creates the files that the samples refer to.
fn make_files(directory: &Path) {
    let keys = Path::new(env!("CARGO_MANIFEST_DIR")).join("../listener/testdata/tls");
    std::fs::create_dir(directory.join("tls")).unwrap();
    for (name, key) in [
        ("cert.pem", "gateway.pem"),
        ("key.pem", "gateway-pkcs8.key"),
        ("components-ca.pem", "gateway.pem"),
    ] {
        std::fs::copy(keys.join(key), directory.join("tls").join(name)).unwrap();
    }
    for name in [
        "components",
        "irc",
        "bot",
        "rooms",
        "gateway",
        "uplink",
        "weather",
        "new",
        "sms",
    ] {
        std::fs::write(directory.join(format!("{name}.secret")), name).unwrap();
    }
    std::fs::write(directory.join("cluster.secret"), "s".repeat(32)).unwrap();
    let pem = |name: &str| std::fs::read_to_string(keys.join(name)).unwrap();
    let certificate = pem("gateway.pem");
    std::fs::write(directory.join("ca.pem"), &certificate).unwrap();
    std::fs::create_dir(directory.join("certs")).unwrap();
    let both = certificate + &pem("gateway-pkcs8.key");
    std::fs::write(directory.join("certs/gateway.pem"), both).unwrap();
}

/// Creates the certificates that the Compose sample mounts.
fn make_compose_volume(directory: &Path) {
    std::fs::create_dir(directory).unwrap();
    let write = |name, pem: String| std::fs::write(directory.join(name), pem).unwrap();
    let (ca, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    write("ca.pem", CertificateAuthority::certificate(&ca).unwrap());
    let subject = Subject::Node("node1", &[]);
    let issued = CertificateAuthority::new(ca).issue(&subject, &key, days_from_now(365));
    write("node1.pem", issued.unwrap());
    write("node1.key", key.serialize_pem());
}

fn toml_files(directory: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(directory) else {
        return Vec::new();
    };
    let paths = entries.map(|entry| entry.unwrap().path());
    let files = paths.flat_map(|path| match path.is_dir() {
        true => toml_files(&path),
        false => vec![path],
    });
    let is_toml = |path: &PathBuf| {
        path.extension()
            .is_some_and(|extension| extension == "toml")
    };
    files.filter(is_toml).collect()
}

/// The TOML blocks of a documentation page. An excerpt that is not a complete file gets a node
/// name.
fn toml_blocks(page: &str) -> Vec<String> {
    let blocks = page.split("```toml\n").skip(1);
    let text = blocks.filter_map(|block| block.split("```").next());
    text.map(
        |text| match text.contains("[node]") || text.contains("[[listen.") {
            true => text.to_owned(),
            false => format!("{text}\n[node]\nname = \"node1\"\n"),
        },
    )
    .collect()
}
