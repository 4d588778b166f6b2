//! The snapshot format, and the file that stores the latest snapshot.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use bytes::{BufMut, Bytes};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::watch;

use super::private_file;
use crate::pb::peer as pb;
use crate::raft::codec;
use crate::raft::codec::InvalidMessage;
use crate::raft::replica::ReplicaState;
use crate::raft::type_config::{LogId, SnapshotMeta, StoredMembership};
use crate::table::{
    Absence, AwaitedInstance, AwayDomains, ComponentRow, Expired, Name, NodeRecord, RegistryTable,
};
use crate::{DomainKey, Incarnation, InstanceRecord, NodeId, NodeSecret, Rank, RegistrationId};

/// A decoded snapshot. On the wire and on disk it is a header followed by a protobuf message:
///
/// ```text
/// "SWYSNAP1" | CRC-32 of the rest, big endian | length of the rest, big endian, 8 octets | Snapshot
/// ```
#[derive(Debug, Clone)]
pub(crate) struct SnapshotContent {
    pub(crate) cluster: u64,
    pub(crate) id: String,
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) membership: StoredMembership,
    pub(crate) table: RegistryTable,
}

/// Why a snapshot cannot be decoded or stored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the snapshot format is not supported by this version")]
    Format,
    #[error("the snapshot is damaged")]
    Damaged,
    #[error("the snapshot is invalid: {0}")]
    Invalid(#[from] InvalidMessage),
    #[error("the snapshot belongs to another cluster")]
    ForeignCluster,
}

const MAGIC: &[u8; 8] = b"SWYSNAP1";
const HEADER: usize = MAGIC.len() + 4 + 8;

// === impl SnapshotContent ===

impl SnapshotContent {
    pub(crate) fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.last_log_id,
            last_membership: self.membership.clone(),
            snapshot_id: self.id.clone(),
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let (magic, rest) = bytes
            .split_first_chunk::<8>()
            .ok_or(SnapshotError::Damaged)?;
        if magic != MAGIC {
            return Err(match magic {
                [name @ .., b'2'..=b'9'] if MAGIC.starts_with(name) => SnapshotError::Format,
                _ => SnapshotError::Damaged,
            });
        }
        let (crc, rest) = rest
            .split_first_chunk::<4>()
            .ok_or(SnapshotError::Damaged)?;
        let (length, body) = rest
            .split_first_chunk::<8>()
            .ok_or(SnapshotError::Damaged)?;
        if u64::from_be_bytes(*length) != body.len() as u64
            || u32::from_be_bytes(*crc) != crc32fast::hash(body)
        {
            return Err(SnapshotError::Damaged);
        }
        let message = pb::Snapshot::decode(body).map_err(InvalidMessage::from)?;
        let nodes = message.nodes.into_iter().map(decode_node);
        let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
        let rows = message.rows.into_iter().map(decode_row);
        let mut table = RegistryTable::restore(nodes, rows.collect::<Result<Vec<_>, _>>()?);
        let removed = message.removed.into_iter();
        table.restore_removed(removed.map(|node| (NodeId(node.id), node.name.into())));
        table.away = decode_away(message.away)?;
        decode_absent(message.awaited, message.lapsed, &mut table)?;
        Ok(Self {
            cluster: message.cluster_id,
            id: message.id,
            last_log_id: message.last_log_id.map(Into::into),
            membership: message.membership.unwrap_or_default().into(),
            table,
        })
    }
}

/// Encodes `state` in one pass without copying it. Returns openraft's metadata and the bytes.
pub(crate) fn encode(cluster: u64, state: &ReplicaState) -> (SnapshotMeta, Bytes) {
    let meta = SnapshotMeta {
        last_log_id: state.applied,
        last_membership: state.membership.clone(),
        snapshot_id: state.applied.map_or_else(
            || "0".to_owned(),
            |log_id| format!("{}-{}", log_id.leader_id.term, log_id.index),
        ),
    };
    let mut bytes = vec![0; HEADER];
    let head = pb::Snapshot {
        cluster_id: cluster,
        last_log_id: state.applied.map(Into::into),
        membership: Some((&state.membership).into()),
        id: meta.snapshot_id.clone(),
        nodes: state.table.nodes().map(encode_node).collect(),
        rows: Vec::new(),
        removed: encode_removed(&state.table),
        away: Some(encode_away(&state.table.away)),
        awaited: state
            .table
            .absent
            .all_awaited()
            .map(encode_awaited)
            .collect(),
        lapsed: state
            .table
            .absent
            .all_expired()
            .map(encode_expired)
            .collect(),
    };
    append(&head, &mut bytes);
    append_rows(&state.table, &mut bytes);
    let (header, body) = bytes.split_at_mut(HEADER);
    let mut header = &mut header[..];
    header.put_slice(MAGIC);
    header.put_u32(crc32fast::hash(body));
    header.put_u64(body.len() as u64);
    (meta, bytes.into())
}

/// Appends a message. Concatenated protobuf messages decode as one with the fields of all.
fn append(message: &pb::Snapshot, bytes: &mut Vec<u8>) {
    message.encode(bytes).expect("a Vec takes every write");
}

/// Appends each row as a separate message, reusing one allocation.
fn append_rows(table: &RegistryTable, bytes: &mut Vec<u8>) {
    let mut message = pb::Snapshot {
        rows: vec![pb::SnapshotRow::default()],
        ..pb::Snapshot::default()
    };
    for (name, rows) in table.names() {
        for row in rows {
            encode_row(name, row, &mut message.rows[0]);
            append(&message, bytes);
        }
    }
}

fn encode_row(name: &Name, row: &ComponentRow, message: &mut pb::SnapshotRow) {
    message.domain.clear();
    message.domain.push_str(name.domain.as_str());
    message.is_subdomain = name.is_subdomain;
    message.node = row.node.0;
    message.connection = row.id.0;
    message.hidden = row.hidden;
    message.internal = row.internal;
    message.hold_ms = row.hold_ms;
    message.exclusive = row.exclusive;
    message.placement = codec::encode_placement(row.placement);
    (message.order, message.slot) = (row.rank.order, row.rank.slot);
    message.seat = row.record.map(Into::into);
}

fn row_message(name: &Name, row: &ComponentRow) -> pb::SnapshotRow {
    let mut message = pb::SnapshotRow::default();
    encode_row(name, row, &mut message);
    message
}

fn encode_awaited((name, awaited): (&Name, &AwaitedInstance)) -> pb::AwaitedRow {
    pb::AwaitedRow {
        row: Some(row_message(name, &awaited.row)),
        incarnation: awaited.incarnation.0,
    }
}

fn encode_expired((name, expired): (&Name, &Expired)) -> pb::LapsedRow {
    pb::LapsedRow {
        row: Some(row_message(name, &expired.row)),
        hour: expired.hour,
        was_active: expired.was_active,
    }
}

fn decode_absent(
    awaited: Vec<pb::AwaitedRow>,
    expired: Vec<pb::LapsedRow>,
    table: &mut RegistryTable,
) -> Result<(), InvalidMessage> {
    let decode = |row: Option<_>| decode_row(row.ok_or(InvalidMessage::Missing("a row"))?);
    for message in awaited {
        let ((name, row), incarnation) = (decode(message.row)?, Incarnation(message.incarnation));
        table
            .absent
            .add_awaited(name, AwaitedInstance { row, incarnation });
    }
    for message in expired {
        let (name, row) = decode(message.row)?;
        let expired = Expired {
            row,
            hour: message.hour,
            was_active: message.was_active,
        };
        table.absent.add_expired(name, expired);
    }
    Ok(())
}

fn encode_node((id, row): (NodeId, &NodeRecord)) -> pb::SnapshotNode {
    pb::SnapshotNode {
        id: id.0,
        name: row.name.to_string(),
        address: row.address.to_string(),
        boot: row.boot,
        incarnation: row.incarnation.map_or(0, |incarnation| incarnation.0),
        sequence: row.sequence,
        hosts: row.hosts.iter().map(DomainKey::to_string).collect(),
        secret: row.secret.as_ref().to_vec(),
        cluster_version: codec::encode_version(row.version),
    }
}

fn decode_node(node: pb::SnapshotNode) -> Result<(NodeId, NodeRecord), InvalidMessage> {
    let row = NodeRecord {
        name: node.name.into(),
        address: node.address.into(),
        boot: node.boot,
        incarnation: (node.incarnation != 0).then_some(Incarnation(node.incarnation)),
        sequence: node.sequence,
        hosts: codec::hosts(node.hosts)?.into(),
        secret: NodeSecret::new(&node.secret),
        version: codec::decode_version(node.cluster_version, &node.secret),
    };
    Ok((NodeId(node.id), row))
}

fn encode_removed(table: &RegistryTable) -> Vec<pb::RemovedNode> {
    let removed = table.removed().map(|(id, name)| pb::RemovedNode {
        id: id.0,
        name: name.to_string(),
    });
    removed.collect()
}

fn encode_away(away: &AwayDomains) -> pb::Away {
    let names = away.iter().map(|(domain, absence)| pb::AwayName {
        domain: domain.to_string(),
        hold_ms: absence.hold_ms,
        hour: absence.hour,
    });
    pb::Away {
        hour: away.hour(),
        names: names.collect(),
        displaced: away.displaced().map(ToString::to_string),
    }
}

fn decode_away(away: Option<pb::Away>) -> Result<AwayDomains, InvalidMessage> {
    let pb::Away {
        hour,
        names,
        displaced,
    } = away.unwrap_or_default();
    let names = names.into_iter().map(|name| {
        let absence = Absence {
            hold_ms: name.hold_ms,
            hour: name.hour,
        };
        Ok((codec::domain(&name.domain)?, absence))
    });
    let names = names.collect::<Result<_, InvalidMessage>>()?;
    let displaced = displaced.map(|domain| codec::domain(&domain)).transpose()?;
    Ok(AwayDomains::restore(hour, names, displaced))
}

fn decode_row(row: pb::SnapshotRow) -> Result<(Name, ComponentRow), InvalidMessage> {
    let name = codec::name(&row.domain, row.is_subdomain)?;
    let row = ComponentRow {
        node: NodeId(row.node),
        id: RegistrationId(row.connection),
        hidden: row.hidden,
        internal: row.internal,
        hold_ms: row.hold_ms,
        exclusive: row.exclusive,
        placement: codec::placement(row.placement)?,
        rank: Rank {
            order: row.order,
            slot: row.slot,
        },
        record: row.seat.map(InstanceRecord::decode).transpose()?,
    };
    Ok((name, row))
}

/// The file with the latest snapshot. It is replaced atomically.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotFile {
    path: Arc<Path>,
    /// Last log id of the stored snapshot. Locked during a write.
    stored: Arc<Mutex<Option<LogId>>>,
    /// The same for readers that must not block, or why a received snapshot was not stored.
    durable: watch::Sender<Result<Option<LogId>, String>>,
}

// === impl SnapshotFile ===

impl SnapshotFile {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            path: path.into(),
            stored: Arc::default(),
            durable: watch::Sender::new(Ok(None)),
        }
    }

    /// Reads the stored snapshot, if any, and its bytes.
    pub(crate) fn load(&self) -> Result<Option<(SnapshotContent, Bytes)>, SnapshotError> {
        let bytes = match fs::read(&self.path) {
            Ok(bytes) => Bytes::from(bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let content = SnapshotContent::decode(&bytes)?;
        *self.stored.lock() = content.last_log_id;
        self.announce(content.last_log_id);
        Ok(Some((content, bytes)))
    }

    /// Durably replaces the stored snapshot with `bytes`, unless the stored one is newer. Blocks.
    ///
    /// A slowly built snapshot must not replace one received meanwhile, because the log before that
    /// one is gone.
    pub(crate) fn store(&self, last_log_id: Option<LogId>, bytes: &[u8]) -> io::Result<()> {
        let mut stored = self.stored.lock();
        if *stored > last_log_id {
            return Ok(());
        }
        private_file::replace(&self.path, bytes)?;
        *stored = last_log_id;
        self.announce(last_log_id);
        Ok(())
    }

    /// The file that a crash during [`Self::store`] leaves behind.
    pub(super) fn temporary(&self) -> Self {
        Self::new(self.path.with_extension("new"))
    }

    /// Replaces the stored snapshot with the [temporary](Self::temporary) one.
    pub(super) fn commit_temporary(&self) -> io::Result<()> {
        let temporary = self.temporary().path;
        private_file::commit(&fs::File::open(&temporary)?, &temporary, &self.path)?;
        private_file::sync_directory(&self.path)
    }

    fn announce(&self, last_log_id: Option<LogId>) {
        self.durable.send_modify(|durable| {
            if let Ok(stored) = durable {
                *stored = last_log_id;
            }
        });
    }

    /// Ends all waits for a snapshot, because a received one cannot be stored.
    pub(super) fn fail(&self, reason: String) {
        self.durable.send_modify(|durable| *durable = Err(reason));
    }

    /// Waits until the stored snapshot covers `log_id`.
    pub(super) async fn until_covers(&self, log_id: LogId) -> Result<(), String> {
        let mut durable = self.durable.subscribe();
        let is_behind = |stored: &Option<LogId>| *stored < Some(log_id);
        let ended = durable.wait_for(|durable| !durable.as_ref().is_ok_and(is_behind));
        ended
            .await
            .map_err(|error| error.to_string())?
            .clone()
            .map(drop)
    }
}
