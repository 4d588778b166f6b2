//! Configuration, secret and PEM files as editors and shells save them.

use std::fs;
use std::path::Path;

use switchyard_listener::Secret;
use switchyard_listener::tls::{CertificateChain, PrivateKey};

use super::{errors, parse};
use crate::config::load;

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
fn a_configuration_does_not_depend_on_how_its_file_was_saved() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for contents in variants(&format!("{START}password = 'grün'\n")) {
        fs::write(&file, contents).unwrap();
        let loaded = load(file.path()).unwrap();
        assert_eq!(
            loaded.config.listeners[0].config.secrets,
            Secret::new("grün").into()
        );
    }
}

#[test]
fn a_file_in_another_encoding_is_refused_with_the_cause() {
    let directory = tempfile::tempdir().unwrap();
    let [file, secret] = ["n.toml", "s"].map(|name| directory.path().join(name));
    let text = format!("{START}password_file = 's'\n");
    let refusal = |configuration: &[u8], password: &[u8]| {
        fs::write(&file, configuration).unwrap();
        fs::write(&secret, password).unwrap();
        format!("{:#}", anyhow::Error::from(load(&file).err().unwrap()))
    };
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        let unmarked = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(unit));
        for error in [
            refusal(&unmarked(&text), b"hunter2"),
            refusal(text.as_bytes(), &unmarked("hunter2")),
        ] {
            assert!(error.contains("NUL bytes, as UTF-16"), "{error}");
        }
    }
    let error = refusal(&[START.as_bytes(), b"password = 'gr\xfcn'"].concat(), b"");
    assert!(
        error.contains("line 4 has a character in another encoding"),
        "{error}"
    );
}

#[test]
fn a_slip_of_editing_gets_one_message_with_its_remedy() {
    let valid = format!("{START}password = 'x'\n");
    for (text, remedy) in [
        (valid.replace('\n', "\r"), "save the file with LF or CRLF"),
        (format!("```toml\n{valid}"), "Markdown fence: remove it"),
        (valid.replace("'n'", "'nœud'"), "ASCII letters"),
        (valid.replace("= 1", "= '8881'"), "remove the quotes"),
        (
            format!("general.loglevel = 'INFO'\n{valid}"),
            "use lower case",
        ),
        (
            format!("general.loglevel = 'ｉｎｆｏ'\n{valid}"),
            "non-ASCII characters",
        ),
        (String::new(), "the file is empty"),
    ] {
        let errors = errors(&text);
        assert!(
            errors.contains(remedy) && errors.lines().count() == 1,
            "{errors}"
        );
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
