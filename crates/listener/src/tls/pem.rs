//! PEM parsing that tolerates files as editors and shells save them.

use tokio_rustls::rustls::pki_types::pem::{self, PemObject};

/// Parses every PEM section of type `T` in `text`, and skips other sections.
///
/// # Errors
///
/// Describes what is wrong with the PEM.
pub(super) fn sections<T: PemObject>(text: &[u8]) -> Result<Vec<T>, String> {
    let sections: Result<Vec<T>, pem::Error> = T::pem_slice_iter(&normalize(text)).collect();
    sections.map_err(|error| match error {
        pem::Error::MissingSectionEnd { .. } => "a PEM section has no END line".to_owned(),
        pem::Error::IllegalSectionStart { .. } => "a PEM section has a malformed BEGIN line".into(),
        pem::Error::Base64Decode(_) => "a PEM section is not base64".to_owned(),
        _ => "the PEM is malformed".to_owned(),
    })
}

/// Puts each BEGIN and END marker at the start of its own line. The parser silently skips a section
/// otherwise.
pub(super) fn normalize(contents: &[u8]) -> Vec<u8> {
    let text = ascii(contents);
    let lines = text.split(['\r', '\n']).flat_map(split_after_end_marker);
    let lines = lines.filter(|line| !line.is_empty());
    lines.flat_map(|line| line.bytes().chain(*b"\n")).collect()
}

/// The ASCII characters of one file, or of several that were concatenated. Each may have a byte
/// order mark or be UTF-16.
fn ascii(contents: &[u8]) -> String {
    let bytes = contents
        .iter()
        .filter(|byte| byte.is_ascii() && **byte != 0);
    bytes.copied().map(char::from).collect()
}

fn split_after_end_marker(line: &str) -> [&str; 2] {
    let line = line.trim();
    let marker = line
        .strip_prefix("-----END ")
        .and_then(|rest| rest.split_once("-----"));
    let rest = marker.map_or("", |(_, rest)| rest);
    [line.strip_suffix(rest).unwrap_or(line), rest.trim()]
}

/// Whether `text` has a PEM section of any kind.
pub(super) fn is_pem(text: &[u8]) -> bool {
    contains(&normalize(text), b"-----BEGIN ")
}

pub(super) fn contains(text: &[u8], needle: &[u8]) -> bool {
    memchr::memmem::find(text, needle).is_some()
}
