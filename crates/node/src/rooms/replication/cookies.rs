//! Lets a resumable client take the changes of its joins to its next node, if no peer has
//! acknowledged them (contract J4). That node merges them like any others.

use std::convert::Infallible;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use prost::Message;
use ring::hmac;
use subtle::ConstantTimeEq;
use switchyard_listener::ConnectionId;
use switchyard_listener::internal::CookieSender;
use switchyard_listener::internal::system::HashMap;
use switchyard_registry::{NodeId, NodeSecret};
use tokio::time::{sleep, timeout};

use super::Replication;
use crate::instances::InstanceStreamId;
use crate::rooms::proto::{Change, Cookie, MergeRequest};
use crate::rooms::rejoin::{Rejoin, RoomRouter};
use crate::rooms::watch::PresenceSource;

/// A healthy cluster copies a change within this time, and so sends no cookies.
const COPY_TIME: Duration = Duration::from_millis(250);
/// The shortest time between two cookies.
const UPDATE_INTERVAL: Duration = Duration::from_millis(50);
/// With Base64, a cookie stays below 64 KiB.
const MAX_CHANGE_BYTES: usize = 40 * 1024;
/// Dialback uses the same secrets.
const LABEL: &[u8] = b"switchyard-cookie\0";

impl Replication {
    pub(super) async fn run_cookies(&self) -> Infallible {
        let (mut head, mut sent) = (0, HashMap::default());
        loop {
            self.changed(head).await;
            head = self.head();
            let mut is_late = timeout(COPY_TIME, self.until_copied(head)).await.is_err();
            while is_late {
                let copied = furthest(&self.copied.borrow());
                head = self.head();
                is_late = copied < head;
                sent = self.send_cookies(copied.min(head), &sent);
                sleep(UPDATE_INTERVAL).await;
                tokio::select! {
                    biased;
                    () = self.until_copied(head) => {}
                    () = self.changed(head) => {}
                }
            }
        }
    }

    async fn until_copied(&self, position: u64) {
        let mut copied = self.copied.subscribe();
        let _ = copied.wait_for(|all| furthest(all) >= position).await;
    }

    /// Gives each client its changes after `copied`, unless they were `sent` already. Returns what the
    /// clients have now.
    fn send_cookies(
        &self,
        copied: u64,
        sent: &HashMap<ConnectionId, Vec<Change>>,
    ) -> HashMap<ConnectionId, Vec<Change>> {
        let mut by_stream = HashMap::<_, Vec<_>>::default();
        for change in self.changes_since(copied, true).1 {
            let stream = InstanceStreamId(change.stream_high, change.stream_low);
            by_stream.entry(stream).or_default().push(change);
        }
        let (secrets, mut current) = (self.registry.secrets(), HashMap::default());
        for instance in self.rejoin.cluster.locals.all() {
            let Some(client) = instance.cookies.get() else {
                continue;
            };
            let stream = instance.stream().id(self.registry.node_id());
            let changes = by_stream.get(&stream);
            if changes != sent.get(&instance.connection) {
                client.send(
                    &changes.map_or_else(String::new, |changes| sign(changes, stream, &secrets)),
                );
            }
            current.extend(changes.map(|changes| (instance.connection, changes.clone())));
        }
        current
    }
}

impl Rejoin {
    /// Merges the `last` cookie of `source`, if a node has made it for that stream.
    pub(crate) fn exchange_cookies(
        &self,
        router: &dyn RoomRouter,
        source: &PresenceSource,
        last: &str,
        sender: CookieSender,
    ) {
        let topology = &self.cluster.topology;
        if let Some(instance) = &source.instance
            && instance.cookies.set(sender).is_ok()
            && let stream = instance.stream().id(topology.own_node())
            && let Some(changes) = verify(last, stream, &topology.secrets())
        {
            self.merge_changes(router, changes);
        }
    }
}

/// One peer is enough, because it passes changes on. A single node has nothing to copy.
fn furthest(copied: &HashMap<NodeId, u64>) -> u64 {
    copied.values().copied().max().unwrap_or(u64::MAX)
}

/// Signs with every secret, because the table forgets that of a node that it declares dead.
fn sign(changes: &[Change], stream: InstanceStreamId, secrets: &[NodeSecret]) -> String {
    let mut bytes = 0;
    let oldest = changes.iter().take_while(|change| {
        bytes += change.encoded_len();
        bytes <= MAX_CHANGE_BYTES
    });
    let request = MergeRequest {
        changes: oldest.cloned().collect(),
        ..MergeRequest::default()
    };
    let body = request.encode_to_vec();
    let signed = signed_bytes(stream, &body);
    let tags = keys(secrets)
        .map(|key| hmac::sign(&key, &signed).as_ref().to_vec())
        .collect();
    BASE64.encode(Cookie { body, tags }.encode_to_vec())
}

/// A forged join would reach the next instance in the name of any user (contract X4).
fn verify(text: &str, stream: InstanceStreamId, secrets: &[NodeSecret]) -> Option<Vec<Change>> {
    if text.len() > 2 * MAX_CHANGE_BYTES {
        return None;
    }
    let Cookie { body, tags } = Cookie::decode(&*BASE64.decode(text).ok()?).ok()?;
    let signed = signed_bytes(stream, &body);
    let is_genuine = keys(secrets).any(|key| {
        let expected = hmac::sign(&key, &signed);
        tags.iter().any(|tag| tag.ct_eq(expected.as_ref()).into())
    });
    Some(
        is_genuine
            .then(|| MergeRequest::decode(&*body))?
            .ok()?
            .changes,
    )
}

fn signed_bytes(InstanceStreamId(high, low): InstanceStreamId, body: &[u8]) -> Vec<u8> {
    [LABEL, &high.to_be_bytes(), &low.to_be_bytes(), body].concat()
}

/// An older node can have an empty secret.
fn keys(secrets: &[NodeSecret]) -> impl Iterator<Item = hmac::Key> {
    let known = secrets.iter().filter(|secret| !secret.as_ref().is_empty());
    known.map(|secret| hmac::Key::new(hmac::HMAC_SHA256, secret.as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: InstanceStreamId = InstanceStreamId(1, 2);

    fn changes(count: u64) -> Vec<Change> {
        let change = |time| Change {
            time,
            stream_high: 1,
            stream_low: 2,
            ..Change::default()
        };
        (1..=count).map(change).collect()
    }

    #[test]
    fn contract_x4_a_cookie_counts_only_unchanged_for_its_stream_and_its_cluster() {
        let secrets = ["dead", "live", "", "other"].map(|text| NodeSecret::new(text.as_bytes()));
        let text = sign(&changes(2), STREAM, &secrets[..3]);
        assert_eq!(verify(&text, STREAM, &secrets[1..]), Some(changes(2)));
        assert_eq!(verify(&text, STREAM, &secrets[2..]), None);
        assert_eq!(verify(&text, InstanceStreamId(1, 3), &secrets), None);
        let mut forged = Cookie::decode(&*BASE64.decode(text).unwrap()).unwrap();
        forged.body.extend_from_within(..);
        for text in [&BASE64.encode(forged.encode_to_vec()), "", "?"] {
            assert_eq!(verify(text, STREAM, &secrets), None);
        }
    }

    #[test]
    fn contract_g3_a_full_cookie_has_the_oldest_changes() {
        let (secrets, all) = ([NodeSecret::new(b"key")], changes(10_000));
        let text = sign(&all, STREAM, &secrets);
        let kept = verify(&text, STREAM, &secrets).unwrap();
        assert!(text.len() < 64 * 1024 && kept.len() > 1000 && all.starts_with(&kept));
    }
}
