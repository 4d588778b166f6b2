//! Background traffic between components, with every message accounted for.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;

use crate::os::thread::{self, JoinHandle};
use crate::{
    Component, ComponentReceiver, ComponentSender, Element, History, ReceiverStatus, TIMEOUT,
    eventually,
};

/// Stanzas of one flow that may be without an outcome before the sender waits.
const WINDOW: u64 = 256;
/// Light traffic has this window, and sends at most four stanzas per flow in 20 ms.
const LIGHT_WINDOW: u64 = 48;

/// Components that send numbered messages to each other, within a bounded window, while the test
/// disturbs their nodes. Every message is accounted for.
#[derive(Debug)]
pub struct Traffic {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
    /// Set if a node failed under components that stayed connected.
    resumed: Option<ReceiverStatus>,
}

#[derive(Debug)]
struct Shared {
    /// By sender and receiver.
    flows: BTreeMap<(String, String), Mutex<History>>,
    /// Why a component's stream ended, by its domain.
    ended: Mutex<BTreeMap<String, String>>,
    is_light: bool,
    stopping: AtomicBool,
    finished: AtomicBool,
}

impl Traffic {
    /// Starts to send from each component to each other.
    #[must_use]
    pub fn between(components: Vec<(String, Component)>) -> Self {
        Self::start(components, false)
    }

    /// Like [`Self::between`], at a rate that leaves the CPU to other tests.
    #[must_use]
    pub fn light(components: Vec<(String, Component)>) -> Self {
        Self::start(components, true)
    }

    fn start(components: Vec<(String, Component)>, is_light: bool) -> Self {
        let domains: Vec<String> = components
            .iter()
            .map(|(domain, _)| domain.clone())
            .collect();
        let pairs = domains
            .iter()
            .flat_map(|a| domains.iter().map(move |b| (a.clone(), b.clone())));
        let shared = Arc::new(Shared {
            flows: pairs
                .filter(|(a, b)| a != b)
                .map(|pair| (pair, Mutex::default()))
                .collect(),
            ended: Mutex::default(),
            is_light,
            stopping: AtomicBool::new(false),
            finished: AtomicBool::new(false),
        });
        let threads = components.into_iter().flat_map(|(domain, component)| {
            let (mut sender, mut receiver) = component.split();
            let (for_sender, for_receiver) = (shared.clone(), shared.clone());
            let own = domain.clone();
            [
                thread::spawn(move || for_sender.keep_sending(&own, &mut sender)),
                thread::spawn(move || for_receiver.keep_receiving(&domain, &mut receiver)),
            ]
        });
        let threads = threads.collect();
        Self {
            shared,
            threads,
            resumed: None,
        }
    }

    /// Waits until `count` further messages from `from` have reached `to`.
    ///
    /// # Errors
    ///
    /// When they do not.
    pub fn wait_for_deliveries(&self, from: &str, to: &str, count: u64) -> Result<()> {
        let flow = self.flow(from, to)?;
        let goal = flow.lock().delivered_count() + count;
        eventually(
            &format!("{count} messages from {from} to {to}"),
            TIMEOUT,
            || {
                let so_far = flow.lock().delivered_count();
                ensure!(
                    so_far >= goal,
                    "{so_far} of {goal} so far; {:?}",
                    self.shared.ended.lock()
                );
                Ok(())
            },
        )
    }

    /// Waits until a message from `from` to `to` has bounced with that condition.
    ///
    /// # Errors
    ///
    /// When none does within `timeout`.
    pub fn wait_for_bounce(
        &self,
        from: &str,
        to: &str,
        condition: &str,
        timeout: Duration,
    ) -> Result<()> {
        let flow = self.flow(from, to)?;
        eventually(&format!("{condition} from {to} to {from}"), timeout, || {
            let flow = flow.lock();
            ensure!(
                flow.bounces().contains_key(condition),
                "only {:?}",
                flow.bounces()
            );
            Ok(())
        })
    }

    /// As [`Self::finish`], where every message has to be delivered. Returns how many there were.
    ///
    /// # Errors
    ///
    /// When one was not.
    pub fn finish_delivered(self) -> Result<u64> {
        let shared = Arc::clone(&self.shared);
        let sent = self.finish(&[])?.values().sum();
        for (flow, history) in &shared.flows {
            let history = history.lock();
            ensure!(history.bounces().is_empty(), "{flow:?}: {history}");
        }
        Ok(sent)
    }

    /// As [`Self::finish`], where all streams have lasted through the crash of a node. A delivered message may have
    /// bounced too.
    ///
    /// # Errors
    ///
    /// When a stanza is not accounted for.
    pub fn finish_after_crash(mut self) -> Result<()> {
        self.resumed = Some(ReceiverStatus::ResumedAfterCrash);
        self.finish(&[]).map(drop)
    }

    /// As [`Self::finish_after_crash`], for a node that was frozen or partitioned. A message that has bounced may
    /// arrive out of order (contract C5).
    ///
    /// # Errors
    ///
    /// When a stanza is not accounted for.
    pub fn finish_after_freeze(mut self) -> Result<()> {
        self.resumed = Some(ReceiverStatus::ResumedAfterFreeze);
        self.finish(&[]).map(drop)
    }

    /// Whether the stream of this component has ended.
    #[must_use]
    pub fn has_ended(&self, domain: &str) -> bool {
        self.shared.ended.lock().contains_key(domain)
    }

    fn flow(&self, from: &str, to: &str) -> Result<&Mutex<History>> {
        let flow = self.shared.flows.get(&(from.to_owned(), to.to_owned()));
        flow.with_context(|| format!("no traffic from {from} to {to}"))
    }

    /// Stops sending, waits for the outcomes, and checks every flow whose sender stayed connected.
    /// `killed` are the components on nodes that the test killed; all other streams must have
    /// lasted. Returns the number of messages sent, by sender and receiver.
    ///
    /// # Errors
    ///
    /// When a stanza is not accounted for.
    pub fn finish(self, killed: &[&str]) -> Result<BTreeMap<(String, String), u64>> {
        self.finish_with(killed, &[], &[])
    }

    /// Like [`Self::finish`]. The nodes of the components in `hung` were declared dead and came
    /// back. The streams of those in `closed` were closed cleanly: what they received must not have
    /// bounced, and what they sent afterwards was not read.
    ///
    /// # Errors
    ///
    /// When a stanza is not accounted for.
    pub fn finish_with(
        self,
        killed: &[&str],
        hung: &[&str],
        closed: &[&str],
    ) -> Result<BTreeMap<(String, String), u64>> {
        self.shared.stopping.store(true, Ordering::Relaxed);
        let checked = self
            .shared
            .flows
            .iter()
            .filter(|((from, _), _)| !killed.contains(&from.as_str()))
            .filter(|((from, _), _)| !closed.contains(&from.as_str()));
        let settled = eventually("an outcome for every message", TIMEOUT, || {
            let open = checked
                .clone()
                .find(|(_, history)| history.lock().outstanding() > 0);
            ensure!(open.is_none(), "{:?} has none", open.map(|(flow, _)| flow));
            Ok(())
        });
        self.shared.finished.store(true, Ordering::Relaxed);
        for thread in self.threads {
            ensure!(thread.join().is_ok(), "a thread of the traffic panicked");
        }
        let ended = self.shared.ended.lock();
        let unexpected = ended
            .iter()
            .filter(|(domain, _)| !killed.contains(&domain.as_str()))
            .find(|(domain, _)| !closed.contains(&domain.as_str()));
        ensure!(
            unexpected.is_none(),
            "a stream ended that should not: {unexpected:?}"
        );
        for ((from, to), history) in checked.clone() {
            eprintln!("{from} to {to}: {}", history.lock());
            let status = if let Some(resumed) = self.resumed {
                resumed
            } else if killed.contains(&to.as_str()) {
                ReceiverStatus::Killed
            } else if hung.contains(&to.as_str()) {
                ReceiverStatus::Hung
            } else {
                ReceiverStatus::Connected
            };
            history
                .lock()
                .verify(status)
                .with_context(|| format!("from {from} to {to}"))?;
        }
        settled?;
        Ok(checked
            .map(|(flow, history)| (flow.clone(), history.lock().sent()))
            .collect())
    }
}

impl Shared {
    fn keep_sending(&self, own: &str, sender: &mut ComponentSender) {
        let flows: Vec<_> = self
            .flows
            .iter()
            .filter(|((from, _), _)| from == own)
            .collect();
        while !self.stopping.load(Ordering::Relaxed) && !self.ended.lock().contains_key(own) {
            let mut burst = String::new();
            for ((_, to), history) in &flows {
                let mut history = history.lock();
                let window = match self.is_light {
                    true => LIGHT_WINDOW.min(history.outstanding() + 4),
                    false => WINDOW,
                };
                while history.outstanding() < window {
                    let number = history.send();
                    burst += &format!(
                        "<message from='x@{own}' to='x@{to}' id='{number}'><body>{number}</body></message>"
                    );
                }
            }
            if burst.is_empty() {
                thread::sleep(Duration::from_millis(1));
            } else if sender.send(&burst).is_err() {
                return;
            }
            if self.is_light {
                thread::sleep(Duration::from_millis(20));
            }
        }
    }

    fn keep_receiving(&self, own: &str, receiver: &mut ComponentReceiver) {
        while !self.finished.load(Ordering::Relaxed) {
            let outcome = receiver.receive_within(Duration::from_millis(50));
            let outcome =
                outcome.and_then(|stanza| stanza.map_or(Ok(()), |s| self.account(own, &s)));
            if let Err(error) = outcome {
                self.ended
                    .lock()
                    .insert(own.to_owned(), format!("{error:#}"));
                return;
            }
        }
    }

    fn account(&self, own: &str, stanza: &Element) -> Result<()> {
        let peer = stanza.attribute("from").trim_start_matches("x@").to_owned();
        let number = stanza
            .attribute("id")
            .parse()
            .with_context(|| format!("what is {stanza:?}"))?;
        let bounced = stanza.stanza_error();
        let flow = match bounced {
            Some(_) => (own.to_owned(), peer),
            None => (peer, own.to_owned()),
        };
        let history = self
            .flows
            .get(&flow)
            .with_context(|| format!("what is {stanza:?}"))?;
        match bounced {
            Some((condition, _)) => history.lock().bounced(number, condition),
            None => history.lock().delivered(number),
        }
        Ok(())
    }
}
