//! Who is in a room according to each copy of the room service, and according to each user's client. No I/O.
//!
//! The two must agree (contract J1 to J3). A failing node can lose a change (J1, C6), so a user whose
//! change meets a node's fault or bounces is not checked. Every join has a new user.

use std::collections::BTreeSet;
use std::mem;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use switchyard_tests::Element;
use switchyard_tests::client::response;

use super::accounts::{Moment, RECOVERY, REPORT_DELAY};
use super::bounces::Class;

pub(crate) const SERVICE: &str = "rooms.example";
pub(crate) const USERS: &str = "users.example";
const MUC: &str = "http://jabber.org/protocol/muc";
/// This many of the oldest occupants never leave, which would hide that a room has lost them.
const RESIDENTS: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Rooms {
    users: Vec<User>,
    /// The oldest occupants at the start of the round, whose joins meet all its faults.
    residents: Vec<usize>,
    streams: Vec<Stream>,
    /// How many probes the users have sent to the service.
    pub(crate) probes: usize,
    /// The newest probe that has returned, and the stream that returned it.
    pub(crate) echo: Option<(usize, usize)>,
    /// Until then, a change can be lost.
    disturbed_until: Moment,
    /// How often the cluster has told a user that a join is lost (J3).
    lost: usize,
}

#[derive(Debug)]
struct User {
    state: State,
    changed: Moment,
    is_excused: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Joining,
    In,
    Leaving,
    /// The cluster has the ban once this stream returns this probe, even if the user never gets it (C6).
    Banning {
        stream: usize,
        probe: usize,
    },
    Out,
}

/// One stream of a copy. Each starts with empty rooms.
#[derive(Debug, Default)]
pub(crate) struct Stream {
    pub(crate) copy: usize,
    pub(crate) must_crash: bool,
    occupants: BTreeSet<usize>,
    /// Occupants that it removed silently after a bounce. The next stream is checked for them again.
    dropped: BTreeSet<usize>,
    output: String,
}

impl Rooms {
    /// Returns the number of the copy's new stream.
    pub(crate) fn open(&mut self, copy: usize) -> usize {
        self.streams.push(Stream {
            copy,
            ..Stream::default()
        });
        self.streams.len() - 1
    }

    pub(crate) fn stream(&mut self, stream: usize) -> &mut Stream {
        &mut self.streams[stream]
    }

    pub(crate) fn take_output(&mut self, stream: usize) -> String {
        mem::take(&mut self.streams[stream].output)
    }

    /// Chooses the residents of a round. Fails until enough users have joined.
    pub(crate) fn begin_round(&mut self) -> Result<()> {
        let present = self.present(false);
        self.residents = present
            .get(..RESIDENTS)
            .context("too few have joined")?
            .to_vec();
        Ok(())
    }

    /// A node or the users' server begins to fail.
    pub(crate) fn disturb(&mut self, now: Moment) {
        self.disturbed_until = Moment::MAX;
        self.excuse_changes(now);
    }

    /// Excuses the users whose last change may not have reached every node.
    pub(crate) fn excuse_changes(&mut self, now: Moment) {
        for user in &mut self.users {
            let is_settled = matches!(user.state, State::In | State::Out);
            user.is_excused |= !is_settled || now < user.changed + REPORT_DELAY;
        }
    }

    pub(crate) fn heal(&mut self, now: Moment) {
        self.disturbed_until = now + RECOVERY;
    }

    pub(crate) fn is_disturbed(&self, now: Moment) -> bool {
        now < self.disturbed_until
    }

    /// The users who believe that they are in a room, oldest first.
    pub(crate) fn present(&self, is_excused: bool) -> Vec<usize> {
        let users = self.users.iter().enumerate();
        let users = users.filter(|(_, it)| (it.state, it.is_excused) == (State::In, is_excused));
        users.map(|(user, _)| user).collect()
    }

    /// The next probe, which the active copy returns.
    pub(crate) fn probe(&mut self) -> String {
        self.probes += 1;
        let id = self.probes;
        format!("<message from='{USERS}' to='{SERVICE}' id='0.0.{id}'><body/></message>")
    }

    /// Lets a user join, leave or be banned. Returns what the user sends.
    pub(crate) fn act(&mut self, rng: &mut Rng, now: Moment) -> String {
        // A disturbance must not use up the users that can be checked.
        let is_excused = self.is_disturbed(now);
        let present = self.present(is_excused);
        if present.len() <= RESIDENTS + rng.usize(..2 * RESIDENTS) {
            let user = self.users.len();
            self.users.push(User {
                state: State::Joining,
                changed: now,
                is_excused,
            });
            return request(user, &format!("><x xmlns='{MUC}'/></presence>"));
        }
        let user = present[rng.usize(RESIDENTS..present.len())];
        if rng.u8(..4) == 0 {
            self.ban(user, now);
            return String::new();
        }
        self.set(user, State::Leaving, now);
        request(user, " type='unavailable'/>")
    }

    /// Lets the copy that was last active ban `user`.
    pub(crate) fn ban(&mut self, user: usize, now: Moment) {
        if let Some((_, stream)) = self.echo
            && self.streams[stream].occupants.remove(&user)
        {
            self.streams[stream].output += &notice(user, Some("<status code='301'/>"));
            let probe = self.probes + 1;
            self.set(user, State::Banning { stream, probe }, now);
        }
    }

    pub(crate) fn copy_gets_probe(&mut self, stream: usize, probe: usize) {
        self.streams[stream].output += &format!(
            "<message from='{SERVICE}' to='{USERS}' id='0.{stream}.{probe}'><body/></message>"
        );
    }

    pub(crate) fn users_get_echo(&mut self, stream: usize, probe: usize, now: Moment) {
        self.echo = self.echo.max(Some((probe, stream)));
        for user in &mut self.users {
            if matches!(user.state, State::Banning { stream: own, probe: first } if own == stream && first <= probe)
            {
                (user.state, user.changed) = (State::Out, now);
            }
        }
    }

    /// Every room exists. [`super::wire`] returns a result for every ping, which proves nothing (J2).
    pub(crate) fn copy_gets_iq(&mut self, stream: usize, iq: &Element) {
        if iq.attribute("type") == "get" {
            self.streams[stream].output += &response(iq, "result", "");
        }
    }

    pub(crate) fn copy_gets_presence(&mut self, stream: usize, presence: &Element) -> Result<()> {
        let (user, kind) = self.read(presence, "from")?;
        let Stream {
            occupants,
            dropped,
            output,
            ..
        } = &mut self.streams[stream];
        match kind {
            None => {
                occupants.insert(user);
                *output += &notice(user, None);
            }
            Some("unavailable") => {
                occupants.remove(&user);
                *output += &notice(user, Some(""));
            }
            // The connector bounces for itself only as it ends the stream, which ends no join.
            Some(_) if Class::of(&presence.to_string()) == Class::Other => {}
            // A room removes an occupant who bounces its presence, and may be unable to say so.
            Some(_) => dropped.extend(occupants.take(&user)),
        }
        Ok(())
    }

    pub(crate) fn user_gets_presence(&mut self, presence: &Element, now: Moment) -> Result<()> {
        let (user, kind) = self.read(presence, "to")?;
        self.lost += usize::from(has_status(presence, "333"));
        match (kind, self.users[user].state) {
            (None, State::Joining) => self.set(user, State::In, now),
            (None, _) | (Some("unavailable"), State::Out) => {}
            (Some("unavailable"), _) => self.set(user, State::Out, now),
            (Some(_), _) => self.users[user].is_excused = true,
        }
        Ok(())
    }

    /// Compares the clients with the copy that was last active. Returns a summary.
    pub(crate) fn check(&self) -> Result<String> {
        let (_, stream) = self.echo.context("no copy is active")?;
        let Stream {
            copy,
            occupants,
            dropped,
            ..
        } = &self.streams[stream];
        let (mut inside, mut outside) = (0, 0);
        for (user, it) in self
            .users
            .iter()
            .enumerate()
            .filter(|(user, record)| !record.is_excused && !dropped.contains(user))
        {
            match it.state {
                State::In => inside += 1,
                State::Leaving | State::Out => outside += 1,
                State::Joining | State::Banning { .. } => continue,
            }
            let is_occupant = occupants.contains(&user);
            let verb = if is_occupant { "has" } else { "lacks" };
            ensure!(
                is_occupant == (it.state == State::In),
                "copy {copy} {verb} u{user}: {it:?}"
            );
        }
        let excused = self
            .residents
            .iter()
            .filter(|user| self.users[**user].is_excused)
            .count();
        ensure!(
            excused <= RESIDENTS / 2,
            "too few users are checked: {excused} of {RESIDENTS} residents are excused"
        );
        let (all, lost) = (self.users.len(), self.lost);
        Ok(format!(
            "of {all} users, {inside} checked in a room and {outside} outside; {excused} residents excused; {lost} lost joins"
        ))
    }

    fn set(&mut self, user: usize, state: State, now: Moment) {
        (self.users[user].state, self.users[user].changed) = (state, now);
    }

    /// The user in the attribute `address`, and the type.
    fn read<'a>(&self, presence: &'a Element, address: &str) -> Result<(usize, Option<&'a str>)> {
        let name = presence
            .attribute(address)
            .strip_prefix('u')
            .and_then(|rest| rest.split_once('@'));
        let user = name
            .and_then(|it| it.0.parse().ok())
            .filter(|it| *it < self.users.len());
        Ok((
            user.with_context(|| format!("what is {presence}"))?,
            presence.attributes.get("type").map(String::as_str),
        ))
    }
}

fn has_status(presence: &Element, code: &str) -> bool {
    let mut details = presence.children.iter().flat_map(|child| &child.children);
    details.any(|detail| detail.attribute("code") == code)
}

/// The user's own address, and that in the room.
fn addresses(user: usize) -> [String; 2] {
    [
        format!("u{user}@{USERS}/r"),
        format!("room{}@{SERVICE}/u{user}", user % 3),
    ]
}

fn request(user: usize, rest: &str) -> String {
    let [from, to] = addresses(user);
    format!("<presence from='{from}' to='{to}'{rest}")
}

/// A room's presence for the occupant itself. `removal` has the reason, if it is unavailable.
fn notice(user: usize, removal: Option<&str>) -> String {
    let [to, from] = addresses(user);
    let kind = removal.map_or("", |_| " type='unavailable'");
    format!(
        "<presence from='{from}' to='{to}'{kind}><x xmlns='{MUC}#user'>{}<status code='110'/></x></presence>",
        removal.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One user in a room of stream 0, and that user's join.
    fn joined() -> (Rooms, Element) {
        let mut rooms = Rooms::default();
        let (stream, join) = (
            rooms.open(0),
            rooms.act(&mut Rng::with_seed(1), 0).parse().unwrap(),
        );
        rooms.copy_gets_presence(stream, &join).unwrap();
        let confirmation = rooms.take_output(stream).parse().unwrap();
        rooms.user_gets_presence(&confirmation, 0).unwrap();
        rooms.users_get_echo(stream, 0, 0);
        rooms.check().unwrap();
        (rooms, join)
    }

    fn take_over(rooms: &mut Rooms, replay: Option<&Element>) -> Result<String> {
        let stream = rooms.open(1);
        replay
            .into_iter()
            .try_for_each(|it| rooms.copy_gets_presence(stream, it))?;
        rooms.users_get_echo(stream, stream + 1, 0);
        rooms.check()
    }

    #[test]
    fn only_a_fault_during_the_join_excuses_a_missing_replay() {
        let (mut rooms, join) = joined();
        take_over(&mut rooms, Some(&join)).unwrap();
        rooms.disturb(REPORT_DELAY);
        take_over(&mut rooms, None).unwrap_err();
        rooms.disturb(REPORT_DELAY - 1);
        take_over(&mut rooms, None).unwrap();
    }

    #[test]
    fn a_round_that_excuses_its_residents_fails() {
        let (mut rooms, _) = joined();
        while rooms.begin_round().is_err() {
            let join = rooms.act(&mut Rng::with_seed(1), 0).parse().unwrap();
            rooms.copy_gets_presence(0, &join).unwrap();
            let confirmation = rooms.take_output(0).parse().unwrap();
            rooms.user_gets_presence(&confirmation, 0).unwrap();
        }
        rooms.check().unwrap();
        rooms.disturb(0);
        rooms.check().unwrap_err();
    }

    #[test]
    fn a_ban_counts_once_the_cluster_has_read_it() {
        let (mut rooms, join) = joined();
        rooms.ban(0, 0);
        take_over(&mut rooms, Some(&join)).unwrap();
        rooms.users_get_echo(0, 1, 0);
        take_over(&mut rooms, Some(&join)).unwrap_err();
        take_over(&mut rooms, None).unwrap();
    }
}
