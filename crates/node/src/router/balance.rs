//! Which of several instances of a domain serves a conversation (contract R2).

use std::hash::Hasher;

use fnv::FnvHasher;
use switchyard_listener::{Domain, Stanza, jid};
use switchyard_registry::NodeId;

use super::route::Targets;

/// The index of the target that receives `stanza`, by rendezvous hashing of the sender's bare JID.
///
/// Every node makes the same choice. When an instance leaves, only its own conversations move.
#[inline]
pub(super) fn choose(targets: &Targets, to: &Domain, buffer: &[u8], stanza: &Stanza) -> usize {
    if targets.all.len() == 1 {
        return 0;
    }
    let from = jid::bare_prepared(stanza.sender_in(buffer)).unwrap_or_default();
    heaviest(targets.components().map(|it| it.node), &from, to)
}

fn heaviest(nodes: impl Iterator<Item = NodeId>, from: &str, to: &Domain) -> usize {
    let weights = nodes.map(|node| weight(node, from.as_bytes(), to.as_str().as_bytes()));
    weights
        .enumerate()
        .max_by_key(|(_, weight)| *weight)
        .map_or(0, |(index, _)| index)
}

fn weight(node: NodeId, from: &[u8], to: &[u8]) -> u64 {
    // Every node must compute the same weights, whatever its build: the standard library's hasher
    // promises no such thing.
    let mut hasher = FnvHasher::default();
    hasher.write(&node.0.to_be_bytes());
    hasher.write(from);
    hasher.write(&[0]);
    hasher.write(to);
    mix(hasher.finish())
}

/// Spreads the differences of an FNV hash, which gather in its low bits, over all bits
/// (the finaliser of MurmurHash3).
fn mix(mut hash: u64) -> u64 {
    hash ^= hash >> 33;
    hash = hash.wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash ^= hash >> 33;
    hash = hash.wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ (hash >> 33)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choice(nodes: &[u64], user: usize) -> NodeId {
        let from = format!("user{user}@client.example");
        NodeId(nodes[heaviest(nodes.iter().copied().map(NodeId), &from, &bot())])
    }

    fn bot() -> Domain {
        Domain::prepare("bot.example").unwrap()
    }

    #[test]
    fn contract_r2_conversations_spread_and_only_the_lost_share_moves() {
        let all = [11, 22, 33];
        let mut share = [0_usize; 3];
        for user in 0..3000 {
            let before = choice(&all, user);
            share[all.iter().position(|node| *node == before.0).unwrap()] += 1;
            let after = choice(&[11, 33], user);
            if before.0 != 22 {
                assert_eq!(after, before, "user{user} moved though its instance stayed");
            }
            assert_eq!(
                choice(&[33, 11, 22], user),
                before,
                "the order of rows must not matter"
            );
        }
        assert!(
            share.iter().all(|share| (800..1200).contains(share)),
            "{share:?}"
        );
    }
}
