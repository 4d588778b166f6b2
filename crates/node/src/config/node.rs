//! `[node]` and `[waiting]`: this node's name, data directory and memory limits.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use switchyard_listener::OutboxAccount;

use super::parser::{
    ConfigKey, ConfigValue, KeyTable, Parsed, Section, bytes, key, some, string, text,
};

/// The default name of a standalone node. It is not the host name, because the data directory
/// records the name and host names change.
const DEFAULT_NAME: &str = "node1";

const DEFAULT_DATA_DIR: &str = "/var/lib/switchyard";

/// The maximum length of a node or cluster name.
const MAX_NAME_LEN: usize = 63;

/// The smallest budget holds a few stanzas of the default maximum size.
const OUTBOX_BYTES: RangeInclusive<u64> = 4 * 1024 * 1024..=1 << 40;

/// Holds 100,000 joins of up to 1 KiB each.
pub(crate) const DEFAULT_JOIN_BYTES: usize = 256 * 1024 * 1024;
/// The least default, on a node with a small outbox budget.
const SMALL_JOIN_BYTES: usize = 64 * 1024 * 1024;
const JOIN_BYTES: RangeInclusive<u64> = 1024 * 1024..=1 << 40;

/// `[node]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeSection {
    /// Unique in the cluster.
    pub(crate) name: String,
    /// Holds the Raft log, snapshots and the node's identity. A relative path is resolved against
    /// the directory of the configuration file.
    pub(crate) data_dir: PathBuf,
    /// The memory budget shared by component, s2s and uplink outboxes.
    pub(crate) max_outbox_bytes: usize,
    /// See [`Self::join_limit`].
    pub(crate) max_join_bytes: Option<usize>,
}

type KeyTarget = NodeSection;

pub(crate) const NODE_KEYS: KeyTable<KeyTarget> = KeyTable(&[&[
    ConfigKey::resolved("name", |node: &KeyTarget| node.name.clone())
        .needs_restart(|new, running| new.name.clone_from(&running.name)),
    ConfigKey::new("data_dir", read_data_dir, data_dir_text)
        .needs_restart(|new, running| new.data_dir.clone_from(&running.data_dir)),
    key!("max_outbox_bytes", max_outbox_bytes, bytes(OUTBOX_BYTES))
        .needs_restart(|new, running| new.max_outbox_bytes = running.max_outbox_bytes),
    // A join that one node evicts ends on all. Defaults may differ, like the outbox budgets.
    key!(
        "max_join_bytes",
        max_join_bytes,
        some(bytes(JOIN_BYTES)),
        join_bytes_text
    )
    .cluster_wide(),
]]);

impl NodeSection {
    /// A node with the default for every other key.
    fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            data_dir: DEFAULT_DATA_DIR.into(),
            max_outbox_bytes: OutboxAccount::DEFAULT_BYTES,
            max_join_bytes: None,
        }
    }

    /// The memory limit of the record of room joins. The default follows the outbox budget, so that
    /// a node that is sized for a small container needs no further key.
    pub(crate) fn join_limit(&self) -> usize {
        let default = self
            .max_outbox_bytes
            .clamp(SMALL_JOIN_BYTES, DEFAULT_JOIN_BYTES);
        self.max_join_bytes.unwrap_or(default)
    }

    /// Reads `[node]` from `root`. With `may_lack_name`, the name has a default, because MongooseIM
    /// files do not set one.
    pub(crate) fn read(root: &mut Section<'_>, may_lack_name: bool) -> Option<Self> {
        let Some(mut section) = root.section("node") else {
            if root.has("node") {
                return None;
            }
            if !may_lack_name {
                let message = "missing: required in a file with [cluster] or without [listen]";
                root.error_at_key("node.name", message);
                return None;
            }
            root.warn_at_key("node.name", &no_name());
            return Some(Self::named(DEFAULT_NAME));
        };
        let name = match may_lack_name && !section.has("name") {
            true => {
                section.warn_at_key("name", &no_name());
                section.value("name");
                Some(DEFAULT_NAME.to_owned())
            }
            false => section.required("name", name),
        };
        let mut node = Self::named(name.as_deref().unwrap_or_default());
        NODE_KEYS.read(&mut section, &mut node);
        section.finish();
        name.is_some().then_some(node)
    }
}

fn read_data_dir(section: &mut Section<'_>, key: &'static str, node: &mut NodeSection) {
    if let Some(path) = section.optional(key, text) {
        node.data_dir = section.directory().join(path);
    }
}

/// The path without repeated or trailing separators.
fn data_dir_text(node: &NodeSection) -> String {
    let path: PathBuf = node.data_dir.components().collect();
    path.display().to_string()
}

fn join_bytes_text(limit: Option<usize>) -> String {
    limit.map_or_else(|| "its default".to_owned(), |limit| limit.to_string())
}

fn no_name() -> String {
    format!("not set: this standalone node is called \"{DEFAULT_NAME}\"")
}

/// Parses the name of a node or a cluster.
pub(crate) fn name(value: ConfigValue<'_>) -> Parsed<String> {
    let name = string(value)?;
    if is_name(name) {
        return Ok(name.to_owned());
    }
    value.reject("a name is 1 to 63 ASCII letters, digits, hyphens, underscores and dots")
}

/// Whether `name` is safe to use in tables, metric labels and `NAME=ADDRESS`.
pub(crate) fn is_name(name: &str) -> bool {
    (1..=MAX_NAME_LEN).contains(&name.len())
        && name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
}

/// `[waiting]`: the limits of the pending queues, in stanza bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WaitingLimits {
    /// The total on this node.
    pub(crate) node: usize,
    /// Per destination domain.
    pub(crate) domain: usize,
    /// Per sending connection.
    pub(crate) sender: usize,
}

impl Default for WaitingLimits {
    fn default() -> Self {
        Self {
            node: 256 * 1024 * 1024,
            domain: 128 * 1024 * 1024,
            sender: 64 * 1024 * 1024,
        }
    }
}

/// A smaller limit could not hold one stanza of the default maximum size.
const MIN_WAITING_BYTES: u64 = 1024 * 1024;

/// Reads `[waiting]`.
pub(super) fn read_waiting(mut section: Section<'_>) -> WaitingLimits {
    let default = WaitingLimits::default();
    let mut limit = |key, default| {
        let given = section.optional(key, bytes(MIN_WAITING_BYTES..=u64::from(u32::MAX) * 256));
        given.unwrap_or(default)
    };
    let limits = WaitingLimits {
        node: limit("max_bytes", default.node),
        domain: limit("max_bytes_per_domain", default.domain),
        sender: limit("max_bytes_per_sender", default.sender),
    };
    section.finish();
    limits
}
