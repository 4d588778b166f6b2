//! A cluster between a server with users and a room service.

use std::fs;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::mpsc::Receiver;
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::{Cluster, Component, Element, Host, SECRET, TIMEOUT, eventually, http};

use super::service::{MUC, Model, ROOMS, Service, address, local, user_in};

const PASSWORD: &str = "open-sesame";
pub(super) const SECOND: Duration = Duration::from_secs(1);
/// Longer than a crash counts against a confirmed replay (contract J5).
pub(super) const QUIET: Duration = Duration::from_secs(3);
/// The time for one expected stanza.
const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) struct Scene<'a> {
    pub(super) host: &'a Host,
    pub(crate) cluster: &'a mut Cluster,
}

/// Runs `body` with that many nodes. Each has a listener with `rejoin`, and a `hold` of 15 seconds.
pub(super) fn play(
    nodes: usize,
    policy: &str,
    body: impl FnOnce(&mut Scene<'_>) -> Result<()>,
) -> Result<()> {
    play_on(Cluster::prepare(nodes)?, policy, body)
}

pub(crate) fn play_on(
    cluster: Cluster,
    policy: &str,
    body: impl FnOnce(&mut Scene<'_>) -> Result<()>,
) -> Result<()> {
    let host = &Host::start("")?;
    cluster.run(|cluster| {
        for node in cluster.iter_mut() {
            node.configure(|config| {
                config.more = format!(
                    "[[listen.component]]\nip_address = '{}'\nport = {}\npassword = '{SECRET}'\n\
                     hold = 15000\nconflict_behaviour = 'share'\nbalance = '{policy}'\n\
                     rejoin = true\n{}",
                    config.spare.ip(),
                    config.spare.port(),
                    host.uplink(ROOMS)
                );
            })?;
        }
        cluster.start_all()?;
        host.wait_for(ROOMS, 1)?;
        body(&mut Scene { host, cluster })
    })
}

impl Scene<'_> {
    pub(crate) fn connect(&self, node: usize, model: Model) -> Result<Service> {
        let address = self.cluster[node].config().spare;
        let component = eventually("a login", TIMEOUT, || Component::connect(address, ROOMS))?;
        Ok(model.serve(component))
    }

    /// Connects an ordinary service, at which each of `users` joins `room`.
    pub(crate) fn populate(&self, node: usize, users: &[&str]) -> Result<Service> {
        let service = self.connect(node, Model::default())?;
        for user in users {
            self.join(&service, user, "room")?;
        }
        self.wait_for_record(users.len())?;
        Ok(service)
    }

    /// Crashes `old`, and connects its successor to the last node.
    pub(super) fn replace(&self, old: Service, model: Model) -> Result<Service> {
        drop(old);
        self.connect(self.cluster.len() - 1, model)
    }

    pub(super) fn presence(&self, user: &str, to: &str, rest: &str) -> Result<()> {
        let addresses = format!("from='{user}@host.test/r' to='{}'", address(to));
        let presence = format!("<presence {addresses}{rest}</presence>");
        self.host.send(ROOMS, &presence)
    }

    pub(super) fn request_join(&self, user: &str, room: &str, details: &str) -> Result<()> {
        let rest = format!("><x xmlns='{MUC}'><history maxstanzas='20'/>{details}</x>");
        self.presence(user, &format!("{room}/{user}"), &rest)
    }

    pub(super) fn join(&self, service: &Service, user: &str, room: &str) -> Result<()> {
        self.request_join(user, room, "")?;
        service.expect(&[&format!("{room}: {user} joins with history")])?;
        self.expect(&[&format!("{user}: is {room}/{user}")])
    }

    pub(crate) fn join_with_password(&self, service: &Service, user: &str) -> Result<()> {
        self.request_join(user, "vault", &format!("<password>{PASSWORD}</password>"))?;
        service.expect(&[&format!("vault: {user} joins with history with a password")])?;
        self.expect(&[&format!("{user}: is vault/{user}")])
    }

    pub(super) fn leave(&self, user: &str, room: &str) -> Result<()> {
        self.presence(user, &format!("{room}/{user}"), " type='unavailable'>")
    }

    pub(super) fn send(&self, kind: &str, user: &str, to: &str, body: &str) -> Result<()> {
        let addresses = format!("from='{user}@host.test/r' to='{}'", address(to));
        let message = format!("<message type='{kind}' {addresses}><body>{body}</body></message>");
        self.host.send(ROOMS, &message)
    }

    /// Expects these lines to be the next ones for the users.
    pub(crate) fn expect(&self, lines: &[&str]) -> Result<()> {
        compare(lines, || self.hear(PATIENCE))
    }

    pub(super) fn hear(&self, time: Duration) -> Option<String> {
        self.host.receive_within(time).as_ref().map(describe)
    }

    /// Expects that `users` return to `room`, in this order, and that nothing else happens.
    pub(crate) fn expect_replay(&self, service: &Service, users: &[&str]) -> Result<()> {
        for user in users {
            service.expect(&[&format!("room: {user} joins")])?;
            self.expect(&[&format!("{user}: is room/{user}")])?;
        }
        self.expect_nothing(service, QUIET)
    }

    /// Expects no stanza for the users during `time`, and only questions for the service.
    pub(super) fn expect_nothing(&self, service: &Service, time: Duration) -> Result<()> {
        thread::sleep(time);
        let (heard, got) = (self.hear(Duration::ZERO), take(&service.stanzas));
        ensure!(heard.is_none() && got.is_empty(), "{heard:?}, {got:?}");
        Ok(())
    }

    /// Waits until every running node has `count` joins in its record.
    pub(crate) fn wait_for_record(&self, count: usize) -> Result<()> {
        eventually("the record", TIMEOUT, || {
            for node in self.cluster.iter().filter(|it| it.is_running()) {
                let joins = http::metric(node.config().http, "switchyard_room_joins")?;
                ensure!(joins == count as u64, "{} has {joins}", node.name());
            }
            Ok(())
        })
    }

    pub(crate) fn wait_for_uplink(&self) -> Result<()> {
        eventually("the uplink", TIMEOUT, || {
            ensure!(self.host.connections(ROOMS) == 1);
            Ok(())
        })
    }

    /// Fails if a log or a file of a data directory has the password.
    pub(crate) fn ensure_no_password(&self) -> Result<()> {
        for node in self.cluster.iter() {
            ensure!(!node.log().contains(PASSWORD));
            for file in fs::read_dir(&node.config().data_dir)? {
                let path = file?.path();
                // A running node renames its temporary files.
                let bytes = fs::read(&path).unwrap_or_default();
                let is_clean =
                    !path.is_dir() && !String::from_utf8_lossy(&bytes).contains(PASSWORD);
                ensure!(is_clean, "{path:?}");
            }
        }
        Ok(())
    }
}

impl Service {
    /// Expects these lines to be its next ones, apart from questions.
    pub(crate) fn expect(&self, lines: &[&str]) -> Result<()> {
        compare(lines, || self.stanzas.recv_timeout(PATIENCE).ok())
    }
}

/// The lines that have arrived.
pub(super) fn take(lines: &Receiver<String>) -> Vec<String> {
    std::iter::from_fn(|| lines.recv_timeout(Duration::ZERO).ok()).collect()
}

/// Fails unless the time since `start` is within these milliseconds.
pub(super) fn ensure_elapsed(start: Instant, millis: Range<u128>) -> Result<()> {
    let elapsed = start.elapsed().as_millis();
    ensure!(millis.contains(&elapsed), "{elapsed} ms, not {millis:?}");
    Ok(())
}

fn compare(expected: &[&str], mut next: impl FnMut() -> Option<String>) -> Result<()> {
    let mut found = Vec::new();
    for _ in expected {
        let line = next().with_context(|| format!("only {found:?} of {expected:?}"))?;
        found.push(line);
    }
    let (mut found, mut expected) = (
        Vec::from_iter(found.iter().map(|it| &**it)),
        expected.to_vec(),
    );
    for lines in [&mut found, &mut expected] {
        lines.sort_by_key(|line| line.split(':').next().map(str::to_owned));
    }
    ensure!(found == expected, "{found:?} instead of {expected:?}");
    Ok(())
}

/// The line for a stanza that a user gets. Only the cluster's own notice makes a join *lost*.
fn describe(stanza: &Element) -> String {
    let (user, from) = (user_in(stanza, "to"), local(stanza.attribute("from")));
    let details = || stanza.children.iter().flat_map(|it| &it.children);
    let has = |code| details().any(|it| it.attribute("code") == code);
    match (
        &*stanza.name,
        stanza.attribute("type"),
        stanza.stanza_error(),
    ) {
        (name, _, Some((condition, _))) => format!("{user}: {name} fails with {condition}"),
        ("presence", "", _) => format!("{user}: is {from}"),
        ("presence", _, _) if has("110") && has("333") => format!("{user}: has lost {from}"),
        ("presence", _, _) => format!("{user}: has left {from}"),
        _ => format!("{user}: gets {stanza}"),
    }
}
