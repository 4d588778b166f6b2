//! Connects and disconnects components at random.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use fastrand::Rng;
use switchyard_tests::{Component, TIMEOUT};

use super::connections::{Connections, Key, SUFFIX, is_exclusive};
use crate::stage::ChurnListeners;

/// A source of component churn. It connects domains on several nodes at once (contract R2), one
/// exclusive domain (R3), and new domains that get a message from another node right after their
/// handshake (R7).
#[derive(Debug)]
pub(super) struct Churner {
    number: usize,
    rng: Rng,
    listeners: ChurnListeners,
    components: BTreeMap<Key, Component>,
    count: u64,
}

/// The outcome of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Outcome {
    Delivered,
    /// Bounced with this condition.
    Bounced(String),
    /// No outcome before the timeout.
    Open,
}

const MOMENT: Duration = Duration::from_millis(20);
/// How long to wait for a greeting while nodes are stopped or cut off. It is not tracked after
/// that, since the round's traffic already accounts for every stanza.
const GREETING: Duration = Duration::from_secs(3);
const SHARED: usize = 3;
/// The maximum number of its simultaneous components.
const MAX_COMPONENTS: usize = 12;

impl Churner {
    pub(super) fn new(number: usize, rng: Rng, listeners: ChurnListeners) -> Self {
        Self {
            number,
            rng,
            listeners,
            components: BTreeMap::new(),
            count: 0,
        }
    }

    /// Connects and disconnects components until `is_over`.
    ///
    /// # Errors
    ///
    /// On a violation that no fault excuses.
    pub(super) fn churn(
        &mut self,
        connections: &Connections<'_>,
        is_over: &AtomicBool,
    ) -> Result<()> {
        // These have lasted from the previous round.
        for key in self.components.keys() {
            connections.insert(key.clone(), 0);
        }
        while !is_over.load(Ordering::Relaxed) {
            let node = self.rng.usize(..self.nodes());
            match self.rng.u8(..8) {
                0..4 => {
                    let which = self.rng.usize(..SHARED);
                    let domain = format!("shared{}.{which}.{SUFFIX}", self.number);
                    self.toggle(&domain, node, connections)?;
                }
                4..6 => {
                    let domain = format!("exclusive{}.{SUFFIX}", self.number);
                    self.toggle(&domain, node, connections)?;
                }
                6 => self.introduce(node, connections)?,
                _ => self.leave_one(connections),
            }
            thread::sleep(Duration::from_millis(self.rng.u64(..60)));
        }
        Ok(())
    }

    fn nodes(&self) -> usize {
        self.listeners.plain.len()
    }

    fn toggle(&mut self, domain: &str, node: usize, connections: &Connections<'_>) -> Result<()> {
        let key = (domain.to_owned(), node);
        if self.components.contains_key(&key) {
            self.leave(&key, connections);
            return Ok(());
        }
        self.connect(domain, node, connections).map(drop)
    }

    /// Connects a component that is new in the cluster, and greets it from another node.
    fn introduce(&mut self, node: usize, connections: &Connections<'_>) -> Result<()> {
        self.count += 1;
        let domain = format!("new{}.{}.{SUFFIX}", self.number, self.count);
        let other = (node + self.rng.usize(1..self.nodes())) % self.nodes();
        let greeter = format!("greeter{}.{SUFFIX}", self.number);
        let key = (greeter.clone(), other);
        if !self.components.contains_key(&key) && !self.connect(&greeter, other, connections)? {
            return Ok(());
        }
        if !self.connect(&domain, node, connections)? {
            return Ok(());
        }
        let new = (domain, node);
        let outcome = self.send(&key, &new, GREETING, connections);
        let unknown = Outcome::Bounced("remote-server-not-found".to_owned());
        ensure!(
            outcome != unknown || connections.is_disturbed(node),
            "contract R7: {} is connected to node{}, where nothing has happened, and unknown on node{}",
            new.0,
            node + 1,
            other + 1
        );
        Ok(())
    }

    /// Returns false if the node refuses or does not respond.
    fn connect(
        &mut self,
        domain: &str,
        node: usize,
        connections: &Connections<'_>,
    ) -> Result<bool> {
        if self.components.len() >= MAX_COMPONENTS {
            self.leave_one(connections);
        }
        let exits = connections.exits(node);
        let address = match (is_exclusive(domain), self.rng.bool()) {
            (false, _) => self.listeners.plain[node],
            (true, false) => self.listeners.exclusive[node],
            (true, true) => self.listeners.takeover[node],
        };
        // The node has no quorum, the name is taken, or the node is down.
        let Ok(component) = Component::connect(address, domain) else {
            return Ok(false);
        };
        let key = (domain.to_owned(), node);
        connections.insert(key.clone(), exits);
        self.components.insert(key, component);
        Ok(true)
    }

    fn leave_one(&mut self, connections: &Connections<'_>) {
        let keys: Vec<_> = self.components.keys().cloned().collect();
        if let Some(key) = self.rng.choice(&keys) {
            self.leave(key, connections);
        }
    }

    fn leave(&mut self, key: &Key, connections: &Connections<'_>) {
        let Some(mut component) = self.components.remove(key) else {
            return;
        };
        connections.remove(key);
        if self.rng.bool() {
            // Its node may be stopped, so do not wait for a response.
            let _ = component.send("</stream:stream>");
        }
    }

    /// Sends a message between two of the components and waits for its outcome. Drops components
    /// whose streams have ended.
    fn send(
        &mut self,
        from: &Key,
        to: &Key,
        timeout: Duration,
        connections: &Connections<'_>,
    ) -> Outcome {
        self.count += 1;
        let id = format!("{}.{}", self.number, self.count);
        let deadline = Instant::now() + timeout;
        let Some(sender) = self.components.get_mut(from) else {
            return Outcome::Open;
        };
        // A stream that has ended is noticed when it is read.
        let _ = sender.send_message(&to.0, &id);
        while Instant::now() < deadline {
            for key in [to, from] {
                let Some(component) = self.components.get_mut(key) else {
                    return Outcome::Open;
                };
                match component.receive_within(MOMENT) {
                    Ok(Some(stanza)) if stanza.attribute("id") == id => {
                        return match stanza.stanza_error() {
                            None => Outcome::Delivered,
                            Some((condition, _)) => Outcome::Bounced(condition.to_owned()),
                        };
                    }
                    Ok(_) => {}
                    Err(error) => {
                        connections.lose(key, error);
                        self.components.remove(key);
                    }
                }
            }
        }
        Outcome::Open
    }

    /// The components that are still connected, as proven by a message to themselves.
    ///
    /// # Errors
    ///
    /// When such a message does not arrive.
    pub(super) fn connected(&mut self, connections: &Connections<'_>) -> Result<Vec<Key>> {
        let keys: Vec<_> = self.components.keys().cloned().collect();
        for key in keys {
            if connections.has_lost_node(&key) {
                connections.remove(&key);
                self.components.remove(&key);
                continue;
            }
            // The one on the same node is preferred (contract R2).
            let outcome = self.send(&key, &key, TIMEOUT, connections);
            let is_gone = !self.components.contains_key(&key);
            ensure!(
                outcome == Outcome::Delivered || is_gone,
                "to itself: {key:?} {outcome:?}"
            );
        }
        Ok(self.components.keys().cloned().collect())
    }

    /// Sends from every node to every connected component.
    ///
    /// # Errors
    ///
    /// When something does not arrive.
    pub(super) fn greet(&mut self, connections: &Connections<'_>) -> Result<()> {
        let connected = self.connected(connections)?;
        let greeter = format!("greeter{}.{SUFFIX}", self.number);
        for node in 0..self.nodes() {
            let from = (greeter.clone(), node);
            if !self.components.contains_key(&from) {
                ensure!(
                    self.connect(&greeter, node, connections)?,
                    "refused on {node}"
                );
            }
            for to in &connected {
                if connected
                    .iter()
                    .filter(|(domain, _)| *domain == to.0)
                    .count()
                    > 1
                {
                    // Any of several may get it.
                    continue;
                }
                if to.0 == greeter || !self.components.contains_key(to) {
                    continue;
                }
                self.greet_one(&from, to, connections)?;
            }
        }
        Ok(())
    }

    /// Retries on a bounce: a link that was down reconnects after a delay, and stanzas bounce until
    /// then (contract D3).
    fn greet_one(&mut self, from: &Key, to: &Key, connections: &Connections<'_>) -> Result<()> {
        let unreachable = Outcome::Bounced("remote-server-timeout".to_owned());
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let outcome = self.send(from, to, TIMEOUT, connections);
            if outcome == Outcome::Delivered || !self.components.contains_key(to) {
                return Ok(());
            }
            let is_late = Instant::now() >= deadline;
            ensure!(
                outcome == unreachable && !is_late,
                "from {from:?} to {to:?}: {outcome:?}"
            );
        }
    }
}
