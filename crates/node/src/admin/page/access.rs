//! Who may see the page, pure.

use std::net::IpAddr;

use axum::http::HeaderMap;
use axum::http::header::HOST;
use axum::http::uri::Authority;

use crate::config::{Http, PageAccess};

/// By these a proxy says that it asks for somebody else.
const FORWARDED: [&str; 4] = ["forwarded", "x-forwarded-for", "x-real-ip", "via"];

/// Why a request does not get the page.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("The page is turned off: see page in [http].")]
    Off,
    #[error(
        "The page is served only on loopback. Use a tunnel (ssh -L, kubectl port-forward), or \
         show it to everybody who reaches this port with page = \"public\" in [http]."
    )]
    NotLocal,
    #[error(
        "The page is not served under this host name. Use localhost or an IP address, or add the name to \
         page_hosts in [http]."
    )]
    UnknownHost,
}

/// Whether `http` lets a request with `headers` from `peer` see the page.
pub(super) fn check(http: &Http, peer: IpAddr, headers: &HeaderMap) -> Result<(), Refusal> {
    let host = host(headers);
    let address = host.parse::<IpAddr>().ok();
    let is_listed = http
        .page_hosts
        .iter()
        .any(|it| it.eq_ignore_ascii_case(&host));
    // A proxy on this machine makes everybody a local peer. It was meant to only if its name is listed.
    let is_passed_on = FORWARDED.iter().any(|it| headers.contains_key(*it))
        || address.is_some_and(|it| !it.to_canonical().is_loopback() && !it.is_unspecified());
    let is_local = peer.to_canonical().is_loopback() && (is_listed || !is_passed_on);
    match http.page {
        PageAccess::Off => Err(Refusal::Off),
        PageAccess::Local if !is_local => Err(Refusal::NotLocal),
        // Any web site can point its own name at this port, and have the operator's browser read it (DNS rebinding).
        _ if is_listed || address.is_some() || host == "localhost" => Ok(()),
        _ => Err(Refusal::UnknownHost),
    }
}

/// Without port and brackets; empty if it is none. Browsers always say it.
fn host(headers: &HeaderMap) -> String {
    let Some(host) = headers.get(HOST) else {
        return "localhost".to_owned();
    };
    let authority = Authority::try_from(host.as_bytes());
    let host = authority.map(|it| it.host().trim_matches(['[', ']']).to_ascii_lowercase());
    host.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::Refusal::{NotLocal, UnknownHost};
    use super::*;
    use crate::config::DEFAULT_HTTP_LISTEN;
    use crate::config::PageAccess::{Local, Off, Public};

    #[test]
    fn the_page_is_off_the_public_address_unless_asked_for() {
        for (page, peer, host, proxied, refusal) in [
            (Local, "127.0.0.1", "LOCALHOST:8000", false, None),
            (Local, "::ffff:127.0.0.1", "[::1]:7391", false, None),
            (Local, "192.0.2.1", "localhost", false, Some(NotLocal)),
            (Local, "192.0.2.1", "ops.example", false, Some(NotLocal)),
            (Local, "::1", "192.0.2.9", false, Some(NotLocal)),
            (Local, "::1", "127.0.0.1", true, Some(NotLocal)),
            (Local, "::1", "ops.example", true, None),
            (Local, "::1", "127.0.0.1.example", false, Some(UnknownHost)),
            (Public, "192.0.2.1", "192.0.2.9:7391", true, None),
            (Public, "192.0.2.1", "ops.example:7391", false, None),
            (Public, "::1", "evil.example", false, Some(UnknownHost)),
            (Off, "::1", "localhost", false, Some(Refusal::Off)),
        ] {
            let http = Http {
                listen: DEFAULT_HTTP_LISTEN,
                page,
                page_hosts: vec!["Ops.example".to_owned()],
            };
            let mut headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
            if proxied {
                headers.insert("x-forwarded-for", "192.0.2.1".parse().unwrap());
            }
            let checked = check(&http, peer.parse().unwrap(), &headers);
            assert_eq!(checked.err(), refusal, "{page:?} {peer} {host}");
        }
    }
}
