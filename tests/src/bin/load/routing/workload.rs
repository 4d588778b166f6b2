//! The stanzas of a run. They are generated in advance, so sending costs only the system call.

use std::sync::Arc;

use anyhow::{Result, ensure};

use crate::args::Load;

pub(super) const ROOM_SERVICE: &str = "rooms.load.example";
const ROOM_STANZAS: usize = 32_768;
const ROOM_STANZA_BYTES: usize = 300;
const ROOMS: usize = 128;
const OCCUPANTS: usize = 4096;
const USERS: usize = 4096;
const ROOMS_PER_USER: u64 = 10;
const OCCUPANTS_PER_ROOM: u64 = 100;
const ASCII: [&str; 6] = ["Renee", "Juergen", "Natasha", "Dmitri", "Tanaka", "Minjun"];
const INTERNATIONAL: [&str; 6] = ["Renée", "Jürgen", "Наташа", "Дмитрий", "田中", "민준"];

/// Who sends what to whom.
pub(super) struct Workload {
    pub(super) name: String,
    pub(super) senders: Vec<Arc<Script>>,
    /// The domain of each receiving component. Receiver `i` gets its stanzas from sender `i % senders.len()`.
    pub(super) receivers: Vec<String>,
    /// Whether each destination domain has exactly one receiving connection of its own.
    pub(super) has_fixed_receivers: bool,
}

/// The stanzas that one component sends, repeated without end.
pub(super) struct Script {
    pub(super) domain: String,
    bytes: Vec<u8>,
    /// Where each stanza starts, and where the last one ends.
    offsets: Vec<usize>,
    /// The index of each stanza's destination domain.
    destinations: Vec<usize>,
}

impl Workload {
    pub(super) fn new(load: &Load) -> Result<Self> {
        ensure!(
            ![Some(load.pairs), load.nodes, load.mode.room, load.instances].contains(&Some(0))
                && ![Some(load.seconds), load.window, load.rate].contains(&Some(0)),
            "--pairs, --nodes, --room, --instances, --seconds, --window and --rate must be at least 1"
        );
        ensure!(
            load.instances.is_none() || load.mode.room == Some(1),
            "--instances needs --room 1"
        );
        Ok(match load.mode.room {
            Some(domains) => Self::room(load, domains),
            None => Self::pairs(load),
        })
    }

    fn pairs(load: &Load) -> Self {
        let script = |index| {
            let from = format!("from{index}.load.example");
            let stanza = format!(
                "<message from='alice@{from}/phone' to='bob@{}/desk' type='chat' id='0123456789'><body>{}</body></message>",
                destination(index),
                "x".repeat(load.body)
            );
            // Two windows, so that few writes are split at the end of the script.
            Script::new(
                from,
                (0..2 * load.window()).map(|_| (index, stanza.clone())),
            )
        };
        Self {
            name: format!("{} pairs, body {} B", load.pairs, load.body),
            senders: (0..load.pairs).map(script).collect(),
            receivers: (0..load.pairs).map(destination).collect(),
            has_fixed_receivers: true,
        }
    }

    fn room(load: &Load, domains: usize) -> Self {
        let (alphabet, nicknames) = if load.international {
            ("international", INTERNATIONAL)
        } else {
            ("ASCII", ASCII)
        };
        let mut random = fastrand::Rng::with_seed(1);
        let stanzas = (0..ROOM_STANZAS.max(8 * domains)).map(|id| {
            let occupant = random.usize(..OCCUPANTS);
            let user = random.usize(..USERS.next_multiple_of(domains));
            let room = format!("room{}@{ROOM_SERVICE}", occupant % ROOMS);
            let from = format!("{room}/{}{occupant}", nicknames[occupant % nicknames.len()]);
            let to = format!("user{user}@{}/phone", destination(user % domains));
            (user % domains, groupchat(&from, &to, &room, id))
        });
        Self {
            name: format!("room traffic to {domains} domain(s), {alphabet} nicknames"),
            senders: vec![Script::new(ROOM_SERVICE.to_owned(), stanzas)],
            receivers: match load.instances {
                Some(count) => vec![destination(0); count],
                None => (0..domains).map(destination).collect(),
            },
            has_fixed_receivers: load.instances.is_none() && !load.uplink,
        }
    }
}

impl Script {
    /// Messages between the occupants of `joins` joins and their rooms, in one direction.
    pub(super) fn gateway(joins: u64, is_from_room: bool) -> Arc<Self> {
        let mut random = fastrand::Rng::with_seed(1);
        let stanzas = (0..ROOM_STANZAS).map(|id| {
            let (user, room, nick) = occupant(random.u64(..joins), joins);
            match is_from_room {
                true => (0, groupchat(&format!("{room}/{nick}"), &user, &room, id)),
                false => (0, groupchat(&user, &room, &room, id)),
            }
        });
        Self::new(String::new(), stanzas)
    }

    fn new(domain: String, stanzas: impl Iterator<Item = (usize, String)>) -> Arc<Self> {
        let mut script = Self {
            domain,
            bytes: Vec::new(),
            offsets: vec![0],
            destinations: Vec::new(),
        };
        for (destination, stanza) in stanzas {
            script.bytes.extend_from_slice(stanza.as_bytes());
            script.offsets.push(script.bytes.len());
            script.destinations.push(destination);
        }
        Arc::new(script)
    }

    /// Up to `limit` stanzas that follow the first `sent`: their count and their bytes.
    pub(super) fn next(&self, sent: u64, limit: u64) -> (u64, &[u8]) {
        let len = self.destinations.len() as u64;
        let first = sent % len;
        let end = len.min(first + limit);
        let range = self.offsets[first as usize]..self.offsets[end as usize];
        (end - first, &self.bytes[range])
    }

    /// Adds the first `sent` stanzas to the counts of their destinations.
    pub(super) fn tally(&self, sent: u64, counts: &mut [u64]) {
        let len = self.destinations.len() as u64;
        for (position, destination) in (0..).zip(&self.destinations) {
            counts[*destination] += sent / len + u64::from(position < sent % len);
        }
    }
}

/// The user, room and nickname of one of `joins` joins. Each user is in ten rooms, and joins the
/// next when all users have joined one.
pub(super) fn occupant(join: u64, joins: u64) -> (String, String, String) {
    let users = joins.div_ceil(ROOMS_PER_USER);
    let (user, round) = (join % users, join / users);
    let room = (user + round) % (joins / OCCUPANTS_PER_ROOM).max(ROOMS as u64);
    (
        format!("user{user}@{}/phone", destination(0)),
        format!("room{room}@{ROOM_SERVICE}"),
        format!("{}{user}", ASCII[user as usize % ASCII.len()]),
    )
}

fn groupchat(from: &str, to: &str, room: &str, id: usize) -> String {
    let head = format!("<message from='{from}' to='{to}' type='groupchat' id='{id:x}'><body>");
    let tail = format!(
        "</body><active xmlns='http://jabber.org/protocol/chatstates'/>\
         <stanza-id xmlns='urn:xmpp:sid:0' id='{id:x}' by='{room}'/></message>"
    );
    let body = "x".repeat(ROOM_STANZA_BYTES.saturating_sub(head.len() + tail.len()));
    head + &body + &tail
}

pub(super) fn destination(index: usize) -> String {
    format!("to{index}.load.example")
}
