//! Components on all nodes that send each other numbered messages and iq requests.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use fastrand::Rng;
use switchyard_listener::system::OwnedWriteHalf;
use switchyard_tests::Element;
use switchyard_tests::simulation::elapsed;
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};

use super::stream::{Reader, keepalive, log_in, reason, response};
use crate::campaign::config::{Port, SHARED_SECRET};
use crate::campaign::plan::{Action, Plan, ROUND, SECOND, TRAFFIC_START};
use crate::campaign::record::{Bot, Event, Kind, Party, Record, Sent};

/// The pause before a bot connects again.
const RETRY: Duration = Duration::from_millis(100);
/// A direct bot pings a node that has been silent for this long. It waits as long for the reply,
/// and for its login.
const KEEPALIVE: Duration = Duration::from_secs(2);
/// A bot writes to this many others in a round.
const RECEIVERS: usize = 3;
/// The bytes of a message for a stalled bot.
const LARGE: usize = 20_000;

struct Run {
    bot: Bot,
    plan: Plan,
    record: Record,
    rng: Rng,
    /// One bot of each other domain, in the order of their turns.
    others: Vec<Bot>,
    logins: u64,
}

pub(crate) async fn run(plan: Plan, record: Record) -> u8 {
    let mut rng = Rng::with_seed(plan.traffic.seed);
    for bot in plan.setup.bots() {
        let mut others = plan.setup.bots();
        others.retain(|other| other.domain() != bot.domain() && *other != Bot::Pooled(1));
        rng.shuffle(&mut others);
        let run = Run {
            bot,
            plan: plan.clone(),
            record: record.clone(),
            rng: rng.fork(),
            others,
            logins: 0,
        };
        tokio::spawn(run.stay_connected());
    }
    std::future::pending().await
}

impl Run {
    async fn stay_connected(mut self) {
        for attempt in 0.. {
            sleep(RETRY).await;
            if let Ok((mut reader, mut writer)) = self.log_in(attempt).await {
                self.logins += 1;
                let Err(error) = self.serve(&mut reader, &mut writer).await;
                let ended = Event::Disconnected(self.bot, error.to_string());
                self.record.add(ended);
                let _already_closed = timeout(RETRY, writer.write_all(b"</stream:stream>")).await;
            }
        }
    }

    /// A direct bot tries the nodes in turn.
    async fn log_in(&self, attempt: usize) -> Result<(Reader, OwnedWriteHalf)> {
        let (setup, domain) = (&self.plan.setup, self.bot.domain());
        let Bot::Direct(first) = self.bot else {
            let connector = self.bot.connector(setup).context("no connector")?;
            return log_in(Port::BotConnector.of(connector), &domain, SHARED_SECRET).await;
        };
        let node = (first + attempt) % setup.nodes;
        let login = log_in(Port::Shared.of(node), &domain, SHARED_SECRET);
        let stream = timeout(KEEPALIVE, login).await??;
        self.record.add(Event::Attached(Party::Bot(self.bot), node));
        Ok(stream)
    }

    async fn serve(
        &mut self,
        reader: &mut Reader,
        writer: &mut OwnedWriteHalf,
    ) -> Result<Infallible> {
        let next_round = || ROUND * (elapsed().div_duration_f64(ROUND) as u32 + 1);
        let (mut round, mut silent_rounds) = (next_round(), 0);
        loop {
            let output = match timeout(round.saturating_sub(elapsed()), reader.next()).await {
                Ok(stanza) => {
                    silent_rounds = 0;
                    self.handle(&stanza?)?
                }
                Err(_) => {
                    if let Some(stall) = self.plan.step_at(Action::StallReceiver(self.bot), round) {
                        sleep((stall.at + stall.lasts).saturating_sub(round)).await;
                    }
                    let mut output = self.write_round(round);
                    round = next_round().max(round + ROUND);
                    silent_rounds += u32::from(matches!(self.bot, Bot::Direct(_)));
                    ensure!(ROUND * silent_rounds < 2 * KEEPALIVE, "the node is silent");
                    if ROUND * silent_rounds == KEEPALIVE {
                        output += &keepalive(&self.bot.domain());
                    }
                    output
                }
            };
            timeout(60 * SECOND, writer.write_all(output.as_bytes())).await??;
        }
    }

    fn send(&self, to: Party, kind: Kind) -> String {
        self.record.send(Sent {
            from: Party::Bot(self.bot),
            to,
            kind,
            user: None,
            connection: self.logins,
        })
    }

    fn write_round(&mut self, now: Duration) -> String {
        let mut output = String::new();
        if !(TRAFFIC_START..self.plan.traffic_end()).contains(&now) {
            return output;
        }
        let from = address(self.bot);
        for _ in 0..RECEIVERS {
            self.others.rotate_left(1);
            let other = self.others[0];
            let (to, party) = match other {
                Bot::Pooled(_) => (other.domain(), Party::Pool),
                _ => (other.domain(), Party::Bot(other)),
            };
            output += &if self.rng.u8(..3) == 0 {
                let id = self.send(party, Kind::Request);
                format!(
                    "<iq from='{from}' to='{to}' id='{id}' type='get'><q xmlns='urn:example'/></iq>"
                )
            } else {
                let id = self.send(party, Kind::Chat);
                let stall = self.plan.step_at(Action::StallReceiver(other), now);
                let body = "x".repeat(stall.map_or(1, |_| LARGE));
                format!("<message from='{from}' to='{to}' id='{id}'><body>{body}</body></message>")
            };
        }
        output
    }

    /// Returns the response.
    fn handle(&self, stanza: &Element) -> Result<String> {
        if stanza.name == "error" {
            bail!(reason(stanza));
        }
        self.record.receive(stanza, Party::Bot(self.bot), 0);
        if stanza.attribute("type") != "get" {
            return Ok(String::new());
        }
        let mut bots = self.plan.setup.bots().into_iter();
        let content = match bots.find(|bot| address(*bot) == stanza.attribute("from")) {
            Some(sender) => {
                let id = self.send(Party::Bot(sender), Kind::Response);
                format!("<q xmlns='urn:example' id='{id}'/>")
            }
            None => String::new(),
        };
        Ok(response(stanza, "result", &content))
    }
}

/// The localpart tells the instances of the pool apart.
fn address(bot: Bot) -> String {
    let (Bot::Direct(number) | Bot::Relayed(number) | Bot::Pooled(number)) = bot;
    format!("bot{number}@{}", bot.domain())
}
