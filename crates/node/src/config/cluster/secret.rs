//! `cluster.secret_file`, `cluster.secret_env` and `cluster.certificate_names`.

use std::sync::Arc;

use switchyard_listener::tls::rustls::pki_types::ServerName;
use toml::de::DeValue;

use crate::config::reading::{Parsed, Section, Value, secret_env, secret_file, string};
use crate::tls::{ClusterCa, ClusterSecret, NodeCertificate};

const FILE: &str = "secret_file";
const ENV: &str = "secret_env";
const NAMES: &str = "certificate_names";

/// Whether `section` names a secret, valid or not.
pub(super) fn has_secret(section: &Section<'_>) -> bool {
    section.has(FILE) || section.has(ENV)
}

/// The certificate of the node called `node`, which peers reach at `hosts`. `None` if there is no secret, or an
/// error has been reported.
pub(super) fn read_certificate(
    section: &mut Section<'_>,
    node: Option<&str>,
    hosts: Vec<String>,
) -> Option<Arc<NodeCertificate>> {
    let names = section.list(NAMES, certificate_name).unwrap_or_default();
    let (key, value) = match (section.value(FILE), section.value(ENV)) {
        (Some(file), None) => (FILE, file),
        (None, Some(variable)) => (ENV, variable),
        (Some(_), Some(_)) => {
            section.error_at_key(ENV, "secret_file is also set: keep only one of them");
            return None;
        }
        (None, None) => {
            if section.has(NAMES) {
                section.error_at_key(NAMES, "needs secret_file or secret_env");
            }
            return None;
        }
    };
    let secrets = section.accept(key, secrets(section, key, value))?;
    let ca = section.accept_at_key(key, ClusterCa::derive(&secrets))?;
    let hosts = hosts.into_iter().chain(names.into_iter().map(|it| it.1));
    let certificate = section.accept_at_key(key, NodeCertificate::new(ca, node?, hosts))?;
    Some(Arc::new(certificate))
}

fn secrets(section: &Section<'_>, key: &str, value: Value<'_>) -> Parsed<Vec<ClusterSecret>> {
    let read = |value: Value<'_>| {
        let secret = match key {
            FILE => secret_file(key, section, value),
            _ => secret_env(value),
        };
        ClusterSecret::new(&secret?).or_else(|error| value.complain(error))
    };
    match value.get() {
        DeValue::Array(elements) if (1..=2).contains(&elements.len()) => {
            elements.iter().map(|it| read(value.part(it))).collect()
        }
        DeValue::Array(_) => value.complain("expected one secret, or two during a rotation"),
        _ => Ok(vec![read(value)?]),
    }
}

fn certificate_name(value: Value<'_>) -> Parsed<String> {
    let name = string(value)?;
    let name = name.trim_start_matches('[').trim_end_matches(']');
    match ServerName::try_from(name.strip_prefix("*.").unwrap_or(name)) {
        Ok(_) => Ok(name.to_owned()),
        Err(_) => value.complain("expected a DNS name or an IP address, without a port"),
    }
}
