//! The HTTP routes of the status page, and their access check.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::{ConnectInfo, RawQuery, Request, State};
use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::ValueEnum;
use sha2::{Digest, Sha256};
use tokio::sync::{mpsc, oneshot};

use super::reporter::ViewerRequest;
use crate::admin::overview::{Column, Selection};
use crate::config::{Http, PageAccess};

const PAGE: &str = include_str!("page.html");
/// Longer searches are truncated.
const MAX_SEARCH_CHARS: usize = 256;
const HEADERS: [(&str, &str); 3] = [
    ("cache-control", "no-store"),
    ("cross-origin-resource-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

/// Headers that show that a proxy forwarded the request.
const PROXY_HEADERS: [&str; 4] = ["forwarded", "x-forwarded-for", "x-real-ip", "via"];

/// The content security policy. It allows only the page's own script and style, and forbids turning
/// text into markup.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    format!(
        "default-src 'none'; script-src '{}'; style-src '{}'; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
        hash_of("script"),
        hash_of("style")
    )
});

/// Serves `/` and `/page.json` to the clients that `http` allows.
pub(crate) fn routes(http: Http, reporter: mpsc::Sender<ViewerRequest>) -> Router {
    Router::new()
        .route("/", get(page))
        .route("/page.json", get(content))
        .route_layer(from_fn_with_state(Arc::new(http), guard))
        .with_state(reporter)
}

async fn guard(
    State(http): State<Arc<Http>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    match check_access(&http, peer.ip(), request.headers()) {
        Ok(()) => (HEADERS, next.run(request).await).into_response(),
        Err(denial) => (StatusCode::FORBIDDEN, HEADERS, format!("{denial}\n")).into_response(),
    }
}

async fn page() -> impl IntoResponse {
    ([(CONTENT_SECURITY_POLICY, POLICY.as_str())], Html(PAGE))
}

async fn content(
    State(reporter): State<mpsc::Sender<ViewerRequest>>,
    RawQuery(query): RawQuery,
) -> Response {
    let selection = selection(&query.unwrap_or_default());
    let (response, json) = oneshot::channel();
    // If the reporter has stopped, the request is dropped, which closes the response channel.
    drop(
        reporter
            .send(ViewerRequest {
                selection,
                response,
            })
            .await,
    );
    match json.await {
        Ok(json) => ([(CONTENT_TYPE, "application/json")], json).into_response(),
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "The node is stopping.\n").into_response(),
    }
}

fn selection(query: &str) -> Selection {
    let mut selection = Selection::default();
    for (key, value) in form_urlencoded::parse(query.as_bytes()).take(8) {
        match &*key {
            "search" => selection.search = value.chars().take(MAX_SEARCH_CHARS).collect(),
            "sort" => selection.sort = Column::from_str(&value, true).unwrap_or_default(),
            "reverse" => selection.reverse = true,
            _ => {}
        }
    }
    selection
}

/// Returns the CSP hash of the page's only `element`.
fn hash_of(element: &str) -> String {
    let (_, rest) = PAGE.split_once(&format!("<{element}>")).unwrap_or_default();
    let (content, _) = rest
        .split_once(&format!("</{element}>"))
        .unwrap_or_default();
    format!("sha256-{}", BASE64_STANDARD.encode(Sha256::digest(content)))
}

/// Why a request for the page is denied.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum PageDenial {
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

/// Checks whether `http` allows a request with `headers` from `peer`.
fn check_access(http: &Http, peer: IpAddr, headers: &HeaderMap) -> Result<(), PageDenial> {
    let host = host(headers);
    let address = host.parse::<IpAddr>().ok();
    let is_listed = http
        .page_hosts
        .iter()
        .any(|it| it.eq_ignore_ascii_case(&host));
    // A proxy on this machine makes every client look local. That counts as intended only if the
    // host name is listed.
    let is_proxied = PROXY_HEADERS.iter().any(|it| headers.contains_key(*it))
        || address.is_some_and(|it| !it.to_canonical().is_loopback() && !it.is_unspecified());
    let is_local = peer.to_canonical().is_loopback() && (is_listed || !is_proxied);
    match http.page {
        PageAccess::Off => Err(PageDenial::Off),
        PageAccess::Local if !is_local => Err(PageDenial::NotLocal),
        // Other names are refused: any web site can point its own name at this port and have the
        // operator's browser read it (DNS rebinding).
        _ if is_listed || address.is_some() || host == "localhost" => Ok(()),
        _ => Err(PageDenial::UnknownHost),
    }
}

/// Returns the `Host` header without port and brackets, or an empty string if it is invalid. A
/// missing header counts as `localhost`, because browsers always send one.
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
    use super::PageDenial::{NotLocal, UnknownHost};
    use super::*;
    use crate::config::DEFAULT_HTTP_LISTEN;
    use crate::config::PageAccess::{Local, Off, Public};

    #[test]
    fn the_page_is_off_the_public_address_unless_asked_for() {
        for (page, peer, host, proxied, denial) in [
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
            (Off, "::1", "localhost", false, Some(PageDenial::Off)),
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
            let checked = check_access(&http, peer.parse().unwrap(), &headers);
            assert_eq!(checked.err(), denial, "{page:?} {peer} {host}");
        }
    }
}
