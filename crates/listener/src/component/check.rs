//! The elements with which a connector checks a secret, and reports why it could not take over
//! (`docs/internals/resumption.md`).

use std::net::IpAddr;
use std::time::Duration;

use bytes::BytesMut;

use super::resumption::RS;
use crate::xmpp::xml::escape;
use crate::xmpp::{Domain, Tree};

/// The header attribute of a stream that only checks a secret.
pub(crate) const CHECK_FLAG: &str = "connector_check";
/// A check for this name passes with any component's secret.
pub(crate) const ANY_NAME: &str = "connector-check.invalid";
/// A connector repeats its check, and so its report, at this interval.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(5);

const MAX_ID_CHARS: usize = 64;
const MAX_PROBLEM_CHARS: usize = 300;

/// What a connector has said in a check, with the secret of `domain`.
#[derive(Debug, Clone)]
pub struct ConnectorReport {
    /// The domain of its command.
    pub domain: Domain,
    /// Its address, according to the PROXY header if there is one.
    pub source: IpAddr,
    /// The same in all its checks.
    pub id: String,
    /// Why it has no instance. `None` withdraws an earlier report.
    pub problem: Option<String>,
}

impl ConnectorReport {
    /// Reads a `<check/>`.
    pub(super) fn read(check: &Tree, domain: Domain, source: IpAddr) -> Self {
        let id = check.attribute("id").unwrap_or_default();
        Self {
            domain,
            source,
            id: id.chars().take(MAX_ID_CHARS).collect(),
            problem: problem_in(check),
        }
    }
}

/// `id` must need no escaping.
pub(crate) fn check_element(id: &str, problem: Option<&str>) -> String {
    format!("<check xmlns='{RS}' id='{id}'>{}</check>", text(problem))
}

pub(crate) fn unfit_element(problem: Option<&str>) -> String {
    format!("<unfit xmlns='{RS}'>{}</unfit>", text(problem))
}

/// The text of a `<check/>` or `<unfit/>`, which is safe to print.
pub(super) fn problem_in(element: &Tree) -> Option<String> {
    Some(printable(&element.text)).filter(|it| !it.is_empty())
}

fn text(problem: Option<&str>) -> String {
    let mut out = BytesMut::new();
    escape(&printable(problem.unwrap_or_default()), &mut out);
    String::from_utf8_lossy(&out).into_owned()
}

fn printable(text: &str) -> String {
    let is_printable = |it: char| "'\"\\".contains(it) || it.escape_debug().len() == 1;
    let characters = text.trim().chars().take(MAX_PROBLEM_CHARS);
    let characters = characters.map(|it| if is_printable(it) { it } else { '?' });
    characters.collect()
}
