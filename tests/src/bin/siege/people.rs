//! The simulated components: receivers with different behaviours, senders and an iq responder.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use fastrand::Rng;
use switchyard_tests::Listener;
use tokio::io::AsyncWriteExt;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{interval, sleep, timeout};

use super::accounts::{Accounts, Inbox};
use super::args::Siege;
use super::features::Feature;
use super::policy::Policy;
use super::requests::{self, PERIOD, RESPONDER, Requests};
use super::resumable::Resumables;
use super::stage::Stage;
use super::stalls;
use super::wire::{self, StanzaReader};

/// The listener addresses, by node.
pub(crate) type Listeners = Arc<[SocketAddr]>;

/// All simulated components of a round.
pub(crate) struct Population {
    tasks: JoinSet<()>,
    signals: watch::Sender<Signals>,
    /// The domains whose [`INSTANCES`] instances leave only during faults.
    pub(crate) replicated: Vec<(String, Policy)>,
}

/// Control signals, broadcast to all components.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Signals {
    /// Incremented to make every component reconnect.
    stampedes: u64,
    is_silent: bool,
    /// How often each instance of the replicated domains has been killed.
    crashes: [u64; INSTANCES],
    /// The instance of the replicated domains that drops packets.
    blackout: Option<usize>,
    has_blacked_out: bool,
}

/// How a receiving component behaves.
#[derive(Debug, Clone)]
struct Profile {
    /// Milliseconds that it stays connected.
    stays: Range<u64>,
    /// It disconnects without closing its stream.
    is_abrupt: bool,
    /// Milliseconds that it sleeps after each read.
    read_delay: u64,
    /// Simultaneous connections, on random nodes.
    copies: usize,
    /// The copies use a listener with `share` and a policy, and send iq requests.
    is_shared: bool,
    /// Under its policy, a new connection continues an instance whose node has ended the connection.
    is_continued: bool,
    /// Its number among the instances of a replicated domain.
    instance: Option<usize>,
}

/// The state of one simulated component.
#[derive(Clone)]
struct Actor {
    domain: String,
    source: Ipv4Addr,
    listeners: Listeners,
    has_pings: bool,
    accounts: Arc<Accounts>,
    signals: watch::Receiver<Signals>,
    rng: Rng,
}

/// The user that every listener's access rule denies.
pub(crate) const SPAMMER: &str = "spam";

/// Connections of a domain on a shared listener.
pub(crate) const INSTANCES: usize = 3;

const FOREVER: Range<u64> = 3_600_000..3_600_001;
/// [`Profile`] repeat after this many domains.
const KINDS: usize = 20;
const BURST: Duration = Duration::from_millis(10);
const MOMENT: Duration = Duration::from_millis(20);
/// Longer than any pause of a node.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Profile {
    /// The behaviour of domain `number`. Most stay connected.
    fn of(number: usize) -> Self {
        let base = Self {
            stays: FOREVER,
            is_abrupt: false,
            read_delay: 0,
            copies: 1,
            is_shared: false,
            is_continued: false,
            instance: None,
        };
        match number % KINDS {
            0 => Self {
                stays: 100..110,
                ..base
            },
            1 | 2 => Self {
                stays: 200..3000,
                ..base
            },
            3 => Self {
                stays: 200..3000,
                is_abrupt: true,
                ..base
            },
            4 => Self {
                read_delay: 50,
                ..base
            },
            5 => Self { copies: 2, ..base },
            6 => Self {
                stays: 200..3000,
                copies: 2,
                ..base
            },
            7..12 => Self {
                is_abrupt: true,
                ..base
            },
            12 => Self {
                copies: INSTANCES,
                is_shared: true,
                ..base
            },
            13 => Self {
                stays: 200..3000,
                copies: INSTANCES,
                is_shared: true,
                ..base
            },
            _ => base,
        }
    }
}

fn crowd_domain(number: usize) -> String {
    format!("c{number}.example")
}

fn shared_listeners(shared: &[(Policy, Listeners)], number: usize) -> &(Policy, Listeners) {
    &shared[number / KINDS % shared.len()]
}

/// The domains of a crowd that have several instances under a policy.
pub(crate) fn shared_domains(
    crowd: usize,
    shared: &[(Policy, Listeners)],
) -> impl Iterator<Item = (String, Policy)> {
    (0..crowd)
        .filter(|number| Profile::of(*number).is_shared)
        .map(|number| (crowd_domain(number), shared_listeners(shared, number).0))
}

impl Population {
    /// Connects all components. The senders start at once.
    pub(crate) fn start(
        siege: &Siege,
        stage: &Stage,
        accounts: &Arc<Accounts>,
        rng: &mut Rng,
    ) -> Self {
        let nodes = stage.cluster.iter();
        let listeners: &Listeners = &nodes.map(|it| it.listener(Listener::Disconnect)).collect();
        let shared = &stage.shared;
        let (signals, _) = watch::channel(Signals::default());
        let mut tasks = JoinSet::new();
        let domains: Arc<[String]> = (0..siege.crowd).map(crowd_domain).collect();
        let mut actor = |domain: &str, listeners: &Listeners| Actor {
            domain: domain.to_owned(),
            source: wire::new_source(),
            listeners: Arc::clone(listeners),
            accounts: Arc::clone(accounts),
            has_pings: stage.has(Feature::Pings),
            signals: signals.subscribe(),
            rng: rng.fork(),
        };
        let mut replicated = Vec::new();
        for (number, domain) in domains.iter().enumerate() {
            let profile = Profile::of(number);
            let (policy, shared) = shared_listeners(shared, number);
            // A declaration must override a listener that allows only one instance.
            let is_declared = profile.is_shared && stage.has(Feature::Declared);
            let listeners = if profile.is_shared && !is_declared {
                shared
            } else {
                listeners
            };
            let is_replicated = profile.is_shared && profile.stays == FOREVER;
            if is_replicated {
                replicated.push((domain.clone(), *policy));
            }
            for copy in 0..profile.copies {
                let instance = is_replicated.then_some(copy);
                let mut receiver = actor(domain, listeners);
                receiver.has_pings |= is_declared;
                tasks.spawn(receiver.listen(Profile {
                    instance,
                    is_continued: profile.is_shared && *policy != Policy::Local,
                    ..profile.clone()
                }));
            }
        }
        // With only one, most responses enter at another node than the asker's.
        tasks.spawn(actor(RESPONDER, listeners).respond());
        let resumables = Resumables::new(siege.resumable, siege.rate / 10, accounts);
        for (number, connector) in (0..siege.resumable).zip(stage.connectors.iter().cycle()) {
            let signals = signals.subscribe();
            let is_silent = move || signals.borrow().is_silent;
            tasks.spawn(Arc::clone(&resumables).run(number, connector.address, is_silent));
        }
        let domains: Arc<[String]> = [&domains[..], &resumables.domains].concat().into();
        for number in 0..siege.senders {
            let writer = actor(&format!("w{number}.example"), listeners);
            tasks.spawn(writer.write(Arc::clone(&domains), siege.rate));
        }
        if stage.has(Feature::Budgets) {
            for number in 0..listeners.len() {
                tasks.spawn(actor(&format!("bot{number}.example"), listeners).write_large());
            }
            let hidden = stage.cluster.iter().map(|it| it.listener(Listener::Hidden));
            for (listener, size) in
                hidden.flat_map(|it| stalls::sizes().map(move |size| (it, size)))
            {
                let (stalling, mut signals) = (
                    stalls::stall(listener, size, rng.fork()),
                    signals.subscribe(),
                );
                tasks.spawn(async move {
                    tokio::select! {
                        () = stalling => {}
                        _ = signals.wait_for(|it| it.is_silent) => {}
                    }
                });
            }
        }
        Self {
            tasks,
            signals,
            replicated,
        }
    }

    /// Makes every component reconnect at the same moment.
    pub(crate) fn stampede(&self) {
        self.signals.send_modify(|signals| signals.stampedes += 1);
    }

    /// Kills this instance of every replicated domain.
    pub(crate) fn crash(&self, instance: usize) {
        self.signals
            .send_modify(|signals| signals.crashes[instance] += 1);
    }

    /// Makes this instance of every replicated domain drop packets. `None` makes it reconnect.
    pub(crate) fn black_out(&self, instance: Option<usize>) {
        self.signals
            .send_modify(|signals| (signals.blackout, signals.has_blacked_out) = (instance, true));
    }

    /// Stops all senders.
    pub(crate) fn stop_sending(&self) {
        self.signals.send_modify(|signals| signals.is_silent = true);
    }

    /// Ends all connections.
    pub(crate) fn stop(mut self) {
        self.tasks.abort_all();
    }
}

impl Actor {
    /// Connects to a random node, and retries until one accepts.
    async fn connect(&mut self) -> (StanzaReader, OwnedWriteHalf, Inbox) {
        loop {
            let node = self.rng.usize(..self.listeners.len());
            let connecting = wire::connect(self.source, self.listeners[node], &self.domain);
            if let Ok(Ok((reader, writer))) = timeout(TIMEOUT, connecting).await {
                let now = self.accounts.now();
                let inbox = format!("{} on node{} since {now}", self.domain, node + 1);
                return (reader, writer, Inbox::new(inbox, node));
            }
            sleep(MOMENT).await;
        }
    }

    /// Receives and reconnects forever.
    async fn listen(mut self, profile: Profile) {
        let mut left = None;
        loop {
            let (mut reader, writer, mut inbox) = self.connect().await;
            self.accounts.note_connected(&self.domain, left);
            if self
                .run_connection(&mut reader, writer, &mut inbox, &profile)
                .await
                .is_err()
            {
                self.accounts.note_broken(&self.domain, &inbox);
                for message in reader.take_unread().await {
                    if message.round == self.accounts.round {
                        self.accounts.note_unread(message.flow, message.number);
                    }
                }
            }
            self.accounts.note_end(&inbox.name, &reader);
            left = inbox.left.or_else(|| Some(self.accounts.now()));
        }
    }

    /// Runs one connection. An error means that stanzas written to it may not have been read.
    async fn run_connection(
        &mut self,
        reader: &mut StanzaReader,
        mut writer: OwnedWriteHalf,
        inbox: &mut Inbox,
        profile: &Profile,
    ) -> Result<()> {
        let stays = Duration::from_millis(self.rng.u64(profile.stays.clone()));
        let mut leaving = pin!(has_to_leave(self.signals.clone(), stays));
        let mut is_leaving = false;
        let mut is_dropping = false;
        let crashes = self.signals.borrow_and_update().crashes;
        let mut requests = Requests::new(self.source, inbox.receiver.connection);
        if profile.is_continued
            && (self.accounts.is_disturbed() || self.signals.borrow().has_blacked_out)
        {
            requests.inherit_until(self.accounts.now());
        }
        let mut ticks = interval(Duration::from_millis(PERIOD));
        loop {
            let batch = tokio::select! {
                batch = reader.read_batch() => batch?,
                () = &mut leaving, if !is_leaving => {
                    self.leave(inbox);
                    ensure!(!profile.is_abrupt, "it leaves without a word");
                    writer.write_all(b"</stream:stream>").await?;
                    is_leaving = true;
                    continue;
                }
                _ = ticks.tick(), if profile.is_shared && !is_leaving && !is_dropping => {
                    if let Some(request) = requests.due(&self.domain, self.accounts.now()) {
                        // The next read tells whether the stream ended cleanly.
                        let _ = writer.write_all(request.as_bytes()).await;
                    }
                    continue;
                }
                Ok(()) = self.signals.changed(), if profile.instance.is_some() => {
                    let signals = *self.signals.borrow();
                    if profile.instance.is_some_and(|own| signals.crashes[own] != crashes[own]) {
                        self.leave(inbox);
                        bail!("it was killed");
                    }
                    if signals.blackout == profile.instance {
                        wire::drop_packets(writer.as_ref())?;
                        is_dropping = true;
                        self.leave(inbox);
                    } else if is_dropping {
                        // A dead host sends no FIN. Whatever it did not read must bounce (contract B3).
                        writer.forget();
                        ensure!(!self.accounts.is_disturbed(), "the bounces may have no route");
                        return Ok(());
                    }
                    continue;
                }
            };
            let Some(batch) = batch else {
                return Ok(());
            };
            if !is_leaving && !is_dropping {
                // The next read tells whether the stream ended cleanly.
                let _ = writer.write_all(reader.replies.take().as_bytes()).await;
            }
            for iq in &batch.iqs {
                match requests.check(iq) {
                    Ok(Some(sent)) => self.accounts.note_result(&self.domain, inbox, sent),
                    Ok(None) => {}
                    Err(error) => self
                        .accounts
                        .note_fault(format!("{} got {iq}: {error}", inbox.name)),
                }
            }
            for it in batch
                .messages
                .iter()
                .filter(|it| it.round == self.accounts.round)
            {
                self.accounts.deliver(inbox, it.flow, it.number);
            }
            if profile.read_delay > 0 {
                sleep(Duration::from_millis(profile.read_delay)).await;
            }
        }
    }

    /// The connection has written for the last time.
    fn leave(&self, inbox: &mut Inbox) {
        inbox.left.get_or_insert_with(|| self.accounts.now());
        if self.has_pings {
            self.accounts.note_last_reply(inbox);
        }
    }

    /// Sends itself a stanza now and then that has to wait while the budget is full. Its replies to pings wait behind that.
    async fn write_large(mut self) {
        let (own, body) = (self.domain.clone(), "x".repeat(100_000));
        let large =
            format!("<message from='{own}' to='{own}' id='0.0.0'><body>{body}</body></message>");
        loop {
            let (reader, mut writer, inbox) = self.connect().await;
            let replies = reader.replies.clone();
            let writing = async {
                for tick in 1.. {
                    let output = replies.take() + if tick % 150 == 0 { &large } else { "" };
                    // The reader tells how the stream ended.
                    let _ = writer.write_all(output.as_bytes()).await;
                    sleep(MOMENT).await;
                }
            };
            tokio::select! {
                () = writing => {}
                () = record_bounces(reader, inbox.name, Arc::clone(&self.accounts)) => {}
            }
        }
    }

    /// Responds to every iq request.
    async fn respond(mut self) {
        loop {
            let (mut reader, mut writer, inbox) = self.connect().await;
            while let Ok(Some(batch)) = reader.read_batch().await {
                let results: String = batch
                    .iqs
                    .iter()
                    .filter_map(requests::result_for)
                    .chain([reader.replies.take()])
                    .collect();
                if writer.write_all(results.as_bytes()).await.is_err() {
                    break;
                }
            }
            self.accounts.note_end(&inbox.name, &reader);
        }
    }

    /// Sends `rate` stanzas per second to `domains`, and reconnects when its node goes down.
    async fn write(mut self, domains: Arc<[String]>, rate: usize) {
        let in_burst = (rate / 100).max(1);
        loop {
            let (reader, mut writer, inbox) = self.connect().await;
            let mut flows: HashMap<usize, usize> = HashMap::new();
            let accounts = Arc::clone(&self.accounts);
            let replies = reader.replies.clone();
            let reading = tokio::spawn(record_bounces(reader, inbox.name.clone(), accounts));
            let _ended_with_this = AbortOnDrop(reading.abort_handle());
            let stampedes = self.signals.borrow().stampedes;
            // Keep the same destinations for a while, because reordering affects stanzas that are
            // sent close together.
            let mut first = 0;
            while !reading.is_finished() {
                let signals = *self.signals.borrow();
                if signals.stampedes != stampedes {
                    let _ = writer.write_all(b"</stream:stream>").await;
                    let _ = timeout(TIMEOUT, reading).await;
                    break;
                }
                sleep(BURST).await;
                if writer.write_all(replies.take().as_bytes()).await.is_err() {
                    break;
                }
                if signals.is_silent {
                    continue;
                }
                if self.rng.u8(..16) == 0 {
                    first = self.rng.usize(..domains.len());
                }
                let mut burst = String::new();
                for to in first..first + in_burst {
                    let to = to % domains.len();
                    let flow = *flows
                        .entry(to)
                        .or_insert_with(|| self.accounts.begin(&inbox.name, &domains[to]));
                    let is_spam = self.rng.u8(..50) == 0;
                    let user = if is_spam { SPAMMER } else { "user" };
                    let number = self.accounts.send(flow, is_spam);
                    burst += &format!(
                        "<message from='{user}@{}' to='u{flow}@{}' id='{}.{flow}.{number}'><body>tick</body></message>",
                        self.domain, domains[to], self.accounts.round,
                    );
                }
                if writer.write_all(burst.as_bytes()).await.is_err() {
                    break;
                }
            }
            self.accounts.end(flows.into_values());
        }
    }
}

/// Completes after `stays`, or when every component must reconnect.
async fn has_to_leave(mut signals: watch::Receiver<Signals>, stays: Duration) {
    let before = signals.borrow().stampedes;
    let stampede = signals.wait_for(|signals| signals.stampedes != before);
    // The component leaves in either case.
    let _ = timeout(stays, stampede).await;
}

async fn record_bounces(mut reader: StanzaReader, name: String, accounts: Arc<Accounts>) {
    while let Ok(Some(batch)) = reader.read_batch().await {
        for it in batch.messages {
            if let Some(class) = it.error.filter(|_| it.round == accounts.round) {
                accounts.bounce(it.flow, it.number, class);
            }
        }
    }
    accounts.note_end(&name, &reader);
}

struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}
