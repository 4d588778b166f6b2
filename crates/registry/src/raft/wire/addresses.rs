//! Where each member is dialled.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::NodeId;
use crate::raft::replica::Replica;

/// The stored addresses of the members, and those at which members were found instead. Storing an
/// address needs a quorum, which a majority that has moved can only form at the found ones.
#[derive(Debug)]
pub(crate) struct Addresses {
    replica: Arc<Replica>,
    found: Mutex<BTreeMap<u64, Found>>,
    /// What each member advertised in its last `Hello`. Not verified.
    claimed: Mutex<BTreeMap<u64, String>>,
}

#[derive(Debug)]
struct Found {
    address: Arc<str>,
    /// A record with a higher `boot` is from the process that was found, or from a later one.
    last_boot: u64,
}

impl Addresses {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        Self {
            replica,
            found: Mutex::default(),
            claimed: Mutex::default(),
        }
    }

    /// Where the node was found, or else the address that it last announced. `None` for a member
    /// that has never joined.
    pub(crate) fn get(&self, id: u64) -> Option<Arc<str>> {
        let stored = || {
            self.replica
                .read(|state| Some(Arc::clone(&state.table.node(NodeId(id))?.address)))
        };
        self.found(id).or_else(stored)
    }

    /// Where the node was found, until it has announced its address.
    pub(crate) fn found(&self, id: u64) -> Option<Arc<str>> {
        let (address, last_boot) = {
            let found = self.found.lock();
            let found = found.get(&id)?;
            (Arc::clone(&found.address), found.last_boot)
        };
        let boot = self
            .replica
            .read(|state| Some(state.table.node(NodeId(id))?.boot));
        (boot <= Some(last_boot)).then_some(address)
    }

    pub(crate) fn note_found(&self, id: u64, address: &str, last_boot: u64) {
        let address = address.into();
        self.found.lock().insert(id, Found { address, last_boot });
    }

    /// Returns to the stored address.
    pub(crate) fn forget_found(&self, id: u64) {
        self.found.lock().remove(&id);
    }

    pub(crate) fn claimed(&self, id: u64) -> Option<String> {
        self.claimed.lock().get(&id).cloned()
    }

    pub(crate) fn note_claimed(&self, id: u64, address: &str) {
        if !address.is_empty() {
            self.claimed.lock().insert(id, address.to_owned());
        }
    }
}
