use std::io;
use std::io::IoSlice;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use switchyard_listener::{Crowd, Guest};
use switchyard_registry::{Caller, PeerStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::server::Connected;

/// How long a client may take for what HTTP/2 begins with. From there on, pings tell whether it lives.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(5);
/// The length of that (RFC 9113 §3.4).
const PREFACE: usize = 24;

/// A connection that was accepted, in TLS or not; its requests carry a [`Visitor`]. Breaks when it
/// has to make room for another.
pub(crate) struct Connection {
    stream: Box<dyn PeerStream>,
    visitor: Visitor,
    preface: Option<Preface>,
    sent_away: Pin<Box<WaitForCancellationFutureOwned>>,
    /// The only one for long: what requests have of it does not keep its place.
    _guest: Arc<Guest>,
}

/// What a client has to say at once.
struct Preface {
    missing: usize,
    deadline: Pin<Box<Sleep>>,
}

impl Connection {
    /// Gives the place of `guest` back when it ends. Whoever makes a call that is answered joins
    /// those who are `known`.
    pub(super) fn new(
        stream: impl PeerStream + 'static,
        caller: Caller,
        guest: Guest,
        known: Arc<Crowd>,
    ) -> Self {
        let sent_away = Box::pin(guest.token().cancelled_owned());
        let guest = Arc::new(guest);
        Self {
            stream: Box::new(stream),
            visitor: Visitor {
                caller,
                guest: Arc::downgrade(&guest),
                known,
            },
            preface: Some(Preface {
                missing: PREFACE,
                deadline: Box::pin(sleep(PREFACE_TIMEOUT)),
            }),
            sent_away,
            _guest: guest,
        }
    }

    /// What becomes of an operation that would have to wait: nothing any more, once the connection
    /// has been sent away.
    fn wait<T>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        let sent_away = self.sent_away.as_mut().poll(cx);
        sent_away.map(|()| Err(io::ErrorKind::ConnectionAborted.into()))
    }
}

impl Preface {
    /// Takes note of bytes that have arrived; whether that is all of it.
    fn advance(&mut self, bytes: usize) -> bool {
        self.missing = self.missing.saturating_sub(bytes);
        self.missing == 0
    }
}

impl Connected for Connection {
    type ConnectInfo = Visitor;

    fn connect_info(&self) -> Visitor {
        self.visitor.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let mut polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if polled.is_pending() {
            polled = self.wait(cx);
        }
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

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match Pin::new(&mut self.stream).poll_write(cx, bytes) {
            Poll::Pending => self.wait(cx),
            written => written,
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match Pin::new(&mut self.stream).poll_write_vectored(cx, slices) {
            Poll::Pending => self.wait(cx),
            written => written,
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.stream).poll_flush(cx) {
            Poll::Pending => self.wait(cx),
            flushed => flushed,
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Who is at the other end of a connection, as its requests know it.
#[derive(Clone)]
pub(crate) struct Visitor {
    caller: Caller,
    guest: Weak<Guest>,
    /// Those who are no strangers.
    known: Arc<Crowd>,
}

impl Visitor {
    /// Takes the connection out of the reach of strangers (contract G4).
    fn welcome(&self) {
        if let Some(guest) = self.guest.upgrade() {
            guest.join(&self.known);
        }
    }
}

/// Among the extensions of an answer: whoever gets it is a stranger still, though he was answered.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stranger;

/// `routes` for connections of [`incoming`](super::incoming()): a request has its [`Caller`] among its
/// extensions, and a connection on which a call has succeeded is no stranger's any more. Goes around
/// everything that may refuse a call.
pub(crate) fn welcome(routes: Routes) -> Routes {
    routes.into_axum_router().layer(from_fn(pass)).into()
}

/// `routes` behind everything that may refuse a call: whoever gets here is no stranger any more, however long
/// his answer takes.
pub(crate) fn let_in(routes: Routes) -> Routes {
    let pass = |request: Request, next: Next| {
        if let Some(visitor) = request.extensions().get::<Visitor>() {
            visitor.welcome();
        }
        next.run(request)
    };
    routes.into_axum_router().layer(from_fn(pass)).into()
}

async fn pass(mut request: Request, next: Next) -> Response {
    let visitor = request.extensions().get::<Visitor>().cloned();
    if let Some(visitor) = &visitor {
        request.extensions_mut().insert(visitor.caller.clone());
    }
    let answer = next.run(request).await;
    // What fails at once says so in the headers; an answer that has begun has none there.
    let refused = Status::from_header_map(answer.headers());
    let has_succeeded = refused.is_none_or(|status| status.code() == tonic::Code::Ok)
        && answer.extensions().get::<Stranger>().is_none();
    if let Some(visitor) = visitor.filter(|_| has_succeeded && answer.status().is_success()) {
        visitor.welcome();
    }
    answer
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::body::Body;
    use axum::routing::get;
    use futures::FutureExt;
    use hyper::service::Service;
    use hyper_util::service::TowerToHyperService;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    const SOMEWHERE: std::net::IpAddr = std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    async fn connection(strangers: &Arc<Crowd>, known: &Arc<Crowd>) -> (DuplexStream, Connection) {
        let (client, server) = duplex(64);
        let guest = strangers.admit(SOMEWHERE).await;
        let caller = Caller::default();
        let connection = Connection::new(server, caller, guest, Arc::clone(known));
        (client, connection)
    }

    #[tokio::test]
    async fn contract_a1_who_does_not_begin_is_given_up_and_who_has_may_be_silent() {
        let crowd = Crowd::new("test", 2);
        let (mut client, mut connection) = connection(&crowd, &crowd).await;
        let preface = connection.preface.as_mut().unwrap();
        preface.deadline = Box::pin(sleep(Duration::ZERO));
        client.write_all(&[b'x'; PREFACE - 1]).await.unwrap();
        connection.read_exact(&mut [0; PREFACE - 1]).await.unwrap();
        let late = connection.read(&mut [0]).await.unwrap_err();
        assert_eq!(late.kind(), io::ErrorKind::TimedOut);
        client.write_all(b"x").await.unwrap();
        connection.read_exact(&mut [0]).await.unwrap();
        let silence = connection.read(&mut [0; 1]).now_or_never();
        assert!(silence.is_none(), "{silence:?}");
    }

    #[tokio::test]
    async fn contract_g4_who_is_sent_away_is_heard_out_and_breaks() {
        let crowd = Crowd::new("test", 2);
        let (mut client, mut connection) = connection(&crowd, &crowd).await;
        client.write_all(&[b'x'; PREFACE]).await.unwrap();
        let _another = crowd.admit(SOMEWHERE).await;
        connection.read_exact(&mut [0; PREFACE]).await.unwrap();
        let silent = connection.read(&mut [0]).await.unwrap_err();
        assert_eq!(silent.kind(), io::ErrorKind::ConnectionAborted);
        // A client that does not read, likewise.
        connection.write_all(&[0; 64]).await.unwrap();
        let stuck = connection.write(&[0]).await.unwrap_err();
        assert_eq!(stuck.kind(), io::ErrorKind::ConnectionAborted);
    }

    #[tokio::test]
    async fn contract_g4_who_is_answered_as_a_stranger_stays_among_strangers() {
        for is_stranger in [false, true] {
            let answer = move || async move {
                let mut answer = Response::new(Body::empty());
                if is_stranger {
                    answer.extensions_mut().insert(Stranger);
                }
                answer
            };
            let routes = Router::new().route("/", get(answer)).layer(from_fn(pass));
            let strangers = Crowd::new("strangers", 2);
            let guest = Arc::new(
                strangers
                    .admit(std::net::IpAddr::from([192, 0, 2, 1]))
                    .await,
            );
            let mut request = Request::new(Body::empty());
            request.extensions_mut().insert(Visitor {
                caller: Caller::default(),
                guest: Arc::downgrade(&guest),
                known: Crowd::new("known", 2),
            });
            let answered = TowerToHyperService::new(routes).call(request).await;
            assert!(answered.unwrap().status().is_success());
            let _next = strangers
                .admit(std::net::IpAddr::from([192, 0, 2, 2]))
                .await;
            assert_eq!(guest.token().is_cancelled(), is_stranger);
        }
    }
}
