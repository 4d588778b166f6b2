//! A gateway that replies to every message. Like biboumi, it keeps its rooms only in memory, takes
//! time to accept a join, and silently discards the room messages that come before that. Its rooms
//! always exist for disco#info, and refuse the self-ping of anybody who is not in them.

use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use switchyard_listener::system::{self, OwnedWriteHalf};
use switchyard_tests::Element;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::stream::{MUC, POISON, Reader, bounce, log_in, reason, response};
use crate::campaign::config::{DOMAIN, Port, SECRET, SERVED_HOST};
use crate::campaign::plan::{Behaviour, Gateway, SECOND};
use crate::campaign::record::{Event, Exit, Message, Place, Record, RunId, Session};

const DISCO: &str = "http://jabber.org/protocol/disco#info";
const PING: &str = "urn:xmpp:ping";
const SLOW_MESSAGE_TIME: Duration = Duration::from_millis(200);
const BATCH_MESSAGE_TIME: Duration = Duration::from_millis(300);
/// Without a connector, the gateway pings a node that has been silent for this long. It waits as
/// long for the reply, and for its login.
const KEEPALIVE: Duration = Duration::from_secs(5);

struct Run {
    id: RunId,
    settings: Gateway,
    record: Record,
    exit: Exit,
    occupants: BTreeSet<Session>,
    /// Each with the time of its acceptance, and the occupant's address.
    joins: VecDeque<(Instant, Session, String)>,
    output: String,
    /// The replies in `output`.
    replies: Vec<Message>,
}

/// Connects to `node`, or else to the copy's connector, and returns when the stream ends.
pub(crate) async fn run(settings: Gateway, copy: usize, node: Option<usize>, record: Record) {
    let mut run = Run {
        id: RunId(system::process_id()),
        settings,
        record,
        exit: Exit::Killed,
        occupants: BTreeSet::new(),
        joins: VecDeque::new(),
        output: String::new(),
        replies: Vec::new(),
    };
    run.record.add(Event::Started { run: run.id, copy });
    let simulator = system::simulator().expect("a simulated process");
    run.exit = tokio::select! {
        biased;
        () = poll_fn(|cx| simulator.poll_signal(Signal::TERM.as_raw(), cx)) => Exit::Terminated,
        outcome = run.serve(copy, node) => {
            outcome.unwrap_or_else(|error| Exit::Disconnected(error.to_string()))
        }
    };
}

/// The message that `stanza` is, or that it bounces.
fn message_in(stanza: &Element) -> Option<Message> {
    Message::parse(
        Session::parse(stanza.attribute("from"))?,
        stanza.attribute("id"),
    )
}

impl Run {
    async fn serve(&mut self, copy: usize, node: Option<usize>) -> Result<Exit> {
        sleep(self.settings.start_time).await;
        let (mut reader, mut writer) = match node {
            Some(node) => timeout(KEEPALIVE, log_in(Port::Components.of(node), DOMAIN, SECRET))
                .await
                .context("the login timed out")??,
            None => log_in(Port::Connector.of(copy), DOMAIN, SECRET).await?,
        };
        self.record.add(Event::Connected { run: self.id, node });
        sleep(self.settings.load_time).await;
        let mut has_pinged = false;
        loop {
            let next_join = self.joins.front().map(|(due, ..)| *due);
            let deadline = next_join.unwrap_or_else(|| Instant::now() + KEEPALIVE);
            if let Ok(first) = timeout_at(deadline, reader.next()).await {
                has_pinged = false;
                if let Some(exit) = self.handle_read(first?, &mut reader, &mut writer).await? {
                    return Ok(exit);
                }
            } else if next_join.is_none() && node.is_some() {
                ensure!(!has_pinged, "the node is silent");
                has_pinged = true;
                self.output += &format!(
                    "<iq from='{DOMAIN}' to='{SERVED_HOST}' id='keepalive' type='get'>\
                     <ping xmlns='{PING}'/></iq>"
                );
            }
            self.accept_joins();
            self.flush(&mut writer).await?;
        }
    }

    async fn handle_read(
        &mut self,
        first: Element,
        reader: &mut Reader,
        writer: &mut OwnedWriteHalf,
    ) -> Result<Option<Exit>> {
        let stanzas: Vec<_> = [first].into_iter().chain(reader.take_parsed()).collect();
        let is_request =
            |stanza: &Element| message_in(stanza).is_some_and(|message| !message.is_reply);
        stanzas
            .iter()
            .for_each(|stanza| self.record_arrival(stanza));
        let behaviour = self.settings.behaviour;
        let message_time = match behaviour {
            Behaviour::Slow => SLOW_MESSAGE_TIME,
            Behaviour::Batching => BATCH_MESSAGE_TIME,
            _ => Duration::ZERO,
        };
        let time = message_time * stanzas.iter().filter(|stanza| is_request(stanza)).count() as u32;
        if time > SECOND {
            self.record.add(Event::Busy(self.id, time));
        }
        for stanza in &stanzas {
            let to = stanza.attribute("to");
            if to.starts_with(POISON) && matches!(stanza.attribute("type"), "" | "chat") {
                if behaviour == Behaviour::CrashesAfterJoin {
                    self.write_presence(to, stanza.attribute("from"), "");
                    self.flush(writer).await?;
                    self.record.add(Event::Crashing(self.id));
                    sleep(SECOND / 10).await;
                }
                return Ok(Some(Exit::Poisoned));
            }
            if is_request(stanza) && !message_time.is_zero() {
                sleep(message_time).await;
            }
            match (&*stanza.name, Session::parse(stanza.attribute("from"))) {
                ("error", _) => bail!(reason(stanza)),
                ("iq", session) => self.handle_iq(stanza, session),
                ("presence", Some(session)) => self.handle_presence(stanza, session),
                ("message", Some(session)) => self.handle_message(stanza, session),
                _ => {}
            }
            self.accept_joins();
            if behaviour != Behaviour::Batching {
                self.flush(writer).await?;
            }
        }
        Ok(None)
    }

    fn record_arrival(&self, stanza: &Element) {
        let Some(message) = message_in(stanza) else {
            return;
        };
        match stanza.stanza_error() {
            None => self
                .record
                .add(Event::Arrived(message, Place::Gateway(self.id))),
            // The reply has reached the server, but its user is offline.
            Some(("service-unavailable", _)) => {}
            Some(_) => self.record.add(Event::Bounced(message, reason(stanza))),
        }
    }

    async fn flush(&mut self, writer: &mut OwnedWriteHalf) -> Result<()> {
        for reply in self.replies.drain(..) {
            self.record.add(Event::Sent(reply, Place::Gateway(self.id)));
        }
        Ok(writer
            .write_all(std::mem::take(&mut self.output).as_bytes())
            .await?)
    }

    fn handle_iq(&mut self, iq: &Element, sender: Option<Session>) {
        if self.settings.behaviour == Behaviour::DeafToPings
            || !matches!(iq.attribute("type"), "get" | "set")
        {
            return;
        }
        let to = iq.attribute("to");
        let is_inside = sender.is_some_and(|session| self.occupants.contains(&session));
        self.output += &match iq.children.first().map(|query| &*query.namespace) {
            Some(DISCO) if to.contains('@') => {
                let features = format!("<query xmlns='{DISCO}'><feature var='{MUC}'/></query>");
                response(iq, "result", &features)
            }
            Some(PING) if to.contains('/') && !is_inside => bounce(iq, "not-acceptable"),
            Some(PING) => response(iq, "result", ""),
            _ => bounce(iq, "feature-not-implemented"),
        };
    }

    fn handle_presence(&mut self, presence: &Element, session: Session) {
        let (occupant, user) = (presence.attribute("to"), session.jid());
        match presence.attribute("type") {
            "" if self.occupants.contains(&session) => self.write_presence(occupant, &user, ""),
            "" if self.joins.iter().all(|(_, joining, _)| *joining != session) => {
                self.output += &format!(
                    "<message from='{DOMAIN}' to='{user}' type='chat'>\
                     <body>Connecting</body></message>"
                );
                self.joins.push_back((
                    Instant::now() + self.settings.join_time,
                    session,
                    occupant.to_owned(),
                ));
            }
            "unavailable" if self.dismiss(session) => {
                self.write_presence(occupant, &user, " type='unavailable'")
            }
            _ => {}
        }
    }

    fn handle_message(&mut self, stanza: &Element, session: Session) {
        match (stanza.stanza_error(), message_in(stanza)) {
            (Some(("service-unavailable", _)), _) => {
                self.dismiss(session);
            }
            (None, Some(message)) if message.is_in_room && !self.occupants.contains(&session) => {
                self.record.add(Event::Discarded(message, self.id));
            }
            (None, Some(message)) => {
                let reply = Message {
                    is_reply: true,
                    ..message
                };
                let [from, to, kind] = ["to", "from", "type"].map(|name| stanza.attribute(name));
                self.output += &format!(
                    "<message from='{from}/friend' to='{to}' id='{}' type='{kind}'>\
                     <body>hello</body></message>",
                    reply.id()
                );
                self.replies.push(reply);
            }
            _ => {}
        }
    }

    fn accept_joins(&mut self) {
        while self
            .joins
            .front()
            .is_some_and(|(due, ..)| *due <= Instant::now())
            && let Some((_, session, occupant)) = self.joins.pop_front()
        {
            self.occupants.insert(session);
            self.record.add(Event::Admitted(session, self.id));
            self.write_presence(&occupant, &session.jid(), "");
        }
    }

    /// Returns whether the user was in the room.
    fn dismiss(&mut self, session: Session) -> bool {
        self.joins.retain(|(_, joining, _)| *joining != session);
        self.record.add(Event::Dismissed(session, self.id));
        self.occupants.remove(&session)
    }

    fn write_presence(&mut self, occupant: &str, user: &str, attributes: &str) {
        self.output += &format!(
            "<presence from='{occupant}' to='{user}'{attributes}><x xmlns='{MUC}#user'>\
             <item affiliation='none' role='participant'/><status code='110'/></x></presence>"
        );
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.record.add(Event::Ended(self.id, self.exit.clone()));
    }
}
