//! A gRPC connection that can be ended from outside, and the middleware that moves an accepted one
//! from the unauthenticated to the authenticated limiter (contract G4).

use std::io;
use std::io::IoSlice;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use futures::FutureExt;
use futures::future::{BoxFuture, Either, select};
use parking_lot::Mutex;
use switchyard_listener::{ConnectionLimiter, ConnectionPermit};
use switchyard_registry::{Caller, PeerStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::server::Connected;

use super::stream_slots::{StreamSlot, StreamSlots};

/// Deadline for the HTTP/2 client preface. After it, only silence ends a connection.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(5);
/// RFC 9113 §3.4.
const PREFACE_LEN: usize = 24;

/// A stream whose I/O fails, once it would block, after an eviction or a revocation. Tokio's
/// cooperative scheduling makes reads return `Pending` regularly, even under load.
pub(crate) struct Interruptible<I> {
    stream: Box<dyn PeerStream>,
    /// Resolves with the reason to close. `None` after it has resolved.
    end: Option<BoxFuture<'static, io::Error>>,
    preface: Option<Preface>,
    info: I,
}

/// An accepted connection, with or without TLS. Its requests carry a [`ConnectionInfo`]. It has the
/// only lasting strong reference to its permit, so that requests do not keep the slot occupied.
pub(crate) type GrpcConnection = Interruptible<(ConnectionInfo, Arc<ConnectionPermit>)>;

/// The part of the HTTP/2 preface that has not arrived yet.
struct Preface {
    missing: usize,
    deadline: Pin<Box<Sleep>>,
}

impl Interruptible<()> {
    pub(super) fn dialled(
        stream: impl PeerStream + 'static,
        end: BoxFuture<'static, io::Error>,
    ) -> Self {
        Self {
            stream: Box::new(stream),
            end: Some(end),
            preface: None,
            info: (),
        }
    }
}

impl GrpcConnection {
    /// Holds `permit` until dropped. The first successful call moves it to `authenticated`.
    pub(super) fn new(
        stream: impl PeerStream + 'static,
        revoked: BoxFuture<'static, io::Error>,
        caller: Caller,
        permit: ConnectionPermit,
        authenticated: Arc<ConnectionLimiter>,
    ) -> Self {
        let evicted = Box::pin(permit.token().cancelled_owned());
        let end = select(evicted, revoked).map(|first| match first {
            Either::Left(_) => io::Error::from(io::ErrorKind::ConnectionAborted),
            Either::Right((reason, _)) => reason,
        });
        let permit = Arc::new(permit);
        let info = ConnectionInfo {
            caller,
            permit: Arc::downgrade(&permit),
            authenticated,
            slot: Arc::default(),
        };
        Self {
            stream: Box::new(stream),
            end: Some(end.boxed()),
            preface: Some(Preface {
                missing: PREFACE_LEN,
                deadline: Box::pin(sleep(PREFACE_TIMEOUT)),
            }),
            info: (info, permit),
        }
    }
}

impl<I> Interruptible<I> {
    /// Passes on the result of an operation, unless it would block after the end.
    fn check<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            return polled;
        }
        let reason = match &mut self.end {
            Some(end) => ready!(end.as_mut().poll(cx)),
            None => io::ErrorKind::ConnectionAborted.into(),
        };
        self.end = None;
        Poll::Ready(Err(reason))
    }
}

impl Preface {
    /// Counts received bytes. Returns whether the preface is complete.
    fn advance(&mut self, bytes: usize) -> bool {
        self.missing = self.missing.saturating_sub(bytes);
        self.missing == 0
    }
}

impl Connected for GrpcConnection {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> ConnectionInfo {
        self.info.0.clone()
    }
}

impl<I: Unpin> AsyncRead for Interruptible<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Nothing more is read from a peer that has lost its trust.
        if self.end.is_none() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        let polled = self.check(cx, polled);
        let Some(preface) = &mut self.preface else {
            return polled;
        };
        if preface.advance(buffer.filled().len() - before) {
            self.preface = None;
        } else if polled.is_pending() && preface.deadline.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        polled
    }
}

impl<I: Unpin> AsyncWrite for Interruptible<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.check(cx, polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.check(cx, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(cx);
        self.check(cx, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// The request extension that identifies the connection and its caller.
#[derive(Clone)]
pub(crate) struct ConnectionInfo {
    caller: Caller,
    permit: Weak<ConnectionPermit>,
    /// The limiter for authenticated connections.
    authenticated: Arc<ConnectionLimiter>,
    slot: Arc<Mutex<Weak<StreamSlot>>>,
}

impl ConnectionInfo {
    /// The slot that the connection's streams share. `None` if it has none, and none is free.
    pub(crate) fn stream_slot(&self, slots: &StreamSlots) -> Option<Arc<StreamSlot>> {
        let mut own = self.slot.lock();
        let slot = own
            .upgrade()
            .or_else(|| slots.acquire(&self.permit.upgrade()?, &self.authenticated))?;
        *own = Arc::downgrade(&slot);
        Some(slot)
    }

    /// Moves the connection to the limiter where unauthenticated clients cannot evict it.
    fn mark_authenticated(&self) {
        let has_stream = self.slot.lock().strong_count() > 0;
        if let Some(permit) = self.permit.upgrade().filter(|_| !has_stream) {
            permit.transfer_to(&self.authenticated);
        }
    }
}

/// A response extension: this response does not authenticate the connection, even if it succeeds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StayUnauthenticated;

/// Wraps `routes` for connections from [`incoming`](super::incoming()). Adds the [`Caller`] to each
/// request's extensions, and marks a connection as authenticated when a call succeeds. Must be
/// outside every layer that can refuse a call.
pub(crate) fn authenticate_on_success(routes: Routes) -> Routes {
    routes
        .into_axum_router()
        .layer(from_fn(track_authentication))
        .into()
}

/// Marks a connection as authenticated as soon as a request reaches `routes`, however long the
/// response takes. Must be inside every layer that can refuse a call.
pub(crate) fn authenticate_on_entry(routes: Routes) -> Routes {
    let mark = |request: Request, next: Next| {
        if let Some(info) = request.extensions().get::<ConnectionInfo>() {
            info.mark_authenticated();
        }
        next.run(request)
    };
    routes.into_axum_router().layer(from_fn(mark)).into()
}

async fn track_authentication(mut request: Request, next: Next) -> Response {
    let info = request.extensions().get::<ConnectionInfo>().cloned();
    if let Some(info) = &info {
        request.extensions_mut().insert(info.caller.clone());
    }
    let response = next.run(request).await;
    // An immediate failure has its status in the headers; a response that has started does not.
    let refused = Status::from_header_map(response.headers());
    let has_succeeded = refused.is_none_or(|status| status.code() == tonic::Code::Ok)
        && response.extensions().get::<StayUnauthenticated>().is_none();
    if let Some(info) = info.filter(|_| has_succeeded && response.status().is_success()) {
        info.mark_authenticated();
    }
    response
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::body::Body;
    use axum::routing::get;
    use hyper::service::Service;
    use hyper_util::service::TowerToHyperService;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    const ADDRESS: std::net::IpAddr = std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    async fn connection(
        unauthenticated: &Arc<ConnectionLimiter>,
        authenticated: &Arc<ConnectionLimiter>,
    ) -> (DuplexStream, GrpcConnection) {
        let (client, server) = duplex(64);
        let permit = unauthenticated.admit(ADDRESS).await;
        let caller = Caller::default();
        let connection = GrpcConnection::new(
            server,
            Box::pin(std::future::pending()),
            caller,
            permit,
            Arc::clone(authenticated),
        );
        (client, connection)
    }

    #[tokio::test]
    async fn contract_a1_only_the_preface_has_a_deadline() {
        let limiter = ConnectionLimiter::new("test", 2);
        let (mut client, mut connection) = connection(&limiter, &limiter).await;
        let preface = connection.preface.as_mut().unwrap();
        preface.deadline = Box::pin(sleep(Duration::ZERO));
        client.write_all(&[b'x'; PREFACE_LEN - 1]).await.unwrap();
        connection
            .read_exact(&mut [0; PREFACE_LEN - 1])
            .await
            .unwrap();
        let late = connection.read(&mut [0]).await.unwrap_err();
        assert_eq!(late.kind(), io::ErrorKind::TimedOut);
        client.write_all(b"x").await.unwrap();
        connection.read_exact(&mut [0]).await.unwrap();
        let silence = connection.read(&mut [0; 1]).now_or_never();
        assert!(silence.is_none(), "{silence:?}");
    }

    #[tokio::test]
    async fn contract_g4_an_evicted_connection_fails_once_it_would_block() {
        let limiter = ConnectionLimiter::new("test", 2);
        let (mut client, mut connection) = connection(&limiter, &limiter).await;
        client.write_all(&[b'x'; PREFACE_LEN]).await.unwrap();
        let _another = limiter.admit(ADDRESS).await;
        connection.read_exact(&mut [0; PREFACE_LEN]).await.unwrap();
        let silent = connection.read(&mut [0]).await.unwrap_err();
        assert_eq!(silent.kind(), io::ErrorKind::ConnectionAborted);
        // The same for a client that does not read.
        connection.write_all(&[0; 64]).await.unwrap();
        let stuck = connection.write(&[0]).await.unwrap_err();
        assert_eq!(stuck.kind(), io::ErrorKind::ConnectionAborted);
    }

    #[tokio::test]
    async fn contract_g4_a_marked_response_does_not_authenticate_the_connection() {
        for is_unauthenticated in [false, true] {
            let response = move || async move {
                let mut response = Response::new(Body::empty());
                if is_unauthenticated {
                    response.extensions_mut().insert(StayUnauthenticated);
                }
                response
            };
            let routes = Router::new()
                .route("/", get(response))
                .layer(from_fn(track_authentication));
            let unauthenticated = ConnectionLimiter::new("strangers", 2);
            let permit = Arc::new(
                unauthenticated
                    .admit(std::net::IpAddr::from([192, 0, 2, 1]))
                    .await,
            );
            let mut request = Request::new(Body::empty());
            request.extensions_mut().insert(ConnectionInfo {
                caller: Caller::default(),
                permit: Arc::downgrade(&permit),
                authenticated: ConnectionLimiter::new("known", 2),
                slot: Arc::default(),
            });
            let result = TowerToHyperService::new(routes).call(request).await;
            assert!(result.unwrap().status().is_success());
            let _next = unauthenticated
                .admit(std::net::IpAddr::from([192, 0, 2, 2]))
                .await;
            assert_eq!(permit.token().is_cancelled(), is_unauthenticated);
        }
    }
}
