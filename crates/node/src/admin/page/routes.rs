use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::{ConnectInfo, RawQuery, Request, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::ValueEnum;
use sha2::{Digest, Sha256};
use tokio::sync::{mpsc, oneshot};

use super::access;
use super::reporter::Question;
use crate::admin::overview::{Column, Selection};
use crate::config::Http;

const PAGE: &str = include_str!("page.html");
/// Characters of a search that count.
const LONGEST_SEARCH: usize = 256;
const HEADERS: [(&str, &str); 3] = [
    ("cache-control", "no-store"),
    ("cross-origin-resource-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

/// The browser runs the page's own script and style and nothing else, and turns no text into markup.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    format!(
        "default-src 'none'; script-src '{}'; style-src '{}'; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
        hash_of("script"),
        hash_of("style")
    )
});

/// `/` and what it fetches from the `reporter`, for those whom `http` lets see it.
pub(crate) fn routes(http: Http, reporter: mpsc::Sender<Question>) -> Router {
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
    match access::check(&http, peer.ip(), request.headers()) {
        Ok(()) => (HEADERS, next.run(request).await).into_response(),
        Err(refusal) => (StatusCode::FORBIDDEN, HEADERS, format!("{refusal}\n")).into_response(),
    }
}

async fn page() -> impl IntoResponse {
    ([(CONTENT_SECURITY_POLICY, POLICY.as_str())], Html(PAGE))
}

async fn content(
    State(reporter): State<mpsc::Sender<Question>>,
    RawQuery(query): RawQuery,
) -> Response {
    let selection = selection(&query.unwrap_or_default());
    let (answer, json) = oneshot::channel();
    // If the reporter has ended, the question is dropped, and with it the way for the answer.
    drop(reporter.send(Question { selection, answer }).await);
    match json.await {
        Ok(json) => ([(CONTENT_TYPE, "application/json")], json).into_response(),
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "The node is stopping.\n").into_response(),
    }
}

fn selection(query: &str) -> Selection {
    let mut selection = Selection::default();
    for (key, value) in form_urlencoded::parse(query.as_bytes()).take(8) {
        match &*key {
            "search" => selection.search = value.chars().take(LONGEST_SEARCH).collect(),
            "sort" => selection.sort = Column::from_str(&value, true).unwrap_or_default(),
            "reverse" => selection.reverse = true,
            _ => {}
        }
    }
    selection
}

/// Names the content of the page's one `element` in a content security policy.
fn hash_of(element: &str) -> String {
    let (_, rest) = PAGE.split_once(&format!("<{element}>")).unwrap_or_default();
    let (content, _) = rest
        .split_once(&format!("</{element}>"))
        .unwrap_or_default();
    format!("sha256-{}", BASE64_STANDARD.encode(Sha256::digest(content)))
}
