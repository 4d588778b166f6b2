use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use switchyard_listener::LogLimit;
use switchyard_registry::Caller;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::Status;
use tonic::service::Routes;

use super::ApiAccess;
use super::call::Call;
use super::guarded_body::GuardedBody;
use super::quota::{Excess, Quota};
use super::rules::Denial;
use super::unsent::Unsent;

/// The calls whose answers are large.
const LARGE: [&str; 2] = [
    "/switchyard.registry.v1.Registry/List",
    "/switchyard.traffic.v1.Traffic/Connections",
];

/// Sees to the rules of access of the API, which may change at any time, and that nobody has more calls
/// under way than he may.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    access: watch::Sender<Arc<ApiAccess>>,
    unauthenticated: AtomicU64,
    permission_denied: AtomicU64,
    quota: Arc<Quota>,
    log: LogLimit,
}

impl Gate {
    /// With these rules.
    pub(crate) fn new(access: ApiAccess) -> Self {
        Self {
            access: watch::Sender::new(Arc::new(access)),
            ..Self::default()
        }
    }

    /// From the next call on; answers that go on end if they would not be given any more.
    pub(crate) fn set(&self, access: ApiAccess) {
        self.access.send_replace(Arc::new(access));
    }

    /// Calls that were refused, by reason.
    pub(crate) fn refused(&self) -> Vec<(String, u64)> {
        let count = |denial: Denial, count: &AtomicU64| {
            (denial.reason().to_owned(), count.load(Ordering::Relaxed))
        };
        vec![
            count(Denial::NoCredentials, &self.unauthenticated),
            count(Denial::NeedsAdmin, &self.permission_denied),
            ("resource_exhausted".to_owned(), self.quota.refused()),
        ]
    }

    /// Calls that are under way.
    pub(crate) fn calls(&self) -> usize {
        self.quota.calls()
    }

    /// Bytes of answers that wait to be sent.
    pub(crate) fn unsent(&self) -> usize {
        self.quota.unsent()
    }

    fn check(&self, call: &Call) -> Result<(), Denial> {
        let access = Arc::clone(&self.access.borrow());
        let checked = call.check(&access);
        checked.inspect_err(|denial| self.note(*denial, &call.caller, &call.path))
    }

    fn note(&self, denial: Denial, caller: &Caller, path: &str) {
        let count = match denial {
            Denial::NoCredentials | Denial::WrongToken => &self.unauthenticated,
            Denial::NeedsAdmin => &self.permission_denied,
        };
        count.fetch_add(1, Ordering::Relaxed);
        self.log(denial, caller, path);
    }

    fn refuse(&self, excess: Excess, call: &Call) -> Response {
        self.log(excess, &call.caller, &call.path);
        Status::from(excess).into_http()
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

/// `routes`, behind `gate`.
pub(crate) fn guard(routes: Routes, gate: Arc<Gate>) -> Routes {
    let router = routes.into_axum_router();
    router.layer(from_fn_with_state(gate, pass)).into()
}

async fn pass(State(gate): State<Arc<Gate>>, mut request: Request, next: Next) -> Response {
    let call = Call::of(&request);
    // Before the check, so that no change is missed.
    let changes = WatchStream::from_changes(gate.access.subscribe());
    if let Err(denial) = gate.check(&call) {
        return Status::from(denial).into_http();
    }
    // Without rules anybody may show any token.
    let token = call.token().filter(|_| !gate.access.borrow().is_open());
    let place = match gate.quota.enter(&call.caller, token) {
        Ok(place) => place,
        Err(excess) => return gate.refuse(excess, &call),
    };
    let page = match LARGE.contains(&call.path.as_str()) {
        true => match place.page().await {
            Ok(page) => Some(page),
            Err(excess) => return gate.refuse(excess, &call),
        },
        false => None,
    };
    let unsent = Unsent::new(place, page);
    request
        .extensions_mut()
        .insert(call.role(&gate.access.borrow()));
    let answer = next.run(request).await;
    answer.map(|answer| Body::new(GuardedBody::new(answer, call, changes, unsent)))
}
