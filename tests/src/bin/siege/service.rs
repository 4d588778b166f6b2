//! A room service under `standby`, with each copy behind its own connector, and its users.

use std::convert::Infallible;
use std::env;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use fastrand::Rng;
use parking_lot::Mutex;
use switchyard_tests::{Cut, FaultLog, Host, Node, TIMEOUT, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::connectors::Connector;
use super::features::Feature;
use super::people::Listeners;
use super::rooms::{Rooms, SERVICE, USERS};
use super::wire::{self, Batch};

/// The time between two actions of the users.
const PACE: Duration = Duration::from_millis(150);
const POLL: Duration = Duration::from_millis(10);
const RETRY: Duration = Duration::from_millis(500);
/// Longer than a lease, `hold` and a connector's longest pause together.
const TAKEOVER: Duration = Duration::from_secs(90);

pub(crate) struct Service {
    /// By copy.
    pub(crate) connectors: Vec<Connector>,
    has_rooms: bool,
    shared: Arc<Shared>,
}

struct Shared {
    rooms: Mutex<Rooms>,
    clock: FaultLog,
    rng: Mutex<Rng>,
    /// The users join and leave.
    is_busy: AtomicBool,
    server: OnceLock<Host>,
    faults: Mutex<Vec<String>>,
}

impl Service {
    /// Starts one copy for each node.
    pub(crate) fn start(
        dir: &Path,
        listeners: &Listeners,
        features: &[Feature],
        rng: &mut Rng,
    ) -> Result<Self> {
        let shared = Arc::new(Shared {
            rooms: Mutex::default(),
            clock: FaultLog::default(),
            rng: Mutex::new(rng.fork()),
            is_busy: AtomicBool::new(false),
            server: OnceLock::new(),
            faults: Mutex::default(),
        });
        let mut connectors = Vec::new();
        for copy in 0..listeners.len() {
            let (name, shared) = (format!("rooms{copy}"), Arc::clone(&shared));
            connectors.push(if features.contains(&Feature::Commands) {
                let (program, listener) = (env::current_exe()?, wire::listen()?);
                let siege = listener.local_addr()?;
                tokio::spawn(shared.serve_commands(copy, listener));
                Connector::start(name, listeners, copy, |own| {
                    let mut arguments = ["--domain", SERVICE, "--"].map(String::from).to_vec();
                    arguments.extend([
                        program.display().to_string(),
                        "relay".into(),
                        dir.join("command.lock").display().to_string(),
                    ]);
                    arguments.extend([own, siege].map(|address| address.to_string()));
                    arguments
                })?
            } else {
                let connector = Connector::start(name, listeners, copy, |_| Vec::new())?;
                tokio::spawn(shared.serve_at(copy, connector.address));
                connector
            });
        }
        Ok(Self {
            connectors,
            has_rooms: features.contains(&Feature::Rejoin),
            shared,
        })
    }

    /// Starts the users, on `server` or else as a component behind `connector`.
    pub(crate) fn start_users(&self, server: Option<Host>, connector: SocketAddr) {
        let shared = Arc::clone(&self.shared);
        if let Some(server) = server {
            self.shared.server.get_or_init(|| server);
        }
        tokio::spawn(async move {
            let Err(error) = match shared.server.get() {
                Some(server) => shared.run_users_on(server).await,
                None => shared.run_users_behind(connector).await,
            };
            shared.note_fault(&format!("the users stopped: {error:#}"));
        });
    }

    pub(crate) fn begin_round(&self) -> Result<()> {
        self.active()?;
        self.shared.is_busy.store(self.has_rooms, Ordering::Relaxed);
        if !self.has_rooms {
            return Ok(());
        }
        eventually("users in the rooms", TAKEOVER, || {
            self.shared.rooms.lock().begin_round()
        })
    }

    /// Checks the rooms of the active copy, and then those of its successor. Returns a summary.
    pub(crate) fn end_round(&self) -> Result<String> {
        self.shared.is_busy.store(false, Ordering::Relaxed);
        let check = |what| {
            self.active()?;
            eventually(what, TIMEOUT, || self.shared.rooms.lock().check())
        };
        check("rooms and clients to agree")?;
        self.take_over()?;
        check("rooms and clients to agree after a takeover")
    }

    pub(crate) fn faults(&self) -> Vec<String> {
        self.shared.faults.lock().clone()
    }

    /// Runs `fault`, during which a node or the users' server can lose stanzas.
    pub(crate) fn disturbed<T>(&self, fault: impl FnOnce() -> T) -> T {
        self.shared.rooms.lock().disturb(self.shared.clock.now());
        let outcome = fault();
        self.shared.rooms.lock().heal(self.shared.clock.now());
        outcome
    }

    /// Waits until the nodes and the users' server have recovered from all faults.
    fn wait_for_recovery(&self) {
        while self
            .shared
            .rooms
            .lock()
            .is_disturbed(self.shared.clock.now())
        {
            thread::sleep(PACE);
        }
    }

    /// Crashes the active copy.
    pub(crate) fn take_over(&self) -> Result<String> {
        let (stream, copy) = self.active()?;
        self.shared.rooms.lock().stream(stream).must_crash = true;
        Ok(format!("of copy {copy}"))
    }

    /// Cuts the active copy's connector off while `meanwhile` runs.
    pub(crate) fn cut_off(&self, cut: Cut, meanwhile: impl FnOnce() -> String) -> Result<String> {
        let (_, copy) = self.active()?;
        self.connectors[copy].cut_off(cut);
        let what = meanwhile();
        self.connectors[copy].heal();
        Ok(format!("of copy {copy}, {cut:?}, {what}"))
    }

    /// Lets the active copy ban a user while its connection drops packets, and then resets that connection.
    pub(crate) fn ban(&self) -> Result<String> {
        self.wait_for_recovery();
        let what = self.cut_off(Cut::Silent, || {
            thread::sleep(PACE);
            let mut rooms = self.shared.rooms.lock();
            let user = rooms.present(false).first().copied();
            user.into_iter()
                .for_each(|it| rooms.ban(it, self.shared.clock.now()));
            drop(rooms);
            thread::sleep(PACE);
            format!("user {user:?}")
        })?;
        self.active()?;
        // A fault that follows at once would excuse the user.
        thread::sleep(Duration::from_secs(2));
        Ok(what)
    }

    /// Waits until a copy returns a new probe. Returns its stream and its number.
    pub(crate) fn active(&self) -> Result<(usize, usize)> {
        let before = self.shared.rooms.lock().probes;
        eventually("an active copy of the room service", TAKEOVER, || {
            let mut rooms = self.shared.rooms.lock();
            let (_, stream) = rooms
                .echo
                .filter(|it| it.0 > before)
                .context("none responds")?;
            ensure!(!rooms.stream(stream).must_crash, "the old one responds");
            Ok((stream, rooms.stream(stream).copy))
        })
    }
}

/// Drains or disconnects the service's instance in `role`, as an operator does. The node may refuse.
pub(crate) fn end_instance(node: &Node, role: &str, is_drain: bool) -> String {
    let outcome = eventually("such an instance", TIMEOUT / 4, || {
        let listing = node.query(&["components", "--domain", SERVICE])?;
        let lists = ["components", "awaited"].map(|it| listing[it].as_array());
        let row = lists
            .into_iter()
            .flatten()
            .flatten()
            .find(|it| it["role"] == role);
        let field = |name| {
            row.and_then(|it| it[name].as_str())
                .context("none is listed")
        };
        node.switchyard(&match is_drain {
            true => vec![
                "components",
                "drain",
                SERVICE,
                "--instance",
                field("instance")?,
                "--seconds",
                "2",
            ],
            false => vec![
                "components",
                "disconnect",
                SERVICE,
                "--node",
                field("node")?,
            ],
        })
    });
    match outcome {
        Ok(output) => format!(
            "{role} instance: {}{}",
            output.stdout.trim(),
            output.stderr.trim()
        ),
        Err(error) => format!("no {role} instance: {error}"),
    }
}

impl Shared {
    fn note_fault(&self, fault: &str) {
        self.faults.lock().push(format!(
            "room service, at {} of the seed: {fault}",
            self.clock.now()
        ));
    }

    /// Plays each command that the connector of `copy` starts.
    async fn serve_commands(self: Arc<Self>, copy: usize, listener: TcpListener) {
        while let Ok((mut socket, _)) = listener.accept().await {
            if let Ok(0) = socket.read_u8().await {
                self.note_fault(&format!(
                    "the command of copy {copy} started while another ran"
                ));
            }
            self.serve(copy, socket).await;
        }
    }

    /// Plays a copy that connects again whenever its stream ends.
    async fn serve_at(self: Arc<Self>, copy: usize, connector: SocketAddr) {
        loop {
            if let Ok(socket) = wire::dial(Ipv4Addr::LOCALHOST, connector).await {
                self.serve(copy, socket).await;
            }
            sleep(RETRY).await;
        }
    }

    /// Plays one stream, until it ends or must crash.
    async fn serve(&self, copy: usize, socket: TcpStream) {
        let Ok((mut reader, mut writer)) = wire::open(socket, SERVICE).await else {
            return;
        };
        let stream = self.rooms.lock().open(copy);
        while !self.rooms.lock().stream(stream).must_crash {
            let batch = match timeout(POLL, reader.read_batch()).await {
                Ok(Ok(Some(batch))) => batch,
                Ok(_) => return,
                Err(_) => Batch::default(),
            };
            for iq in &batch.iqs {
                self.rooms.lock().copy_gets_iq(stream, iq);
            }
            for presence in &batch.presences {
                if let Err(error) = self.rooms.lock().copy_gets_presence(stream, presence) {
                    self.note_fault(&error.to_string());
                }
            }
            for probe in batch.messages.iter().filter(|it| it.error.is_none()) {
                self.rooms.lock().copy_gets_probe(stream, probe.number);
            }
            let output = reader.replies.take() + &self.rooms.lock().take_output(stream);
            if writer.write_all(output.as_bytes()).await.is_err() {
                return;
            }
        }
    }

    async fn run_users_on(&self, server: &Host) -> Result<Infallible> {
        loop {
            // The server queues nothing for an uplink that is down.
            if server.send(SERVICE, &self.users_send()).is_err() {
                self.rooms.lock().excuse_changes(self.clock.now());
            }
            sleep(PACE).await;
            let mut batch = Batch::default();
            while let Some(stanza) = server.receive_within(Duration::ZERO) {
                batch.push(stanza)?;
            }
            self.users_get(&batch)?;
        }
    }

    async fn run_users_behind(&self, connector: SocketAddr) -> Result<Infallible> {
        let (mut reader, mut writer) = loop {
            match wire::connect(Ipv4Addr::LOCALHOST, connector, USERS).await {
                Ok(connection) => break connection,
                Err(_) => sleep(RETRY).await,
            }
        };
        let replies = reader.replies.clone();
        let writing = async {
            loop {
                writer
                    .write_all((replies.take() + &self.users_send()).as_bytes())
                    .await?;
                sleep(PACE).await;
            }
        };
        let reading = async {
            while let Some(batch) = reader.read_batch().await? {
                self.users_get(&batch)?;
            }
            bail!("the stream ended with {}", reader.error)
        };
        tokio::select! {
            ended = writing => ended,
            ended = reading => ended,
        }
    }

    fn users_send(&self) -> String {
        let mut rooms = self.rooms.lock();
        let mut output = rooms.probe();
        if self.is_busy.load(Ordering::Relaxed) {
            output += &rooms.act(&mut self.rng.lock(), self.clock.now());
        }
        output
    }

    fn users_get(&self, batch: &Batch) -> Result<()> {
        let (mut rooms, now) = (self.rooms.lock(), self.clock.now());
        for echo in batch.messages.iter().filter(|it| it.error.is_none()) {
            rooms.users_get_echo(echo.flow, echo.number, now);
        }
        batch
            .presences
            .iter()
            .try_for_each(|it| rooms.user_gets_presence(it, now))
    }
}
