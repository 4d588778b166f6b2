//! Executes the commands of one uplink's state machine, and feeds it the results.
//!
//! Opens connections: to the server of an uplink, and to the peer port of its holder.

use std::future::pending;
use std::io;
use std::io::ErrorKind;
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use switchyard_listener::tls::rustls::ClientConfig;
use switchyard_listener::tls::rustls::pki_types::ServerName;
use switchyard_listener::{
    ConnectionId, DialError, HostDial, HostError, HostStream, Joining, ListenerMetrics, Outbox,
    OutboxAccount, OutboxLimits, ServerType,
};
use switchyard_registry::{Claim, NodeId, Registry};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::connection_task::Exchange;
use super::context::{UplinkContext, UplinkRouter};
use super::machine::{Command, Event, Machine, Notice, Record, View};
use super::rows::{Row, Table};
use super::status::Progress;
use super::{overlap, rows};
use crate::config;
use crate::instances::LocalInstance;
use crate::peer::Destination;
use crate::telemetry::meters::Kind;

const FLAG_RETRY: Duration = Duration::from_secs(1);

/// Holds one uplink, or waits until no other node does.
pub(super) struct Driver {
    pub(super) table: Table,
    pub(super) metrics: Arc<ListenerMetrics>,
    pub(super) outboxes: Arc<OutboxAccount>,
    pub(super) settings: config::Uplink,
    pub(super) tls: ClientTls,
    pub(super) progress: Arc<Progress>,
    pub(super) stop: CancellationToken,
    /// The parent of `stop`. It is cancelled when the node drains or stops, but not by a reload.
    pub(super) draining: CancellationToken,
}

/// What the commands have created.
#[derive(Default)]
struct Resources {
    operation: Option<BoxFuture<'static, Outcome>>,
    /// In the order of registration. Dropping a value withdraws the record.
    records: Vec<(Record, Box<dyn Send>)>,
    report: Option<oneshot::Receiver<Bytes>>,
    /// The announcements that the previous connection received for the next one.
    inherited: Bytes,
    dialled: Option<HostStream>,
    /// The outbox of the next or the current connection.
    outbox: Option<Arc<Outbox>>,
    exchange: Option<Exchange>,
    /// The type of the server on the last connection.
    server: Option<ServerType>,
}

/// The result of an operation.
enum Outcome {
    Event(Event),
    Accepted(Box<HostStream>),
}

/// Lets this node's router send to an outbox until it is dropped.
struct Announced(UplinkContext, Arc<LocalInstance>);

impl Drop for Announced {
    fn drop(&mut self) {
        self.0.cluster.locals.withdraw(&self.1);
    }
}

impl Driver {
    pub(super) async fn run(self, router: Arc<impl UplinkRouter>) {
        let (table, cluster) = (&self.table, &self.table.cx.cluster);
        let (mut machine, mut held) = (Machine::new(fastrand::u64(..)), Resources::default());
        let mut incarnation = table.cx.registry.incarnation();
        let (mut event, mut is_stopping) = (None, false);
        loop {
            let seen = cluster.generation();
            incarnation.mark_unchanged();
            match event {
                Some(event) => machine.handle(event, table, Instant::now()),
                None => machine.poll(table, Instant::now()),
            }
            while let Some(command) = machine.next_command() {
                self.execute(&router, command, &mut held);
            }
            if machine.is_stopped() {
                return;
            }
            if let Some(exchange) = &held.exchange {
                let shares = exchange.server.shares_connections();
                exchange
                    .probes
                    .set_lenient(shares && !table.forwards_probes() && table.siblings() > 0);
            }
            event = tokio::select! {
                biased;
                () = self.stop.cancelled(), if !is_stopping => {
                    is_stopping = true;
                    Some(Event::Stop { hands_over: self.draining.is_cancelled() })
                }
                report = finish(&mut held.report) => report.ok().map(|report| {
                    held.inherited = overlap::without_marker(&report);
                    Event::Reported
                }),
                outcome = finish(&mut held.operation) => Some(match outcome {
                    Outcome::Accepted(stream) => {
                        let guess = stream.server_type().or(held.server);
                        let server = self.settings.server_type.or(guess).unwrap_or(ServerType::Prosody);
                        (held.dialled, held.server) = (Some(*stream), Some(server));
                        Event::Dialled(Ok(server))
                    }
                    Outcome::Event(event) => event,
                }),
                Some(event) = async { held.exchange.as_mut()?.events.next().await } => Some(event),
                Some(()) = async { sleep_until(machine.deadline()?).map(Some).await } => None,
                () = cluster.changed(seen) => None,
                Ok(()) = incarnation.changed() => None,
            };
        }
    }

    fn execute(&self, router: &Arc<impl UplinkRouter>, command: Command, held: &mut Resources) {
        let Table { cx, uplink } = &self.table;
        match command {
            Command::Register(record, claim) => self.register(record, claim, held),
            Command::Flag(record) => {
                if held.records.iter().all(|(it, _)| *it != record) {
                    let (cx, uplink) = (cx.clone(), Arc::clone(uplink));
                    let task = tokio::spawn(flag(Table { cx, uplink }, record));
                    held.records
                        .push((record, Box::new(AbortOnDropHandle::new(task))));
                }
            }
            Command::Release(record) => {
                held.records
                    .retain(|(it, _)| discriminant(it) != discriminant(&record));
            }
            Command::ReleaseAll => {
                while held.records.pop().is_some() {}
                let server = held.server;
                *held = Resources {
                    server,
                    ..Resources::default()
                };
            }
            Command::Dial => {
                self.progress.connecting();
                let joining = Joining {
                    domain: uplink.spelling.clone(),
                    secret: self.settings.secret.clone(),
                };
                let dialling = dial_server(
                    self.settings.server.to_string(),
                    joining,
                    Arc::clone(&self.tls),
                );
                held.operation = Some(Box::pin(dialling.map(|outcome| match outcome {
                    Ok(stream) => Outcome::Accepted(Box::new(stream)),
                    Err(error) => Outcome::Event(Event::Dialled(Err(error))),
                })));
            }
            Command::WaitUntilRefused(node) => {
                let refused = until_refused(cx.registry.clone(), node);
                held.operation = Some(Box::pin(
                    refused.map(|()| Outcome::Event(Event::PortRefused)),
                ));
            }
            Command::Cancel => held.operation = None,
            Command::Start { inherits } => self.start(router, inherits, held),
            Command::Verify => held.exchange.iter().for_each(|it| it.probes.verify()),
            Command::StopWriting => held
                .exchange
                .iter()
                .for_each(|it| it.overlap.begun.cancel()),
            Command::Close { flushes } => held.exchange.iter().for_each(|it| it.close(flushes)),
            Command::Report => {
                let successor = rows::find(cx, &uplink.successor_name());
                if let Some((row, exchange)) = successor.zip(held.exchange.as_ref()) {
                    // The marker keeps the batch from being empty. The link is faster than a commit.
                    let report =
                        [overlap::marker(uplink), exchange.overlap.take_captured()].concat();
                    cx.tell_node(
                        &**router,
                        &row,
                        Destination::of(&row),
                        &uplink.domain,
                        report.into(),
                    );
                }
            }
            Command::Notify(Notice::Opened) => {
                if let Some(exchange) = &held.exchange {
                    let (server, domain) = (&uplink.server, Some(&uplink.domain));
                    cx.meters
                        .add(Kind::Uplink, server, domain, &exchange.outbox);
                    self.progress
                        .opened(uplink, exchange.server, Arc::clone(&exchange.outbox));
                }
            }
            Command::Notify(notice) => self.progress.note(uplink, notice),
        }
    }

    fn register(&self, record: Record, claim: Claim, held: &mut Resources) {
        let Table { cx, uplink } = &self.table;
        let row = Row::new(cx, uplink, record);
        let registering = row
            .register(claim)
            .map(|it| Outcome::Event(Event::Registered(it)));
        held.operation = Some(Box::pin(registering));
        let mut announced = None;
        match record {
            // Other nodes can send before the registration returns.
            Record::Open(_) => {
                let outbox = Arc::clone(held.outbox.insert(self.new_outbox()));
                let holder = Arc::new(LocalInstance::new(
                    uplink.name.clone(),
                    ConnectionId(0),
                    row.id,
                    outbox,
                ));
                cx.cluster.locals.announce(&holder);
                announced = Some(Announced(cx.clone(), holder));
            }
            Record::Ready => held.report = Some(cx.table.expect_report(uplink.successor_name())),
            _ => {}
        }
        held.records.push((record, Box::new((announced, row))));
    }

    fn start(&self, router: &Arc<impl UplinkRouter>, inherits: bool, held: &mut Resources) {
        let Some((stream, server)) = held.dialled.take().zip(held.server) else {
            return;
        };
        let inherited = match held.exchange.take() {
            Some(previous) => previous.overlap.take_captured(),
            None => std::mem::take(&mut held.inherited),
        };
        let inherited = if inherits { inherited } else { Bytes::new() };
        let outbox = held.outbox.take().unwrap_or_else(|| self.new_outbox());
        let accounts = (Arc::clone(&self.metrics), &self.outboxes);
        held.exchange = Some(Exchange::start(
            &self.table,
            router,
            server,
            accounts,
            stream,
            outbox,
            inherited,
        ));
    }

    fn new_outbox(&self) -> Arc<Outbox> {
        let account = Arc::clone(&self.outboxes);
        Arc::new(Outbox::within(OutboxLimits::default(), account))
    }
}

/// Waits for the future in `slot`, and empties the slot. Never returns while it is empty.
async fn finish<F: Future + Unpin>(slot: &mut Option<F>) -> F::Output {
    let Some(future) = slot else {
        return pending().await;
    };
    let output = future.await;
    *slot = None;
    output
}

/// Keeps `record` registered until the future is dropped.
async fn flag(Table { cx, uplink }: Table, record: Record) {
    loop {
        let row = Row::new(&cx, &uplink, record);
        if rows::supports_handover(&cx) && row.register(Claim::TakeOver).await.is_ok() {
            return pending().await;
        }
        drop(row);
        sleep(FLAG_RETRY).await;
    }
}

/// How long it may take until the server has accepted the connection.
const NEGOTIATION: Duration = Duration::from_secs(10);
/// The delay before another TCP connection is tried beside a pending one.
const STAGGER: Duration = Duration::from_secs(1);
/// The delay before each check of a peer port. It lets a link reconnect through a relay if a firewall rejects the
/// direct route.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The TLS settings for the next connection, replaced when certificates are renewed.
pub(super) type ClientTls = Arc<Mutex<Option<(Arc<ClientConfig>, ServerName<'static>)>>>;

async fn dial_server(
    address: String,
    joining: Joining,
    tls: ClientTls,
) -> Result<HostStream, HostError> {
    let deadline = Instant::now() + NEGOTIATION;
    let socket = timeout_at(deadline, connect(&address)).await;
    let socket = socket.map_err(|_| DialError::TimedOut)?;
    let socket = socket.map_err(|error| DialError::Lost(error.to_string()))?;
    let tls = tls.lock().clone();
    HostStream::connect(
        socket,
        HostDial {
            joining,
            tls,
            deadline,
        },
    )
    .await
}

/// TCP repeats an unanswered SYN at growing intervals, so a single attempt would notice a rebooted host late.
async fn connect(address: &str) -> io::Result<TcpStream> {
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(TcpStream::connect(address));
        if let Ok(Some(outcome)) = timeout(STAGGER, attempts.next()).await {
            return outcome;
        }
    }
}

/// Waits until the peer port of `node` refuses a connection. A timeout proves nothing, so the lease decides then.
async fn until_refused(registry: Registry, node: NodeId) {
    loop {
        sleep(CHECK_INTERVAL).await;
        if let Some(node) = registry.routes().node(node)
            && let Ok(Err(error)) = timeout(CHECK_TIMEOUT, TcpStream::connect(&*node.address)).await
            && error.kind() == ErrorKind::ConnectionRefused
        {
            return;
        }
    }
}
