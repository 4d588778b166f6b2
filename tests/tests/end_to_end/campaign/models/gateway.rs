//! A gateway that replies to every message. Like biboumi, it keeps its rooms only in memory, takes
//! time to accept a join, and silently discards the room messages that come before that. Its rooms
//! always exist for disco#info, and refuse the self-ping of anybody who is not in them.

use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use switchyard_listener::system::{self, OwnedWriteHalf};
use switchyard_tests::{Element, simulation};
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::stream::{MUC, PING, POISON, Reader, bounce, keepalive, log_in, reason, response};
use crate::campaign::config::{DOMAIN, Port, SECRET};
use crate::campaign::plan::{Behaviour, Gateway, Plan, SECOND};
use crate::campaign::record::{
    Event, Host, Kind, Outcome, Party, Record, RunId, Sent, Session, number_in,
};

const DISCO: &str = "http://jabber.org/protocol/disco#info";
const SLOW_MESSAGE_TIME: Duration = Duration::from_millis(100);
const BATCH_MESSAGE_TIME: Duration = Duration::from_millis(200);
/// Without a connector, the gateway pings a node that has been silent for this long. It waits as
/// long for the reply, and for its login.
const KEEPALIVE: Duration = Duration::from_secs(5);

struct Run {
    id: RunId,
    settings: Gateway,
    /// From then on it is prompt.
    healed: Duration,
    record: Record,
    /// Why it has ended.
    exit: String,
    logins: u64,
    occupants: BTreeSet<Session>,
    /// Each with the time of its acceptance, and the occupant's address.
    joins: VecDeque<(Instant, Session, String)>,
    output: String,
}

/// How a stream has ended, other than by an error.
#[derive(PartialEq, Eq)]
enum Exit {
    Poisoned,
    /// A connector wants it to log in again.
    Reset,
}

/// Connects to `node`, or else to the copy's connector, and returns its exit code.
pub(crate) async fn run(plan: Plan, copy: usize, node: Option<usize>, record: Record) -> u8 {
    let mut run = Run {
        id: RunId(system::process_id()),
        settings: plan.gateway,
        healed: plan.healed,
        record,
        exit: "killed".to_owned(),
        logins: 0,
        occupants: BTreeSet::new(),
        joins: VecDeque::new(),
        output: String::new(),
    };
    run.record.add(Event::Started(run.id, Host::Copy(copy)));
    let simulator = system::simulator().expect("a simulated process");
    // Half of the gateways report a crash in their exit status.
    let crash_code = (plan.traffic.seed % 2) as u8;
    let code;
    (run.exit, code) = tokio::select! {
        biased;
        () = poll_fn(|cx| simulator.poll_signal(Signal::TERM.as_raw(), cx)) => ("terminated".to_owned(), 0),
        outcome = run.serve_until_poisoned(copy, node) => match outcome {
            Ok(()) => ("poisoned".to_owned(), crash_code),
            Err(error) => (error.to_string(), 0),
        }
    };
    code
}

fn is_from_user(stanza: &Element) -> bool {
    number_in(stanza.attribute("id")).is_some() && stanza.stanza_error().is_none()
}

impl Run {
    async fn serve_until_poisoned(&mut self, copy: usize, node: Option<usize>) -> Result<()> {
        loop {
            match self.serve(copy, node).await? {
                Exit::Poisoned => return Ok(()),
                Exit::Reset => ensure!(node.is_none(), "reset"),
            }
        }
    }

    async fn serve(&mut self, copy: usize, node: Option<usize>) -> Result<Exit> {
        sleep(self.settings.start_time).await;
        let (mut reader, mut writer) = match node {
            Some(node) => timeout(KEEPALIVE, log_in(Port::Components.of(node), DOMAIN, SECRET))
                .await
                .context("the login timed out")??,
            None => log_in(Port::Connector.of(copy), DOMAIN, SECRET).await?,
        };
        self.logins += 1;
        if let Some(node) = node {
            self.record.add(Event::CopyAttached(copy, node));
        }
        self.record.add(Event::Connected(self.id));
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
                self.output += &keepalive(DOMAIN);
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
        stanzas
            .iter()
            .for_each(|stanza| self.record_arrival(stanza));
        let behaviour = self.settings.behaviour;
        for stanza in &stanzas {
            let to = stanza.attribute("to");
            if to.starts_with(POISON) && matches!(stanza.attribute("type"), "" | "chat") {
                if behaviour == Behaviour::CrashesAfterJoin {
                    self.write_presence(to, stanza.attribute("from"), "");
                    self.flush(writer).await?;
                    sleep(SECOND / 10).await;
                }
                return Ok(Some(Exit::Poisoned));
            }
            if is_from_user(stanza) && simulation::elapsed() < self.healed {
                match behaviour {
                    Behaviour::Slow => sleep(SLOW_MESSAGE_TIME).await,
                    Behaviour::Batching => sleep(BATCH_MESSAGE_TIME).await,
                    _ => {}
                }
            }
            match (&*stanza.name, Session::parse(stanza.attribute("from"))) {
                ("error", _) if stanza.child("reset").is_some() => return Ok(Some(Exit::Reset)),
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
        // This error says that the reply has reached the server, but its user is offline.
        if !matches!(
            stanza.stanza_error(),
            Some(("service-unavailable", "cancel"))
        ) {
            self.record.receive(stanza, Party::Gateway, self.id.0);
        }
    }

    async fn flush(&mut self, writer: &mut OwnedWriteHalf) -> Result<()> {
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
            "unavailable" => {
                // A node's own leave has no status.
                if presence.child("status").is_some() {
                    self.record.add(Event::LeaveArrived(session));
                }
                if self.dismiss(session) {
                    self.write_presence(occupant, &user, " type='unavailable'");
                }
            }
            _ => {}
        }
    }

    fn handle_message(&mut self, stanza: &Element, session: Session) {
        let [from, to, id, kind] = ["to", "from", "id", "type"].map(|name| stanza.attribute(name));
        if let Some(("service-unavailable", _)) = stanza.stanza_error() {
            self.dismiss(session);
        } else if kind == "groupchat" && !self.occupants.contains(&session) {
            self.record.settle(id, Outcome::Discarded);
        } else if is_from_user(stanza) {
            let id = self.record.send(Sent {
                from: Party::Gateway,
                to: Party::Server,
                kind: match kind {
                    "groupchat" => Kind::Groupchat,
                    _ => Kind::Chat,
                },
                user: Some(session),
                connection: (u64::from(self.id.0) << 32) | self.logins,
            });
            self.output += &format!(
                "<message from='{from}/friend' to='{to}' id='{id}' type='{kind}'>\
                 <body>hello</body></message>"
            );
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
