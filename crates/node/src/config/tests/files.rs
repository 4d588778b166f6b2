//! Configuration, secret and PEM files as editors and shells save them.

use std::fs;
use std::path::Path;

use switchyard_listener::Secret;
use switchyard_listener::tls::{CertificateChain, PrivateKey};

use super::{errors, parse};

const START: &str = "node.name = 'n'\n[[listen.component]]\nport = 1\n";

pub(super) fn pem(name: &str) -> String {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../listener/testdata/tls");
    fs::read_to_string(directory.join(name)).unwrap()
}

/// `text`, which ends with a newline, saved in different ways.
fn variants(text: &str) -> [Vec<u8>; 7] {
    let marked = format!("\u{feff}{text}");
    [
        text.trim_end_matches('\n').into(),
        format!("{text}\n \n\r\n").into(),
        format!("\n{text}").into(),
        text.replace('\n', "\r\n").into(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        marked.into(),
    ]
}

#[test]
fn a_secret_or_token_does_not_depend_on_how_its_file_was_saved() {
    let directory = tempfile::tempdir().unwrap();
    let text =
        format!("{START}password_file = 's'\n[[api.tokens]]\nrole = 'read'\ntoken_file = 's'");
    for (secret, warns) in [("0123456789abcdef", false), (" 0123456789abcdef\t", true)] {
        for contents in variants(&format!("{secret}\n")) {
            fs::write(directory.path().join("s"), contents).unwrap();
            let loaded = parse(&directory.path().join("n.toml"), &text).unwrap();
            assert_eq!(
                loaded.config.listeners[0].config.secrets,
                Secret::new(secret).into()
            );
            assert_eq!(loaded.config.api.access.tokens[0].0.expose(), secret.trim());
            assert_eq!(
                loaded.warnings.concat().contains("ends with whitespace"),
                warns
            );
        }
    }
}

#[test]
fn concatenated_pem_files_lose_no_section() {
    let count = |bundle: &[u8]| {
        CertificateChain::from_pem(bundle)
            .unwrap()
            .validities()
            .count()
    };
    let certificate = pem("gateway.pem");
    for first in variants(&certificate) {
        for second in variants(&certificate) {
            assert_eq!(count(&[&first[..], &second].concat()), 2);
        }
        for key in variants(&pem("gateway-pkcs8.key")) {
            PrivateKey::from_pem(&[&first[..], &key].concat(), None).unwrap();
        }
    }
    let commented = certificate.replace("-----BEGIN", "# -----BEGIN");
    assert_eq!(count((commented + &certificate).as_bytes()), 1);
}

#[test]
fn a_no_break_space_is_named() {
    for line in [
        "~~hold = 1",
        "hold~= 1",
        "hold =~1",
        "hold = 1~",
        "~",
        "[http]~",
        "ip_address = '::1~'",
    ] {
        let errors = errors(&format!("{START}password = 'a~b' #~\n{line}").replace('~', "\u{a0}"));
        assert!(
            errors.starts_with("node1.toml:5: ") && errors.contains("no-break space"),
            "{errors}"
        );
        assert_eq!(errors.lines().count(), 1, "{errors}");
    }
}

#[test]
fn one_error_does_not_hide_another() {
    let errors = errors(&format!(
        "{START}password = unquoted\nchek_from = true\n[[listen.component]]\nport = 1\npassword = 'x'\n\
         [s2s]\ncertfiles = ['absent.pem',\n'absent/*.pem']\n\
         [[uplink]]\nserver = 'no port'\ndomains = ['a']\npassword = 'x'\ntls.verify_mode = 'per'"
    ));
    let lines: Vec<_> = errors
        .lines()
        .filter_map(|line| line.split(':').nth(1))
        .collect();
    assert_eq!(lines, ["4", "5", "7", "10", "11", "13", "16"], "{errors}");
}
