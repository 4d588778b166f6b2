use std::ops::RangeInclusive;
use std::path::PathBuf;

use switchyard_listener::OutboxAccount;

use super::parser::{ConfigValue, Parsed, Section, integer, string, text};

/// The name of a node on its own that is given none. The same on every machine: the data directory
/// remembers it, and host names change.
const DEFAULT_NAME: &str = "node1";

/// Where a node keeps its data unless told otherwise.
const DEFAULT_DATA_DIR: &str = "/var/lib/switchyard";

/// Longest name of a node or cluster.
const MAX_NAME_LEN: usize = 63;

/// The smallest budget holds a few stanzas of the default maximum size.
const OUTBOX_BYTES: RangeInclusive<u64> = 4 * 1024 * 1024..=1 << 40;

/// `[node]`: who this node is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeSection {
    /// Its name, unique in the cluster.
    pub(crate) name: String,
    /// Where the Raft log, snapshots and the node's identity are kept; one that is given as a
    /// relative path is found from the directory of the file.
    pub(crate) data_dir: PathBuf,
    /// The memory budget shared by component, s2s and uplink outboxes.
    pub(crate) max_outbox_bytes: usize,
}

impl NodeSection {
    /// Reads the section of `root`, if there is one. A node that `may_lack_name`, as those of
    /// MongooseIM's files do, has a default name.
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
            return Some(Self {
                name: DEFAULT_NAME.to_owned(),
                data_dir: DEFAULT_DATA_DIR.into(),
                max_outbox_bytes: OutboxAccount::DEFAULT_BYTES,
            });
        };
        let name = match may_lack_name && !section.has("name") {
            true => {
                section.warn_at_key("name", &no_name());
                section.value("name");
                Some(DEFAULT_NAME.to_owned())
            }
            false => section.required("name", name),
        };
        let data_dir = section.optional("data_dir", text);
        let max_outbox_bytes = section.optional("max_outbox_bytes", integer(OUTBOX_BYTES));
        let directory = section.directory();
        section.finish();
        Some(Self {
            name: name?,
            data_dir: directory.join(data_dir.as_deref().unwrap_or(DEFAULT_DATA_DIR)),
            max_outbox_bytes: max_outbox_bytes.map_or(OutboxAccount::DEFAULT_BYTES, |bytes| {
                usize::try_from(bytes).unwrap_or(usize::MAX)
            }),
        })
    }
}

fn no_name() -> String {
    format!("not set: this standalone node is called \"{DEFAULT_NAME}\"")
}

/// The name of a node or a cluster.
pub(crate) fn name(value: ConfigValue<'_>) -> Parsed<String> {
    let name = string(value)?;
    if is_name(name) {
        return Ok(name.to_owned());
    }
    value.reject("a name is 1 to 63 letters, digits, hyphens, underscores and dots")
}

/// Fit for tables, labels of metrics and `NAME=ADDRESS`.
pub(crate) fn is_name(name: &str) -> bool {
    (1..=MAX_NAME_LEN).contains(&name.len())
        && name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
}

/// How much may wait, in bytes of stanzas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WaitingLimits {
    /// On this node.
    pub(crate) node: usize,
    /// For one domain.
    pub(crate) domain: usize,
    /// Of what one connection has sent.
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

/// Less than this could not hold one stanza of the default length.
const MIN_WAITING_BYTES: u64 = 1024 * 1024;

/// Reads `[waiting]`: how many bytes of stanzas may wait for components that cannot take them now.
pub(super) fn read_waiting(mut section: Section<'_>) -> WaitingLimits {
    let default = WaitingLimits::default();
    let mut limit = |key, default| {
        let given = section.optional(key, integer(MIN_WAITING_BYTES..=u64::from(u32::MAX) * 256));
        given.map_or(default, |bytes| {
            usize::try_from(bytes).unwrap_or(usize::MAX)
        })
    };
    let limits = WaitingLimits {
        node: limit("max_bytes", default.node),
        domain: limit("max_bytes_per_domain", default.domain),
        sender: limit("max_bytes_per_sender", default.sender),
    };
    section.finish();
    limits
}
