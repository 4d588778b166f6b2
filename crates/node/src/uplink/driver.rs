//! Executes the commands of one uplink's state machine, and feeds it the results.

use std::future::pending;
use std::io;
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use switchyard_listener::system::{self, TcpStream};
use switchyard_listener::{
    ConnectionId, DialError, HostDial, HostError, HostFault, HostHandshake, HostStream,
    ListenerMetrics, Outbox, OutboxAccount, OutboxLimits, ServerType,
};
use switchyard_registry::{Claim, DomainKey, UplinkTopic};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::connection_task::{ConnectionTask, DialledStream};
use super::context::{UplinkContext, UplinkRouter};
use super::gaps::GapRecorder;
use super::loop_check;
use super::machine::{
    Epoch, RowError, StatusChange, UplinkCommand, UplinkEvent, UplinkFailure, UplinkMachine,
    UplinkRecord,
};
use super::overlap;
use super::rows::{self, OwnedRow, UplinkRows};
use super::status::StatusTracker;
use crate::config::{self, FromFiles};
use crate::instances::LocalInstance;
use crate::peer::Destination;
use crate::process::SocketWatchdog;
use crate::task::spawn;
use crate::telemetry::meters::ConnectionKind;
use crate::timers::{DIAL_TIMEOUT, QUICK_DIAL_TIMEOUT};

const BOUNCE_INTERVAL: Duration = Duration::from_millis(20);
const FLAG_RETRY: Duration = Duration::from_secs(1);
/// The delay before another TCP connection is tried in parallel with a pending one.
const STAGGER: Duration = Duration::from_secs(1);

/// Holds one uplink, or waits until no other node does.
pub(super) struct UplinkDriver {
    pub(super) rows: UplinkRows,
    pub(super) metrics: Arc<ListenerMetrics>,
    pub(super) outboxes: Arc<OutboxAccount>,
    pub(super) watchdog: SocketWatchdog,
    pub(super) settings: config::UplinkSection,
    pub(super) latest: LatestSettings,
    pub(super) tracker: Arc<StatusTracker>,
    pub(super) stop: CancellationToken,
    /// The parent of `stop`. It is cancelled when the node drains or stops, but not by a reload.
    pub(super) draining: CancellationToken,
}

/// What the commands have created.
#[derive(Default)]
struct DriverResources {
    operation: Option<BoxFuture<'static, OperationResult>>,
    check: Option<BoxFuture<'static, UplinkEvent>>,
    /// One for each time that the connection was listed as open. An outbox that is removed blocks
    /// the uplink's route until its connection has ended.
    announced: Vec<AnnouncedOutbox>,
    /// In the order of registration. Dropping a value withdraws the record.
    records: Vec<(UplinkRecord, Box<dyn Send>)>,
    report: Option<oneshot::Receiver<Bytes>>,
    /// Another domain's connection holds outdated queries for this domain.
    reconnect: Option<oneshot::Receiver<()>>,
    /// The announcements that the previous connection received for the next one.
    inherited: Bytes,
    dialled: Option<DialledStream>,
    /// The outbox of the next or the current connection.
    outbox: Option<Arc<Outbox>>,
    task: Option<ConnectionTask>,
    /// Identifies the stanzas of the connection that was released last, if there was one.
    released: Option<Arc<Outbox>>,
    /// The type of the server on the last connection.
    server: Option<ServerType>,
    /// The epoch in which the connection was listed as open.
    epoch: Option<Epoch>,
    /// Publishes the latest [`UplinkRecord::Ended`].
    ended: Option<AbortOnDropHandle<()>>,
}

impl DriverResources {
    fn release(&mut self, record: UplinkRecord) {
        self.records
            .retain(|(it, _)| discriminant(it) != discriminant(&record));
    }
}

/// The result of an operation.
enum OperationResult {
    Event(UplinkEvent),
    Accepted(Box<DialledStream>),
}

/// Lets this node's router send to an outbox until it is dropped.
struct AnnouncedOutbox(UplinkContext, Arc<LocalInstance>);

impl Drop for AnnouncedOutbox {
    fn drop(&mut self) {
        self.0.cluster.locals.remove(&self.1);
    }
}

impl UplinkDriver {
    pub(super) async fn run(self, router: Arc<impl UplinkRouter>) {
        // The node that fails can also be the name server, so a takeover must not need one.
        let server = self.settings.server.to_string();
        spawn(async move { drop(system::lookup_host(&server).await) });
        let (rows, cluster) = (&self.rows, &self.rows.cx.cluster);
        let (mut machine, mut resources) = (
            UplinkMachine::new(system::random()),
            DriverResources::default(),
        );
        let mut incarnation = rows.cx.registry.incarnation();
        let mut quorum = rows.cx.registry.quorum_lost();
        let (mut event, mut is_stopping) = (None, false);
        let mut gaps = GapRecorder::default();
        let mut domain = cluster
            .locals
            .by_domain
            .watch(DomainKey::prepared(rows.uplink.domain.clone()));
        let mut _watched_holder;
        loop {
            _watched_holder = rows.watch_holder();
            incarnation.mark_unchanged();
            quorum.mark_unchanged();
            event.iter().for_each(|event| gaps.note(event));
            match event {
                Some(event) => machine.handle(event, rows, Instant::now()),
                None => machine.poll(rows, Instant::now()),
            }
            while let Some(command) = machine.next_command() {
                let hands_over = is_stopping.then(|| self.draining.is_cancelled());
                gaps.observe(&command, rows, hands_over);
                self.execute(&router, command, &mut resources);
            }
            if machine.is_stopped() {
                return;
            }
            // Other nodes can see the open row before its registration returns.
            let is_settled = resources.operation.is_none();
            event = tokio::select! {
                biased;
                () = self.stop.cancelled(), if !is_stopping => {
                    is_stopping = true;
                    Some(UplinkEvent::Stop { hands_over: self.draining.is_cancelled() })
                }
                report = finish(&mut resources.report) => report.ok().map(|report| {
                    resources.inherited = overlap::without_marker(&report);
                    UplinkEvent::Reported
                }),
                outcome = finish(&mut resources.operation) => Some(match outcome {
                    OperationResult::Accepted(stream) => {
                        let guess = stream.0.server_type().or(resources.server);
                        let server = self.settings.server_type.or(guess).unwrap_or(ServerType::Prosody);
                        (resources.dialled, resources.server) = (Some(*stream), Some(server));
                        UplinkEvent::Dialled(Ok(server))
                    }
                    OperationResult::Event(event) => event,
                }),
                Some(event) = async { resources.task.as_mut()?.events.next().await } => Some(event),
                Ok(()) = finish(&mut resources.reconnect), if is_settled => Some(UplinkEvent::QueriesExpired),
                event = finish(&mut resources.check) => Some(event),
                Some(()) = async { sleep_until(machine.deadline()?).map(Some).await } => None,
                () = domain.changed() => None,
                Ok(()) = incarnation.changed() => None,
                Ok(()) = quorum.changed() => None,
            };
        }
    }

    fn execute(
        &self,
        router: &Arc<impl UplinkRouter>,
        command: UplinkCommand,
        resources: &mut DriverResources,
    ) {
        let UplinkRows { cx, uplink } = &self.rows;
        match command {
            UplinkCommand::Register(record, claim) => {
                let is_open = matches!(record, UplinkRecord::Open(_));
                let outbox =
                    is_open.then(|| Arc::clone(resources.outbox.insert(self.new_outbox())));
                self.register(record, claim, outbox, resources);
            }
            UplinkCommand::Suspend => resources.release(UplinkRecord::Open(None)),
            UplinkCommand::Resume(epoch) => {
                let outbox = resources.task.as_ref().map(|it| Arc::clone(&it.outbox));
                self.register(
                    UplinkRecord::Open(Some(epoch)),
                    Claim::Exclusive,
                    outbox,
                    resources,
                );
            }
            UplinkCommand::Flag(record) => {
                if resources.records.iter().all(|(it, _)| *it != record) {
                    let lossy = (resources.task.as_ref()).filter(|_| record == UplinkRecord::Lossy);
                    let since = lossy.and_then(|it| it.probes.missing_since());
                    let task = self.flag(record, since);
                    resources.records.push((record, Box::new(task)));
                }
            }
            UplinkCommand::Release(record) => {
                if matches!(record, UplinkRecord::Open(_)) {
                    resources.announced.clear();
                }
                resources.release(record);
            }
            UplinkCommand::ReleaseAll => {
                resources.announced.clear();
                while resources.records.pop().is_some() {}
                *resources = DriverResources {
                    server: resources.server,
                    epoch: resources.epoch,
                    ended: resources.ended.take(),
                    released: resources.task.take().map(|task| task.origin),
                    ..DriverResources::default()
                };
            }
            UplinkCommand::Dial { is_quick } => {
                self.tracker.connecting();
                let (cx, watchdog) = (cx.clone(), self.watchdog.clone());
                let limit = if is_quick {
                    QUICK_DIAL_TIMEOUT
                } else {
                    DIAL_TIMEOUT
                };
                let dialling = self.dial(limit, move |socket, dial, header_by| {
                    let (cx, watched) = (cx.clone(), watchdog.watch(&socket));
                    async move {
                        let watched =
                            watched.map_err(|error| DialError::Lost(error.to_string()))?;
                        Ok((
                            loop_check::log_in(&cx, socket, dial, header_by).await?,
                            watched,
                        ))
                    }
                });
                resources.operation = Some(Box::pin(dialling.map(|outcome| match outcome {
                    Ok(stream) => OperationResult::Accepted(Box::new(stream)),
                    Err(error) => OperationResult::Event(UplinkEvent::Dialled(Err(error))),
                })));
            }
            UplinkCommand::Check(pause) => {
                let checking = self.dial(DIAL_TIMEOUT, |socket, dial, _| {
                    HostStream::check(socket, dial)
                });
                resources.check = Some(Box::pin(
                    sleep(pause).then(|()| checking).map(UplinkEvent::Checked),
                ));
            }
            UplinkCommand::Cancel => (resources.operation, resources.check) = (None, None),
            UplinkCommand::Start { inherits } => self.start(router, inherits, resources),
            UplinkCommand::Verify => resources.task.iter().for_each(|it| it.probes.verify()),
            UplinkCommand::StopWriting => resources
                .task
                .iter()
                .for_each(|it| it.overlap.started.cancel()),
            UplinkCommand::ExpectGap => {
                if let Some(task) = &resources.task {
                    task.overlap.has_no_successor.cancel();
                }
            }
            UplinkCommand::Close { flushes } => {
                resources.task.iter().for_each(|it| it.close(flushes))
            }
            UplinkCommand::Report => {
                let successor = rows::find(cx, &uplink.row_name(UplinkTopic::Successor));
                if let Some((row, task)) = successor.zip(resources.task.as_ref()) {
                    // The marker keeps the batch from being empty. The link is faster than a
                    // commit.
                    let report = [overlap::marker(uplink), task.overlap.take_captured()].concat();
                    cx.send_to_node(
                        &**router,
                        &row,
                        Destination::of(&row),
                        &uplink.domain,
                        report.into(),
                    );
                }
                self.bounce_waiting(router, resources);
            }
            UplinkCommand::Notify(StatusChange::Opened) => {
                if let Some(task) = &resources.task {
                    let (server, domain) = (&uplink.server, Some(&uplink.domain));
                    cx.meters
                        .add(ConnectionKind::Uplink, server, domain, &task.outbox);
                    self.tracker.opened(
                        uplink,
                        task.server,
                        task.is_acknowledged,
                        Arc::clone(&task.outbox),
                    );
                    self.tracker.watch_probes(uplink, &task.probes);
                }
            }
            UplinkCommand::Notify(StatusChange::Resumed) => {
                if let Some(task) = &resources.task {
                    task.overlap.is_suspended.send_replace(false);
                }
            }
            UplinkCommand::Notify(StatusChange::Responding) => {
                if let Some(task) = resources.task.as_ref().filter(|_| !self.tracker.is_open()) {
                    self.tracker.opened(
                        uplink,
                        task.server,
                        task.is_acknowledged,
                        Arc::clone(&task.outbox),
                    );
                    self.tracker.watch_probes(uplink, &task.probes);
                }
            }
            UplinkCommand::Notify(change) => {
                if let (StatusChange::Silent, Some(task)) = (&change, &resources.task) {
                    task.overlap.is_suspended.send_replace(true);
                }
                if let StatusChange::Failed { failure, .. } = &change {
                    match failure {
                        // A node whose lease returns during the close has not bounced its stanzas.
                        UplinkFailure::Expired | UplinkFailure::Row(RowError::Taken) => {
                            self.bounce_waiting(router, resources);
                        }
                        // The server has another node's connection.
                        UplinkFailure::Ended { end, .. } if end.fault == HostFault::Conflict => {
                            self.bounce_waiting(router, resources);
                        }
                        UplinkFailure::Ended { .. } => {
                            let ended = resources.epoch.map(UplinkRecord::Ended);
                            resources.ended = ended.map(|record| self.flag(record, None));
                        }
                        _ => {}
                    }
                }
                self.tracker.apply(uplink, change);
            }
        }
    }

    /// Publishes `record` until the result is dropped.
    fn flag(&self, record: UplinkRecord, since: Option<Instant>) -> AbortOnDropHandle<()> {
        let (cx, uplink) = (self.rows.cx.clone(), Arc::clone(&self.rows.uplink));
        AbortOnDropHandle::new(spawn(flag(UplinkRows { cx, uplink }, record, since)))
    }

    /// Bounces the server's stanzas that still wait here, because those of the next holder would
    /// overtake them (contract B4).
    fn bounce_waiting(&self, router: &Arc<impl UplinkRouter>, resources: &DriverResources) {
        let current = resources.task.as_ref().map(|task| &task.origin);
        let Some(origin) = current.or(resources.released.as_ref()).cloned() else {
            return;
        };
        let (router, domain) = (Arc::clone(router), self.rows.uplink.domain.clone());
        spawn(async move {
            while router.bounce_waiting(&origin, &domain) {
                sleep(BOUNCE_INTERVAL).await;
            }
        });
    }

    /// `outbox` receives the stanzas for the new row.
    fn register(
        &self,
        record: UplinkRecord,
        claim: Claim,
        outbox: Option<Arc<Outbox>>,
        resources: &mut DriverResources,
    ) {
        let UplinkRows { cx, uplink } = &self.rows;
        let row = OwnedRow::new(cx, uplink, record);
        let registering = row
            .register(claim)
            .map(|it| OperationResult::Event(UplinkEvent::Registered(it)));
        resources.operation = Some(Box::pin(registering));
        // Other nodes can send before the registration returns.
        if let Some(outbox) = outbox {
            let instance = LocalInstance::new(uplink.name.clone(), ConnectionId(0), row.id, outbox);
            let instance = Arc::new(instance);
            cx.cluster.locals.announce(&instance);
            resources.reconnect = Some(cx.table.expect_reconnect(row.id));
            resources
                .announced
                .push(AnnouncedOutbox(cx.clone(), instance));
        }
        if let UplinkRecord::Open(epoch) = record {
            resources.epoch = epoch;
        }
        if record == UplinkRecord::Ready {
            resources.report = Some(
                cx.table
                    .expect_report(uplink.row_name(UplinkTopic::Successor)),
            );
        }
        resources.records.push((record, Box::new(row)));
    }

    /// Connects to the server, and runs `negotiate` on the socket, with each secret until one is
    /// not refused. It gets the time at which `header_timeout` ends.
    fn dial<T, F, N>(
        &self,
        header_timeout: Duration,
        negotiate: N,
    ) -> impl Future<Output = Result<T, HostError>> + use<T, F, N>
    where
        F: Future<Output = Result<T, HostError>>,
        N: Fn(TcpStream, HostDial, Instant) -> F,
    {
        let (domain, latest) = (self.rows.uplink.spelling.clone(), Arc::clone(&self.latest));
        async move {
            let settings = latest.lock().value.clone();
            let secrets: Vec<_> = settings.secrets.secrets().cloned().collect();
            let address = settings.server.to_string();
            let lost = |error: io::Error| DialError::Lost(error.to_string());
            system::lookup_host(&address).await.map_err(lost)?;
            let mut refusal = HostError::from(DialError::TimedOut);
            for secret in secrets {
                let deadline = Instant::now() + DIAL_TIMEOUT;
                let header_by = Instant::now() + header_timeout;
                let socket = connect(&address, header_by).await.map_err(lost)?;
                let domain = domain.clone();
                let dial = HostDial {
                    joining: HostHandshake { domain, secret },
                    tls: settings.tls.clone(),
                    deadline,
                };
                match negotiate(socket, dial, header_by).await {
                    Err(error) if error.fault == HostFault::Credentials => refusal = error,
                    done => return done,
                }
            }
            Err(refusal)
        }
    }

    fn start(
        &self,
        router: &Arc<impl UplinkRouter>,
        inherits: bool,
        resources: &mut DriverResources,
    ) {
        let Some((stream, server)) = resources.dialled.take().zip(resources.server) else {
            return;
        };
        let inherited = match resources.task.take() {
            Some(previous) => previous.overlap.take_captured(),
            None => std::mem::take(&mut resources.inherited),
        };
        let inherited = if inherits { inherited } else { Bytes::new() };
        let outbox = resources.outbox.take().unwrap_or_else(|| self.new_outbox());
        let accounts = (Arc::clone(&self.metrics), &self.outboxes);
        resources.task = Some(ConnectionTask::start(
            &self.rows, router, server, accounts, stream, outbox, inherited,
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
async fn flag(UplinkRows { cx, uplink }: UplinkRows, record: UplinkRecord, since: Option<Instant>) {
    loop {
        let row = OwnedRow::new(&cx, &uplink, record).with_loss_since(since);
        if row.register(Claim::TakeOver).await.is_ok() {
            return pending().await;
        }
        drop(row);
        sleep(FLAG_RETRY).await;
    }
}

/// The settings for the next connection. Renewed certificates and rotated secrets replace them.
pub(super) type LatestSettings = Arc<Mutex<FromFiles<config::UplinkSection>>>;

/// Starts a new attempt every [`STAGGER`]. TCP retransmits a SYN at growing intervals, so a single
/// attempt would notice a rebooted host late.
async fn connect(address: &str, deadline: Instant) -> io::Result<TcpStream> {
    let mut attempts = FuturesUnordered::new();
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        attempts.push(system::dial(address, left));
        if let Ok(Some(outcome)) = timeout(STAGGER, attempts.next()).await {
            return outcome;
        }
    }
}
