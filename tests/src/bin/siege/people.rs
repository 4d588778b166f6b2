//! The simulated components: receivers with different behaviours, senders and an iq responder.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use fastrand::Rng;
use tokio::io::AsyncWriteExt;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{interval, sleep, timeout};

use super::accounts::{Accounts, Seat};
use super::args::Siege;
use super::connectors::Connectors;
use super::policy::Policy;
use super::requests::{self, PERIOD, RESPONDER, Requests};
use super::resumable::Resumables;
use super::wire::{self, Ear};

/// The listener addresses, by node.
pub(crate) type Doors = Arc<[SocketAddr]>;

/// All simulated components of a round.
pub(crate) struct Crowd {
    tasks: JoinSet<()>,
    signs: watch::Sender<Signs>,
    /// The domains whose [`INSTANCES`] instances leave only during faults.
    pub(crate) replicated: Vec<(String, Policy)>,
}

/// Control signals, broadcast to all components.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Signs {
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
struct Manners {
    /// Milliseconds that it stays connected.
    stays: Range<u64>,
    /// It disconnects without closing its stream.
    is_abrupt: bool,
    /// Milliseconds that it sleeps after each read.
    thinks: u64,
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
struct Person {
    domain: String,
    doors: Doors,
    accounts: Arc<Accounts>,
    signs: watch::Receiver<Signs>,
    chance: Rng,
}

/// The user that every listener's access rule denies.
pub(crate) const SPAMMER: &str = "spam";

/// Connections of a domain on a shared listener.
pub(crate) const INSTANCES: usize = 3;

const FOREVER: Range<u64> = 3_600_000..3_600_001;
/// [`Manners`] repeat after this many domains.
const KINDS: usize = 20;
const BURST: Duration = Duration::from_millis(10);
const MOMENT: Duration = Duration::from_millis(20);
/// Longer than any pause of a node.
const PATIENCE: Duration = Duration::from_secs(10);

impl Manners {
    /// The behaviour of domain `number`. Most stay connected.
    fn of(number: usize) -> Self {
        let most = Self {
            stays: FOREVER,
            is_abrupt: false,
            thinks: 0,
            copies: 1,
            is_shared: false,
            is_continued: false,
            instance: None,
        };
        match number % KINDS {
            0 => Self {
                stays: 100..110,
                ..most
            },
            1 | 2 => Self {
                stays: 200..3000,
                ..most
            },
            3 => Self {
                stays: 200..3000,
                is_abrupt: true,
                ..most
            },
            4 => Self { thinks: 50, ..most },
            5 => Self { copies: 2, ..most },
            6 => Self {
                stays: 200..3000,
                copies: 2,
                ..most
            },
            7..12 => Self {
                is_abrupt: true,
                ..most
            },
            12 => Self {
                copies: INSTANCES,
                is_shared: true,
                ..most
            },
            13 => Self {
                stays: 200..3000,
                copies: INSTANCES,
                is_shared: true,
                ..most
            },
            _ => most,
        }
    }
}

impl Crowd {
    /// Connects all components. The senders start at once.
    pub(crate) fn gather(
        siege: &Siege,
        doors: &Doors,
        shared: &[(Policy, Doors)],
        connectors: &Connectors,
        accounts: &Arc<Accounts>,
        chance: &mut Rng,
    ) -> Self {
        let (signs, _) = watch::channel(Signs::default());
        let mut tasks = JoinSet::new();
        let domains: Arc<[String]> = (0..siege.crowd).map(|n| format!("c{n}.example")).collect();
        let mut person = |domain: &str, doors: &Doors| Person {
            domain: domain.to_owned(),
            doors: Arc::clone(doors),
            accounts: Arc::clone(accounts),
            signs: signs.subscribe(),
            chance: chance.fork(),
        };
        let mut replicated = Vec::new();
        for (number, domain) in domains.iter().enumerate() {
            let manners = Manners::of(number);
            let (policy, shared) = &shared[number / KINDS % shared.len()];
            let doors = if manners.is_shared { shared } else { doors };
            let is_replicated = manners.is_shared && manners.stays == FOREVER;
            if is_replicated {
                replicated.push((domain.clone(), *policy));
            }
            for copy in 0..manners.copies {
                let instance = is_replicated.then_some(copy);
                tasks.spawn(person(domain, doors).listen(Manners {
                    instance,
                    is_continued: manners.is_shared && *policy != Policy::Local,
                    ..manners.clone()
                }));
            }
        }
        // With only one, most responses enter at another node than the asker's.
        tasks.spawn(person(RESPONDER, doors).respond());
        let resumables = Resumables::new(siege.resumable, siege.rate / 10, accounts);
        for (number, connector) in (0..siege.resumable).zip(connectors.all.iter().cycle()) {
            let signs = signs.subscribe();
            let is_silent = move || signs.borrow().is_silent;
            tasks.spawn(Arc::clone(&resumables).run(number, connector.address, is_silent));
        }
        let domains: Arc<[String]> = [&domains[..], &resumables.domains].concat().into();
        for number in 0..siege.senders {
            let writer = person(&format!("w{number}.example"), doors);
            tasks.spawn(writer.write(Arc::clone(&domains), siege.rate));
        }
        Self {
            tasks,
            signs,
            replicated,
        }
    }

    /// Makes every component reconnect at the same moment.
    pub(crate) fn stampede(&self) {
        self.signs.send_modify(|signs| signs.stampedes += 1);
    }

    /// Kills this instance of every replicated domain.
    pub(crate) fn crash(&self, instance: usize) {
        self.signs.send_modify(|signs| signs.crashes[instance] += 1);
    }

    /// Makes this instance of every replicated domain drop packets. `None` makes it reconnect.
    pub(crate) fn black_out(&self, instance: Option<usize>) {
        self.signs
            .send_modify(|signs| (signs.blackout, signs.has_blacked_out) = (instance, true));
    }

    /// Stops all senders.
    pub(crate) fn be_silent(&self) {
        self.signs.send_modify(|signs| signs.is_silent = true);
    }

    /// Ends all connections.
    pub(crate) fn disperse(mut self) {
        self.tasks.abort_all();
    }
}

impl Person {
    /// Connects to a random node, and retries until one accepts.
    async fn connect(&mut self) -> (Ear, OwnedWriteHalf, Seat) {
        loop {
            let node = self.chance.usize(..self.doors.len());
            let connecting = wire::connect(self.doors[node], &self.domain);
            if let Ok(Ok((ear, mouth))) = timeout(PATIENCE, connecting).await {
                let now = self.accounts.now();
                let seat = format!("{} on node{} since {now}", self.domain, node + 1);
                return (ear, mouth, Seat::new(seat, node));
            }
            sleep(MOMENT).await;
        }
    }

    /// Receives and reconnects forever.
    async fn listen(mut self, manners: Manners) {
        let mut left = None;
        loop {
            let (ear, mouth, mut seat) = self.connect().await;
            self.accounts.note_connected(&self.domain, left);
            if self.sit(ear, mouth, &mut seat, &manners).await.is_err() {
                self.accounts.note_broken(&self.domain);
            }
            left = seat.left.or_else(|| Some(self.accounts.now()));
        }
    }

    /// Runs one connection. An error means that stanzas written to it may not have been read.
    async fn sit(
        &mut self,
        mut ear: Ear,
        mut mouth: OwnedWriteHalf,
        seat: &mut Seat,
        manners: &Manners,
    ) -> Result<()> {
        let stays = Duration::from_millis(self.chance.u64(manners.stays.clone()));
        let mut leaving = pin!(has_to_leave(self.signs.clone(), stays));
        let mut is_leaving = false;
        let mut is_dropping = false;
        let crashes = self.signs.borrow_and_update().crashes;
        let mut requests = Requests::new(seat.receiver);
        if manners.is_continued
            && (self.accounts.is_disturbed() || self.signs.borrow().has_blacked_out)
        {
            requests.inherit_until(self.accounts.now());
        }
        let mut ticks = interval(Duration::from_millis(PERIOD));
        loop {
            let heard = tokio::select! {
                heard = ear.hear() => heard?,
                () = &mut leaving, if !is_leaving => {
                    ensure!(!manners.is_abrupt, "it leaves without a word");
                    mouth.write_all(b"</stream:stream>").await?;
                    is_leaving = true;
                    seat.left.get_or_insert_with(|| self.accounts.now());
                    continue;
                }
                _ = ticks.tick(), if manners.is_shared && !is_leaving && !is_dropping => {
                    if let Some(request) = requests.due(&self.domain, self.accounts.now()) {
                        // The next read tells whether the stream ended cleanly.
                        let _ = mouth.write_all(request.as_bytes()).await;
                    }
                    continue;
                }
                Ok(()) = self.signs.changed(), if manners.instance.is_some() => {
                    let signs = *self.signs.borrow();
                    ensure!(manners.instance.is_none_or(|it| signs.crashes[it] == crashes[it]), "it was killed");
                    if signs.blackout == manners.instance {
                        wire::drop_packets(mouth.as_ref())?;
                        is_dropping = true;
                        seat.left.get_or_insert_with(|| self.accounts.now());
                    } else if is_dropping {
                        // A dead host sends no FIN. Whatever it did not read must bounce (contract B3).
                        mouth.forget();
                        ensure!(!self.accounts.is_disturbed(), "the bounces may have no route");
                        return Ok(());
                    }
                    continue;
                }
            };
            let Some(heard) = heard else {
                return Ok(());
            };
            for iq in &heard.iqs {
                match requests.check(iq, |node, at| self.accounts.was_cut_off(node, at)) {
                    Ok(Some(sent)) => self.accounts.note_result(&self.domain, seat, sent),
                    Ok(None) => {}
                    Err(error) => self
                        .accounts
                        .note_fault(format!("{} got {iq}: {error}", seat.name)),
                }
            }
            for it in heard
                .messages
                .iter()
                .filter(|it| it.round == self.accounts.round)
            {
                self.accounts.deliver(seat, it.flow, it.number);
            }
            if manners.thinks > 0 {
                sleep(Duration::from_millis(manners.thinks)).await;
            }
        }
    }

    /// Responds to every iq request.
    async fn respond(mut self) {
        loop {
            let (mut ear, mut mouth, _) = self.connect().await;
            while let Ok(Some(heard)) = ear.hear().await {
                let results: String = heard
                    .iqs
                    .iter()
                    .filter_map(|iq| requests::result_for(iq))
                    .collect();
                if mouth.write_all(results.as_bytes()).await.is_err() {
                    break;
                }
            }
        }
    }

    /// Sends `rate` stanzas per second to `domains`, and reconnects when its node goes down.
    async fn write(mut self, domains: Arc<[String]>, rate: usize) {
        let in_burst = (rate / 100).max(1);
        loop {
            let (ear, mut mouth, seat) = self.connect().await;
            let mut flows: HashMap<usize, usize> = HashMap::new();
            let accounts = Arc::clone(&self.accounts);
            let hearing = tokio::spawn(hear_errors(ear, accounts));
            let _ended_with_this = AbortOnDrop(hearing.abort_handle());
            let stampedes = self.signs.borrow().stampedes;
            // Keep the same destinations for a while, because reordering affects stanzas that are
            // sent close together.
            let mut first = 0;
            while !hearing.is_finished() {
                let signs = *self.signs.borrow();
                if signs.stampedes != stampedes {
                    let _ = mouth.write_all(b"</stream:stream>").await;
                    let _ = timeout(PATIENCE, hearing).await;
                    break;
                }
                sleep(BURST).await;
                if signs.is_silent {
                    continue;
                }
                if self.chance.u8(..16) == 0 {
                    first = self.chance.usize(..domains.len());
                }
                let mut burst = String::new();
                for to in first..first + in_burst {
                    let to = to % domains.len();
                    let flow = *flows
                        .entry(to)
                        .or_insert_with(|| self.accounts.begin(&seat.name, &domains[to]));
                    let is_spam = self.chance.u8(..50) == 0;
                    let user = if is_spam { SPAMMER } else { "user" };
                    let number = self.accounts.send(flow, is_spam);
                    burst += &format!(
                        "<message from='{user}@{}' to='u{flow}@{}' id='{}.{flow}.{number}'><body>tick</body></message>",
                        self.domain, domains[to], self.accounts.round,
                    );
                }
                if mouth.write_all(burst.as_bytes()).await.is_err() {
                    break;
                }
            }
            self.accounts.end(flows.into_values());
        }
    }
}

/// Completes after `stays`, or when every component must reconnect.
async fn has_to_leave(mut signs: watch::Receiver<Signs>, stays: Duration) {
    let before = signs.borrow().stampedes;
    let stampede = signs.wait_for(|signs| signs.stampedes != before);
    // The component leaves in either case.
    let _ = timeout(stays, stampede).await;
}

async fn hear_errors(mut ear: Ear, accounts: Arc<Accounts>) {
    while let Ok(Some(heard)) = ear.hear().await {
        for it in heard.messages {
            if let Some(class) = it.error.filter(|_| it.round == accounts.round) {
                accounts.answer(it.flow, it.number, class);
            }
        }
    }
}

struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}
