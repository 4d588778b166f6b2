use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

use super::join_error::JoinError;
use crate::ClusterId;
use crate::cluster::{Core, Leader};
use crate::pb::peer as pb;
use crate::raft::{Member, Membership, StoredMembership};

const JOIN_TIMEOUT: Duration = Duration::from_secs(15);

/// Asks to be taken in, and tells a refusal that may pass from one that stays.
#[derive(Debug)]
pub(crate) struct Asking {
    /// Longer than a former identity of this node may keep its name.
    patience: Duration,
    name_in_use_since: Option<Instant>,
}

impl Asking {
    pub(crate) fn new(lease: Duration) -> Self {
        Self {
            patience: lease * 3,
            name_in_use_since: None,
        }
    }

    /// Asks whoever leads as far as this node knows. Ok: taken in, or why not yet.
    pub(crate) async fn ask(&mut self, core: &Core) -> Result<Option<String>, JoinError> {
        let Some(Leader::Other { id, address }) = core.leader() else {
            return Ok(Some("no other leader is known".to_owned()));
        };
        let leader = pb::Member {
            id,
            name: core.name_of(id).unwrap_or_default(),
            address: address.to_string(),
        };
        self.judge(ask_leader(core, leader).await)
    }

    /// Ok: taken in, or why not yet.
    pub(super) fn judge(
        &mut self,
        answer: Result<(), Status>,
    ) -> Result<Option<String>, JoinError> {
        let Err(status) = answer else {
            return Ok(None);
        };
        let reason = status.message().to_owned();
        match status.code() {
            Code::PermissionDenied => return Err(JoinError::Refused(reason)),
            // By this node's former identity, until its lease runs out; or by another node.
            Code::AlreadyExists => {
                let since = *self.name_in_use_since.get_or_insert_with(Instant::now);
                if since.elapsed() > self.patience {
                    return Err(JoinError::Refused(reason));
                }
            }
            _ => self.name_in_use_since = None,
        }
        Ok(Some(reason))
    }
}

pub(super) async fn ask_leader(core: &Core, leader: pb::Member) -> Result<(), Status> {
    core.hear(led_by(&leader));
    let request = pb::JoinRequest {
        cluster: core.config.cluster.clone(),
        node: Some(pb::Member {
            id: core.id().0,
            name: core.config.node.clone(),
            address: core.config.advertise.clone(),
        }),
        to: leader.id,
    };
    let name = Some(leader.name).filter(|name| !name.is_empty());
    let mut client = core.client_named(leader.id, name, &leader.address)?;
    let answer = timeout(JOIN_TIMEOUT, client.join(request)).await;
    let answer = answer.map_err(|_| Status::deadline_exceeded("request timed out"))??;
    core.identity
        .adopt(ClusterId(answer.into_inner().cluster_id))
        .await
}

/// A membership of which nothing is known but who leads: it is heard when it takes this node in.
fn led_by(leader: &pb::Member) -> StoredMembership {
    let member = Member {
        name: leader.name.clone(),
        address: leader.address.clone(),
    };
    let voters = vec![BTreeSet::from([leader.id])];
    StoredMembership::new(
        None,
        Membership::new(voters, BTreeMap::from([(leader.id, member)])),
    )
}
