//! The users whom a gateway has yet to log in, and whose private messages wait (contract J2).
//!
//! A replayed join makes biboumi connect to IRC. From then on it takes private messages, and loses
//! them until the IRC server has admitted the user. Only an accepted join shows that it has.

use std::collections::BTreeSet;

use switchyard_listener::internal::system::HashMap;

use crate::instances::InstanceStreamId;
use crate::rooms::join::{Join, JoinId};
use crate::rooms::presence::Occupant;

/// A user's further networks share the last login.
const MAX_NETWORKS: usize = 64;

/// By stream and bare JID.
#[derive(Default)]
pub(crate) struct Logins(HashMap<(InstanceStreamId, Box<str>), Vec<NetworkLogin>>);

struct NetworkLogin {
    /// See [`Occupant::network`].
    network: Box<str>,
    replays: BTreeSet<JoinId>,
    /// The replay at whose gate the messages wait, until one is accepted.
    gate: Option<JoinId>,
}

impl Logins {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// `join` is being replayed.
    pub(crate) fn start(&mut self, join: &Join) {
        let (logins, network) = (
            self.0.entry(join.stream_and_user()).or_default(),
            join.occupant.network(),
        );
        let known = logins.iter().position(|login| *login.network == *network);
        if known.is_none() && logins.len() < MAX_NETWORKS {
            logins.reserve_exact(1);
            logins.push(NetworkLogin {
                network: network.into(),
                replays: BTreeSet::new(),
                gate: Some(join.id),
            });
        }
        let index = known.unwrap_or(logins.len() - 1);
        logins[index].replays.insert(join.id);
    }

    /// A room has accepted `join`. Returns the gate whose private messages may now pass.
    pub(crate) fn accept(&mut self, join: &Join) -> Option<JoinId> {
        let mut logins = self.0.get_mut(&join.stream_and_user())?.iter_mut();
        logins
            .find(|login| *login.network == *join.occupant.network())?
            .gate
            .take()
    }

    /// The replay of `join` is over.
    pub(super) fn end(&mut self, join: &Join) {
        if self.is_empty() {
            return;
        }
        let key = join.stream_and_user();
        let Some(logins) = self.0.get_mut(&key) else {
            return;
        };
        for login in logins.iter_mut() {
            if login.replays.remove(&join.id) && login.gate == Some(join.id) {
                login.gate = login.replays.first().copied();
            }
        }
        if logins.iter().all(|login| login.replays.is_empty()) {
            self.0.remove(&key);
        }
        if self.is_empty() {
            self.0.shrink_to_fit();
        }
    }

    /// The gate for a private message to `stream`. Its recipient is the room of `addresses`.
    pub(crate) fn gate_for(
        &self,
        addresses: &Occupant,
        stream: InstanceStreamId,
    ) -> Option<JoinId> {
        let logins = self.0.get(&(stream, addresses.bare_user().into()))?;
        let find = |network: &str| logins.iter().find(|login| *login.network == *network);
        let (network, gateway) = (addresses.network(), addresses.domain.as_str());
        let login = [network, &addresses.room, gateway]
            .into_iter()
            .find_map(find);
        login
            .or_else(|| logins.first().filter(|_| network == gateway))?
            .gate
    }
}
