//! The middleware that applies the access rules and the quota to every API call.

use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use axum::BoxError;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::http::header::{AUTHORIZATION, HeaderValue};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use http_body::{Body as HttpBody, Frame, SizeHint};
use switchyard_listener::LogLimit;
use switchyard_registry::Caller;
use tokio::sync::watch;
use tokio_stream::Stream;
use tokio_stream::wrappers::WatchStream;
use tonic::Status;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;

use super::quota::{CallQuota, QuotaExceeded, UnsentBytes};
use super::rules::{BEARER, Denial};
use super::{ApiAccess, ApiRole};
use crate::tls::{ConnectionInfo, StreamSlot, StreamSlots};

/// The calls with large responses, which need a page permit.
const PAGED_CALLS: [&str; 3] = [
    "/switchyard.events.v1.Events/List",
    "/switchyard.registry.v1.Registry/List",
    "/switchyard.traffic.v1.Traffic/Connections",
];

/// The streams that anybody may open. They are refused if their connection could be evicted.
const WATCHES: [&str; 2] = [
    "/grpc.health.v1.Health/Watch",
    "/switchyard.registry.v1.Registry/Watch",
];
/// The beginnings of an operator's streams, which are served in any case.
const OPERATIONS: [&str; 2] = [
    "/switchyard.cluster.v1.Cluster/",
    "/switchyard.traffic.v1.Traffic/Trace",
];

/// Enforces the API's access rules, which can change at any time, and its call quota.
#[derive(Debug, Default)]
pub(crate) struct ApiGate {
    access: watch::Sender<Arc<ApiAccess>>,
    unauthenticated: AtomicU64,
    permission_denied: AtomicU64,
    resource_exhausted: AtomicU64,
    quota: Arc<CallQuota>,
    log: LogLimit,
}

impl ApiGate {
    pub(crate) fn new(access: ApiAccess) -> Self {
        Self {
            access: watch::Sender::new(Arc::new(access)),
            ..Self::default()
        }
    }

    /// Replaces the rules. Streaming responses end if the new rules deny their call.
    pub(crate) fn set(&self, access: ApiAccess) {
        self.access.send_replace(Arc::new(access));
    }

    /// The number of refused calls, by reason.
    pub(crate) fn refused(&self) -> Vec<(String, u64)> {
        let count =
            |reason: &str, count: &AtomicU64| (reason.to_owned(), count.load(Ordering::Relaxed));
        vec![
            count("unauthenticated", &self.unauthenticated),
            count("permission_denied", &self.permission_denied),
            count("resource_exhausted", &self.resource_exhausted),
        ]
    }

    /// The number of calls in progress.
    pub(crate) fn calls(&self) -> usize {
        self.quota.calls()
    }

    /// Response bytes waiting to be sent.
    pub(crate) fn unsent(&self) -> usize {
        self.quota.unsent()
    }

    fn record_denial(&self, denial: &Denial, caller: &Caller, path: &str) {
        let count = match denial {
            Denial::NeedsAdmin => &self.permission_denied,
            _ => &self.unauthenticated,
        };
        count.fetch_add(1, Ordering::Relaxed);
        self.log(denial, caller, path);
    }

    fn refuse(&self, exceeded: QuotaExceeded, call: &ApiCall) -> Response {
        self.resource_exhausted.fetch_add(1, Ordering::Relaxed);
        self.log(exceeded, &call.caller, &call.path);
        Status::from(exceeded).into_http()
    }

    fn log(&self, reason: impl Display, caller: &Caller, path: &str) {
        if let Some(suppressed) = self.log.admit() {
            let address = caller.address.map(tracing::field::display);
            let certificate = caller.names.as_ref().map(|names| names.join(", "));
            let certificate = certificate.as_deref().map(str::escape_debug);
            let certificate = certificate.map(tracing::field::display);
            let call = path.escape_debug();
            tracing::warn!(
                event = "api_call_refused",
                address, certificate, %call, %reason, suppressed,
                "API call refused"
            );
        }
    }
}

/// Wraps `routes` so that every call passes `gate`.
pub(crate) fn guard(routes: Routes, gate: Arc<ApiGate>, slots: Arc<StreamSlots>) -> Routes {
    let router = routes.into_axum_router();
    router
        .layer(from_fn_with_state((gate, slots), authorize))
        .into()
}

async fn authorize(
    State((gate, slots)): State<(Arc<ApiGate>, Arc<StreamSlots>)>,
    mut request: Request,
    next: Next,
) -> Response {
    let call = ApiCall::of(&request);
    // Subscribe before the check, so that no change is missed.
    let changes = WatchStream::from_changes(gate.access.subscribe());
    let access = Arc::clone(&gate.access.borrow());
    if let Err(denial) = call.check(&access) {
        gate.record_denial(&denial, &call.caller, &call.path);
        return Status::from(denial).into_http();
    }
    let token = call.valid_token(&access);
    let is_watch = WATCHES.contains(&call.path.as_str());
    let is_stream = is_watch || OPERATIONS.iter().any(|it| call.path.starts_with(it));
    let connection = request.extensions().get::<ConnectionInfo>();
    let slot = connection
        .filter(|_| is_stream)
        .and_then(|it| it.stream_slot(&slots));
    if is_watch && slot.is_none() {
        return gate.refuse(QuotaExceeded::Streams, &call);
    }
    let permit = match gate.quota.acquire(&call.caller, token, is_watch) {
        Ok(permit) => permit,
        Err(exceeded) => return gate.refuse(exceeded, &call),
    };
    let page = match PAGED_CALLS.contains(&call.path.as_str()) {
        true => match permit.page().await {
            Ok(page) => Some(page),
            Err(exceeded) => return gate.refuse(exceeded, &call),
        },
        false => None,
    };
    let unsent = UnsentBytes::new(permit, page);
    request.extensions_mut().insert(call.role(&access));
    let mut response = next.run(request).await;
    if let Some(owner) = access.owner_near(&call.caller).filter(|_| token.is_none()) {
        let mut headers = MetadataMap::new();
        owner.advertise(&mut headers);
        response.headers_mut().extend(headers.into_headers());
    }
    response.map(|response| {
        Body::new(GuardedBody {
            response,
            call,
            changes,
            unsent,
            _slot: slot,
            is_finished: false,
        })
    })
}

/// The path and credentials of one call.
struct ApiCall {
    authorization: Option<HeaderValue>,
    caller: Caller,
    path: String,
}

impl ApiCall {
    fn of(request: &Request) -> Self {
        let caller = request.extensions().get::<Caller>().cloned();
        Self {
            authorization: request.headers().get(AUTHORIZATION).cloned(),
            caller: caller.unwrap_or_default(),
            path: request.uri().path().to_owned(),
        }
    }

    /// The bearer token, without the scheme. A public call passes with any other token too, which
    /// identifies no caller.
    fn valid_token(&self, access: &ApiAccess) -> Option<&[u8]> {
        let authorization = self.authorization.as_ref()?.as_bytes();
        access.role_of_token(authorization)?;
        authorization.get(BEARER.len()..)
    }

    /// The caller's role. Only meaningful after [`Self::check`] has succeeded.
    fn role(&self, access: &ApiAccess) -> ApiRole {
        let authorization = self.authorization.as_ref().map(HeaderValue::as_bytes);
        access.role(authorization, &self.caller).unwrap_or_default()
    }

    fn check(&self, access: &ApiAccess) -> Result<(), Denial> {
        let authorization = self.authorization.as_ref();
        let authorization = authorization.map(HeaderValue::as_bytes);
        access.check(authorization, &self.caller, &self.path)
    }
}

/// A response body, which may be endless (`Watch`). It ends when changed rules deny the call, and
/// pauses while too much of it is unsent.
struct GuardedBody {
    response: Body,
    call: ApiCall,
    /// Yields the rules after each change.
    changes: WatchStream<Arc<ApiAccess>>,
    unsent: Arc<UnsentBytes>,
    _slot: Option<Arc<StreamSlot>>,
    is_finished: bool,
}

impl GuardedBody {
    /// Ready once changed rules deny the call.
    fn poll_denied(&mut self, cx: &mut Context<'_>) -> Poll<Denial> {
        while let Poll::Ready(Some(access)) = Pin::new(&mut self.changes).poll_next(cx) {
            if let Err(denial) = self.call.check(&access) {
                return Poll::Ready(denial);
            }
        }
        Poll::Pending
    }
}

impl HttpBody for GuardedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.is_finished {
            return Poll::Ready(None);
        }
        if let Poll::Ready(denial) = self.poll_denied(cx) {
            self.is_finished = true;
            let mut trailers = HeaderMap::new();
            let ended = Status::from(denial).add_header(&mut trailers);
            return Poll::Ready(Some(match ended {
                Ok(()) => Ok(Frame::trailers(trailers)),
                Err(status) => Err(status.into()),
            }));
        }
        ready!(self.unsent.poll_capacity(cx));
        let frame = ready!(Pin::new(&mut self.response).poll_frame(cx));
        let counted = |frame: Frame<Bytes>| frame.map_data(|data| self.unsent.count(data));
        Poll::Ready(frame.map(|frame| frame.map(counted).map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.is_finished || self.response.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.response.size_hint()
    }
}
