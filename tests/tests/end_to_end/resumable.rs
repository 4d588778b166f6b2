//! A client of the resumption protocol, for tests that decide what is acknowledged.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::Instant;
use switchyard_tests::{Component, Element, SECRET, TIMEOUT, eventually};

const SM: &str = "urn:xmpp:sm:3";
const RS: &str = "urn:switchyard:resumption:0";

pub(crate) struct Resumable {
    component: Component,
    token: String,
    sent: usize,
    acknowledged: usize,
    received: usize,
    /// Stanzas other than pings that the test has not taken.
    inbox: VecDeque<Element>,
}

impl Resumable {
    pub(crate) fn connect(address: SocketAddr, domain: &str) -> Result<Self> {
        let enable = format!("<enable xmlns='{SM}' resume='true'/>");
        eventually("a token", TIMEOUT, || Self::open(address, domain, &enable))
    }

    /// Resumes at `address`, drops the old connection, and resends `uncertain`.
    pub(crate) fn resume(&mut self, address: SocketAddr, uncertain: &[String]) -> Result<()> {
        let resume = format!("<resume xmlns='{SM}' previd='{}' h='0'/>", self.token);
        let domain = self.component.domain();
        *self = eventually("a resumption", TIMEOUT, || {
            Self::open(address, domain, &resume)
        })?;
        if !uncertain.is_empty() {
            let count = uncertain.len();
            self.component
                .send(&format!("<uncertain xmlns='{RS}' count='{count}'/>"))?;
        }
        self.send(uncertain)
    }

    fn open(address: SocketAddr, domain: &str, request: &str) -> Result<Self> {
        let stream = Component::open(address, domain, " resumption='1'")?;
        let mut component = stream.preceded_by(request)?.authenticate(SECRET)?;
        let response = component.receive()?;
        let token = ["id", "previd"].map(|it| response.attribute(it)).concat();
        ensure!(!token.is_empty(), "{response:?}");
        Ok(Self {
            component,
            token,
            sent: 0,
            acknowledged: 0,
            received: 0,
            inbox: VecDeque::new(),
        })
    }

    /// Sends stanzas without requesting their acknowledgement.
    pub(crate) fn send(&mut self, stanzas: &[String]) -> Result<()> {
        self.sent += stanzas.len();
        self.component.send(&stanzas.concat())
    }

    /// Waits until the node has acknowledged every stanza.
    pub(crate) fn wait_for_acknowledgement(&mut self) -> Result<()> {
        self.component.send(&format!("<r xmlns='{SM}'/>"))?;
        let is_done = self.read_until(TIMEOUT, |it| it.acknowledged == it.sent)?;
        ensure!(is_done, "{} of {}", self.acknowledged, self.sent);
        Ok(())
    }

    pub(crate) fn receive(&mut self) -> Result<Element> {
        self.receive_within(TIMEOUT)?.context("nothing arrived")
    }

    pub(crate) fn receive_within(&mut self, time: Duration) -> Result<Option<Element>> {
        self.read_until(time, |it| !it.inbox.is_empty())?;
        Ok(self.inbox.pop_front())
    }

    /// Reads `count` messages without acknowledging them, and then sends `<end/>`.
    pub(crate) fn end_after_messages(&mut self, count: usize) -> Result<()> {
        for _ in 0..count {
            while self.component.receive()?.name != "message" {}
        }
        self.component.send(&format!("<end xmlns='{RS}'/>"))
    }

    /// The number of stanzas that were read and that the test has not taken.
    pub(crate) fn unread(&self) -> usize {
        self.inbox.len()
    }

    /// Ends the instance.
    pub(crate) fn close(self) -> Result<()> {
        self.component.close_and_receive_rest().map(drop)
    }

    fn read_until(&mut self, time: Duration, is_done: fn(&Self) -> bool) -> Result<bool> {
        let end = Instant::now() + time;
        while !is_done(self) && Instant::now() < end {
            let Some(element) = self.component.receive_within(Duration::from_millis(50))? else {
                continue;
            };
            match (&*element.namespace, &*element.name) {
                (SM, "a") => self.acknowledged = element.attribute("h").parse()?,
                (SM | RS, _) => {}
                _ => {
                    self.received += 1;
                    let ack = format!("<a xmlns='{SM}' h='{}'/>", self.received);
                    self.component.send(&ack)?;
                    if element.child("ping").is_none() {
                        self.inbox.push_back(element);
                    }
                }
            }
        }
        Ok(is_done(self))
    }
}
