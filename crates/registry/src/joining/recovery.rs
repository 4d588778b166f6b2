//! Starts a new cluster from one node after the permanent loss of the majority, and stops the
//! remaining nodes of the old cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{BoxFuture, join_all, try_join_all};
use futures::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use crate::cluster::{Core, HelloResult};
use crate::config::Config;
use crate::dialer::PeerAddress;
use crate::pb::peer as pb;
use crate::pb::peer::membership_client::MembershipClient;
use crate::raft::RaftMember;
use crate::raft::disk::{OpenError, RecoveryDir};
use crate::raft::wire::Channels;
use crate::{ClusterId, NodeId};

/// A prepared recovery, which makes one node the first of a new cluster. The data directory is
/// locked, and nothing has changed yet.
#[derive(Debug)]
pub struct Recovery {
    config: Config,
    survivor: RecoveryDir,
    /// The response of each other member, by name.
    responses: BTreeMap<String, HelloResult>,
}

/// Why a recovery is impossible or unsafe.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The data directory is locked.
    #[error("{0} is running (its data directory is in use): stop it first")]
    Running(String),
    /// The data directory cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The node has never been a member.
    #[error(
        "{0} holds no cluster data: recover a node that was a member and still has its data_dir"
    )]
    NoData(PathBuf),
    /// The node was removed from its cluster.
    #[error("{0} was removed from its cluster: recover a node that is a member")]
    Removed(String),
    /// A majority of the voters is reachable.
    #[error(
        "the majority is not lost: with {0} enough voters are up; start this node again, and see \"switchyard cluster status\""
    )]
    HasMajority(String),
    /// A member's address accepts connections, but the TLS handshake fails.
    #[error(
        "{0} may not be lost: it is running, but the TLS handshake fails ({1}); fix TLS or stop that node"
    )]
    NoTls(String, String),
    /// No name server says whether a member's host name has an address.
    #[error("{0} may not be lost: {1}; fix DNS, or add that name to /etc/hosts")]
    NoDns(String, String),
    /// Another node has already been recovered.
    #[error("{}", superseded_by(.0))]
    Superseded(String),
}

/// Maximum wait for another member's response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a node without a quorum checks whether its cluster was replaced.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

impl Recovery {
    /// Reads the data directory of a stopped node, and probes the other members.
    ///
    /// # Errors
    ///
    /// If the node is running or is not a member, or its cluster needs no recovery.
    pub async fn prepare(config: Config) -> Result<Self, RecoveryError> {
        let survivor = match RecoveryDir::open(&config.data_dir, &config.cluster, &config.node) {
            Err(OpenError::Locked(_)) => return Err(RecoveryError::Running(config.node)),
            opened => opened?.ok_or_else(|| RecoveryError::NoData(config.data_dir.clone()))?,
        };
        if survivor.state.table.is_removed(survivor.id()) {
            return Err(RecoveryError::Removed(config.node));
        }
        let mut recovery = Self {
            config,
            survivor,
            responses: BTreeMap::new(),
        };
        recovery.check_others().await?;
        Ok(recovery)
    }

    /// The name and the state of each other member. The new cluster will not include them.
    pub fn left_behind(&self) -> impl Iterator<Item = (&str, &str)> {
        self.responses.iter().map(|(name, response)| {
            let state = match response {
                Ok(response) if response.cluster_id == self.survivor.cluster => "running",
                Ok(_) => "running without this cluster's data",
                Err(reason) => reason,
            };
            (&**name, state)
        })
    }

    /// Where the backup of the data directory's files will be kept.
    #[must_use]
    pub fn backup_path(&self) -> PathBuf {
        self.survivor.backup_dir()
    }

    /// Makes the node the only member of a new cluster.
    ///
    /// # Errors
    ///
    /// If the disk fails, or the other members have returned. The recovery can be retried.
    pub async fn execute(mut self) -> Result<ClusterId, RecoveryError> {
        // Check again: the operator may have taken long to confirm.
        self.check_others().await?;
        let member = RaftMember {
            name: self.config.node,
            address: self.config.advertise,
        };
        Ok(ClusterId(self.survivor.begin_cluster(member)?))
    }

    /// The stored address of each other member, and its configured one, to which it may have moved.
    fn addresses_of_others(&self) -> Vec<PeerAddress> {
        let members = self.survivor.state.membership.nodes();
        let mut peers = Vec::new();
        for (id, member) in members.filter(|(id, _)| **id != self.survivor.id().0) {
            let row = self.survivor.state.table.node(NodeId(*id));
            let stored = row.map_or(&*member.address, |row| &*row.address);
            let configured = self.config.members.iter();
            let moved = configured.filter(|it| it.name == member.name && it.address != stored);
            let addresses = moved.map(|it| &*it.address).chain([stored]);
            peers.extend(addresses.map(|address| PeerAddress {
                address: address.to_owned(),
                name: Some(member.name.clone()),
            }));
        }
        peers
    }

    fn check_others(&mut self) -> BoxFuture<'_, Result<(), RecoveryError>> {
        Box::pin(async move {
            let peers = self.addresses_of_others();
            try_join_all(peers.iter().map(|peer| self.check_path(peer))).await?;
            let responses = join_all(peers.iter().map(|peer| self.send_hello(peer.clone()))).await;
            let names = peers.into_iter().filter_map(|peer| peer.name);
            let mut responses: Vec<_> = names.zip(responses).collect();
            // A member's last response counts.
            responses.sort_by_key(|(_, response)| {
                response
                    .as_ref()
                    .ok()
                    .map(|it| it.cluster_id == self.survivor.cluster)
            });
            self.responses = responses.into_iter().collect();
            let mut responses: Vec<_> = self.responses.values().flatten().collect();
            if let Some(first) = responses.iter().find(|response| response.supersedes) {
                return Err(RecoveryError::Superseded(first.name.clone()));
            }
            responses.retain(|response| response.cluster_id == self.survivor.cluster);
            let up = responses.iter().map(|response| response.id);
            let up: BTreeSet<u64> = up.chain([self.survivor.id().0]).collect();
            let membership = self.survivor.state.membership.membership();
            let mut sets = membership.get_joint_config().iter();
            let has_majority =
                sets.all(|voters| voters.intersection(&up).count() * 2 > voters.len());
            if responses.is_empty() || !has_majority {
                return Ok(());
            }
            let names: Vec<&str> = responses.iter().map(|response| &*response.name).collect();
            Err(RecoveryError::HasMajority(names.join(", ")))
        })
    }

    /// A dead name server looks like a lost majority, and so do certificates that expire together.
    async fn check_path(&self, peer: &PeerAddress) -> Result<(), RecoveryError> {
        let (dialer, name) = (&self.config.dialer, peer.name.clone().unwrap_or_default());
        if let Err(error) = dialer.resolve(&peer.address).await
            && error.kind() != ErrorKind::NotFound
        {
            return Err(RecoveryError::NoDns(name, error.to_string()));
        }
        match timeout(REQUEST_TIMEOUT, dialer.dial(peer)).await {
            Ok(Err(error)) if error.kind() == ErrorKind::InvalidData => {
                Err(RecoveryError::NoTls(name, error.to_string()))
            }
            _ => Ok(()),
        }
    }

    async fn send_hello(&self, peer: PeerAddress) -> HelloResult {
        let channels = Channels::new(Arc::clone(&self.config.dialer));
        let mut client =
            MembershipClient::new(channels.unpooled(peer).map_err(|error| error.to_string())?);
        let hello = client.hello(pb::HelloRequest {
            cluster: self.config.cluster.clone(),
            id: self.survivor.id().0,
            name: self.config.node.clone(),
            founders: Vec::new(),
            cluster_id: self.survivor.cluster,
            ..pb::HelloRequest::default()
        });
        let response = timeout(REQUEST_TIMEOUT, hello)
            .await
            .map_err(|_| "request timed out")?;
        Ok(response
            .map_err(|status| status.message().to_owned())?
            .into_inner())
    }
}

/// Stops this node if another member was recovered into a new cluster, because nodes that were
/// presumed lost would otherwise form a second one.
///
/// Checks at startup and while there is no quorum. After a mistaken recovery, a working cluster
/// therefore continues until its nodes restart.
pub(crate) async fn fail_if_superseded(core: Core) {
    loop {
        let members = core.membership();
        let others = members.nodes().map(|(id, _)| NodeId(*id));
        let others = others.filter(|id| *id != core.id() && !core.is_removed(*id));
        let mut responses: FuturesUnordered<_> = others.map(|id| core.probe_member(id.0)).collect();
        while let Some(response) = responses.next().await {
            if let Some(first) = response.ok().filter(|response| response.supersedes) {
                core.was_removed.store(true, Ordering::Relaxed);
                return core.fail(superseded_by(&first.name));
            }
        }
        sleep(POLL_INTERVAL).await;
        core.quorum.until_lost().await;
    }
}

fn superseded_by(first: &str) -> String {
    format!(
        "this node's cluster was replaced by a new one on {first} (cluster recover): to join it, move this \
         node's data_dir aside and restart the node"
    )
}
