//! The Raft log in a redb file.

use std::fs::{self, File};
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use openraft::LogIdOptionExt;
use prost::Message;
use redb::backends::FileBackend;
use redb::{
    Database, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition, WriteTransaction,
};

use super::journal::Journal;
use super::log_error::LogDbError;
use super::mark::HighWaterMark;
use super::private_file;
use super::snapshot::SnapshotFile;
use crate::pb::peer as pb;
use crate::raft::codec::InvalidMessage;
use crate::raft::type_config::{LogEntry, LogId, Vote};

/// Raft's log, vote and commit index in one redb file. Each change is one durable transaction.
/// A small append goes to the [`Journal`] instead, and into redb with the next transaction there.
///
/// All methods block, so a dedicated thread owns it; see [`super::LogStore`].
#[derive(Debug)]
pub(crate) struct LogDb {
    db: Database,
    /// `None` after a failed write, whose outcome is unknown.
    journal: Option<Journal>,
    /// The end of the log, which only the journal has on disk.
    journaled: Vec<LogEntry>,
    /// The last value passed to `save_committed`. It is written with redb's next transaction, or by
    /// [`LogDb::flush`]. It only shortens the replay after a restart, so a stale value on
    /// disk is safe, and a registration need not wait for another fsync.
    committed: Option<LogId>,
    committed_is_dirty: bool,
    last: Option<LogId>,
    purged: Option<LogId>,
    /// See [`Self::rewind`].
    lost: Option<LogId>,
    /// The snapshot that must cover an entry before it is purged. `None` for a log on its own.
    pub(super) snapshot: Option<SnapshotFile>,
    /// The number of the last transaction.
    transaction: u64,
    /// A second copy of that number. `None` if the log is not backed by a file.
    mark: Option<HighWaterMark>,
    /// The first disk error. redb reports it once, and afterwards only that there was one.
    failure: OnceLock<String>,
}

const FORMAT: u64 = 1;
/// Enough for the log between two snapshots. redb's default is a gigabyte.
const CACHE_BYTES: usize = 4 * 1024 * 1024;

const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");

const KEY_FORMAT: &str = "format";
const KEY_NODE: &str = "node";
const KEY_CLUSTER: &str = "cluster";
const KEY_FORMER_CLUSTERS: &str = "former_clusters";
const KEY_BOOT: &str = "boot";
const KEY_VOTE: &str = "vote";
const KEY_COMMITTED: &str = "committed";
const KEY_PURGED: &str = "purged";
const KEY_LOST: &str = "lost";
const KEY_SCRUBBED: &str = "scrubbed";
const KEY_TRANSACTION: &str = "transaction";

// === opening ===

impl LogDb {
    /// Opens the log at `path`, or creates one for `node`.
    pub(crate) fn open(path: &Path, node: u64) -> Result<Self, LogDbError> {
        Self::open_with(path, node, |builder| builder.open(path), FileBackend::new)
    }

    /// Like [`Self::open`], with a function that opens the file once it exists, and one that wraps
    /// the journal's.
    pub(super) fn open_with<J: StorageBackend>(
        path: &Path,
        node: u64,
        open: impl FnOnce(redb::Builder) -> Result<Database, redb::DatabaseError>,
        wrap: impl FnOnce(File) -> J,
    ) -> Result<Self, LogDbError> {
        let mark = path.with_extension("mark");
        if !path.try_exists()? {
            // A new log would lack this node's vote.
            if mark.try_exists()? {
                return Err(LogDbError::FileMissing(mark.display().to_string()));
            }
            let (file, temporary) = create_temporary(path, |db| prepare(db, node))?;
            private_file::commit(&file, &temporary, path)?;
        }
        let db = open(builder()).map_err(redb::Error::from)?;
        let journal = private_file::open(&path.with_extension("journal"))?;
        private_file::sync_directory(path)?;
        let mut log = Self::read(db, wrap(journal), node)?;
        log.check_end(&mark)?;
        Ok(log)
    }

    /// Checks the log's last transaction against the mark at `path`.
    fn check_end(&mut self, path: &Path) -> Result<(), LogDbError> {
        let opened = HighWaterMark::open(path, self.transaction);
        let (mark, expected) = opened.map_err(|error| LogDbError::Mark {
            path: path.to_owned(),
            error,
        })?;
        if self.transaction < expected {
            return Err(LogDbError::Truncated {
                found: self.transaction,
                expected,
            });
        }
        self.mark = Some(mark);
        Ok(())
    }

    /// Opens the log in `file`, or creates one for `node` if the file is empty.
    #[cfg(test)]
    pub(crate) fn open_on(
        file: impl StorageBackend,
        journal: impl StorageBackend,
        node: u64,
    ) -> Result<Self, LogDbError> {
        let is_new = file.len()? == 0;
        let db = builder().create_with_backend(file);
        let db = db.map_err(redb::Error::from)?;
        if is_new {
            prepare(&db, node)?;
        }
        Self::read(db, journal, node)
    }

    fn read(db: Database, journal: impl StorageBackend, node: u64) -> Result<Self, LogDbError> {
        let mut log = Self {
            db,
            journal: None,
            journaled: Vec::new(),
            committed: None,
            committed_is_dirty: false,
            last: None,
            purged: None,
            lost: None,
            snapshot: None,
            transaction: 0,
            mark: None,
            failure: OnceLock::new(),
        };
        log.load(journal, node)?;
        Ok(log)
    }

    fn load(&mut self, journal: impl StorageBackend, node: u64) -> Result<(), LogDbError> {
        match self.number(KEY_FORMAT)? {
            Some(FORMAT) => {}
            Some(found) => {
                return Err(LogDbError::Format {
                    found,
                    supported: FORMAT,
                });
            }
            None => return Err(LogDbError::Missing(KEY_FORMAT)),
        }
        match self.number(KEY_NODE)? {
            Some(found) if found == node => {}
            Some(found) => return Err(LogDbError::ForeignNode { found }),
            None => return Err(LogDbError::Missing(KEY_NODE)),
        }
        self.committed = self.record::<pb::LogId>(KEY_COMMITTED)?.map(Into::into);
        self.purged = self.record::<pb::LogId>(KEY_PURGED)?.map(Into::into);
        self.lost = self.record::<pb::LogId>(KEY_LOST)?.map(Into::into);
        let in_redb = self.number(KEY_TRANSACTION)?.unwrap_or(0);
        let (journal, journaled) = Journal::open(journal, in_redb)?;
        self.transaction = in_redb + journal.used as u64;
        (self.journal, self.journaled) = (Some(journal), journaled);
        self.read_vote()?;
        self.last = self.check_entries()?.or(self.purged);
        Ok(())
    }

    /// Decodes every entry and checks for gaps. Returns the id of the last one.
    fn check_entries(&self) -> Result<Option<LogId>, LogDbError> {
        let entries = self.entries(..)?;
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return Ok(None);
        };
        let (first, last, count) = (first.log_id.index, last.log_id, entries.len() as u64);
        let expected = self.purged.map_or(0, |purged| purged.index + 1);
        if first != expected || last.index.checked_sub(first).map(|span| span + 1) != Some(count) {
            let last = last.index;
            return Err(LogDbError::Hole { count, first, last });
        }
        Ok(Some(last))
    }
}

fn builder() -> redb::Builder {
    let mut builder = Database::builder();
    builder
        .set_cache_size(CACHE_BYTES)
        .set_check_integrity_on_open(true);
    builder
}

/// Creates a log under a temporary name, so a crash leaves either a complete file at `path` or none.
fn create_temporary(
    path: &Path,
    fill: impl FnOnce(&Database) -> Result<(), LogDbError>,
) -> Result<(File, PathBuf), LogDbError> {
    let temporary = path.with_extension("new");
    if temporary.try_exists()? {
        fs::remove_file(&temporary)?;
    }
    // redb would create it world-readable.
    let file = private_file::create(&temporary)?;
    private_file::before_write()?;
    fill(&builder().create(&temporary).map_err(redb::Error::from)?)?;
    Ok((file, temporary))
}

/// Writes the initial tables and metadata to an empty database.
fn prepare(db: &Database, node: u64) -> Result<(), LogDbError> {
    let write = db.begin_write().map_err(redb::Error::from)?;
    write.open_table(LOG).map_err(redb::Error::from)?;
    put(&write, KEY_FORMAT, &FORMAT.to_le_bytes())?;
    put(&write, KEY_NODE, &node.to_le_bytes())?;
    put(&write, KEY_SCRUBBED, &[])?;
    write.commit().map_err(redb::Error::from)?;
    Ok(())
}

// === the log ===

impl LogDb {
    pub(crate) fn append(&mut self, entries: &[LogEntry]) -> Result<(), LogDbError> {
        let (number, next) = (self.transaction + 1, self.last.next_index());
        let follows = entries.first().is_some_and(|it| it.log_id.index == next);
        let mut journal = self.journal.take();
        let is_journaled = match &mut journal {
            Some(journal) if follows => journal.append(number, entries)?,
            _ => false,
        };
        self.journal = journal;
        if is_journaled {
            self.journaled.extend_from_slice(entries);
            self.end_transaction()?;
        } else {
            self.write(|write| insert(write, entries))?;
        }
        if let Some(entry) = entries.last() {
            self.last = Some(entry.log_id);
        }
        Ok(())
    }

    /// Removes the entries from `index` on.
    pub(crate) fn truncate(&mut self, index: u64) -> Result<(), LogDbError> {
        self.write(|write| {
            let mut table = write.open_table(LOG).map_err(redb::Error::from)?;
            table
                .retain_in(index.., |_, _| false)
                .map_err(redb::Error::from)?;
            Ok(())
        })?;
        self.last = self.last_entry()?.or(self.purged);
        Ok(())
    }

    /// Removes the entries up to `log_id`, which a snapshot covers.
    pub(crate) fn purge(&mut self, log_id: LogId) -> Result<(), LogDbError> {
        self.write(|write| purge(write, log_id))?;
        self.purged = Some(log_id);
        self.last = self.last_entry()?.or(self.purged);
        Ok(())
    }

    /// Makes a log without entries continue after `snapshot`, although more has been purged.
    ///
    /// The entries in between were committed, and this node may have acknowledged them. The log
    /// therefore keeps the id of the last one as [`Self::lost`].
    pub(super) fn rewind(&mut self, snapshot: Option<LogId>) -> Result<(), LogDbError> {
        let encode = |id: Option<LogId>| id.map(|id| pb::LogId::from(id).encode_to_vec());
        let lost = self.lost.max(self.purged);
        self.save_committed(snapshot);
        self.write(|write| {
            put(write, KEY_LOST, &encode(lost).unwrap_or_default())?;
            put(write, KEY_PURGED, &encode(snapshot).unwrap_or_default())
        })?;
        (self.lost, self.purged, self.last) = (lost, snapshot, snapshot);
        Ok(())
    }

    pub(super) fn lost(&self) -> Option<LogId> {
        self.lost
    }

    pub(crate) fn entries(
        &self,
        range: impl RangeBounds<u64>,
    ) -> Result<Vec<LogEntry>, LogDbError> {
        let range = (range.start_bound().cloned(), range.end_bound().cloned());
        if is_empty(&range) {
            return Ok(Vec::new());
        }
        let read = self.db.begin_read().map_err(redb::Error::from)?;
        let table = read.open_table(LOG).map_err(redb::Error::from)?;
        let mut entries = Vec::new();
        for record in table.range(range).map_err(redb::Error::from)? {
            let (_, bytes) = record.map_err(redb::Error::from)?;
            entries.push(decode_entry(bytes.value())?);
        }
        let journaled = self.journaled.iter();
        entries.extend(
            journaled
                .filter(|it| range.contains(&it.log_id.index))
                .cloned(),
        );
        Ok(entries)
    }

    /// The id of the last entry, or of the last purged one if the log is empty.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.last
    }

    pub(crate) fn purged(&self) -> Option<LogId> {
        self.purged
    }

    /// The last entry in redb.
    fn last_entry(&self) -> Result<Option<LogId>, LogDbError> {
        let read = self.db.begin_read().map_err(redb::Error::from)?;
        let table = read.open_table(LOG).map_err(redb::Error::from)?;
        match table.last().map_err(redb::Error::from)? {
            Some((_, bytes)) => Ok(Some(decode_entry(bytes.value())?.log_id)),
            None => Ok(None),
        }
    }
}

// === scrubbing ===

impl LogDb {
    /// Whether the directory is known to hold no fingerprint without a key.
    pub(crate) fn is_scrubbed(&self) -> Result<bool, LogDbError> {
        Ok(self.meta(KEY_SCRUBBED)?.is_some())
    }

    pub(crate) fn mark_unscrubbed(&mut self) -> Result<(), LogDbError> {
        self.write(|write| {
            let mut table = write.open_table(META).map_err(redb::Error::from)?;
            table.remove(KEY_SCRUBBED).map_err(redb::Error::from)?;
            Ok(())
        })
    }

    /// Replaces the file at `path` by a copy, because redb leaves purged entries in its free pages.
    pub(super) fn scrub(
        &mut self,
        path: &Path,
        open: impl FnOnce(&Path, u64) -> Result<Self, LogDbError>,
    ) -> Result<(), LogDbError> {
        self.flush()?;
        let node = self
            .number(KEY_NODE)?
            .ok_or(LogDbError::Missing(KEY_NODE))?;
        let (file, temporary) = create_temporary(path, |db| Ok(self.copy_to(db)?))?;
        let mut copy = open(&temporary, node)?;
        copy.journal.iter().try_for_each(Journal::erase)?;
        private_file::commit(&file, &temporary, path)?;
        copy.snapshot = self.snapshot.take();
        *self = copy;
        Ok(private_file::sync_directory(path)?)
    }

    fn copy_to(&self, db: &Database) -> Result<(), redb::Error> {
        let (read, write) = (self.db.begin_read()?, db.begin_write()?);
        {
            let (mut log, mut meta) = (write.open_table(LOG)?, write.open_table(META)?);
            for record in read.open_table(LOG)?.iter()? {
                let (index, entry) = record?;
                log.insert(index.value(), entry.value())?;
            }
            for record in read.open_table(META)?.iter()? {
                let (key, value) = record?;
                meta.insert(key.value(), value.value())?;
            }
            meta.insert(KEY_SCRUBBED, &[][..])?;
        }
        Ok(write.commit()?)
    }
}

// === vote, commit index, identity ===

impl LogDb {
    pub(crate) fn save_vote(&mut self, vote: Vote) -> Result<(), LogDbError> {
        self.write(|write| put(write, KEY_VOTE, &pb::Vote::from(vote).encode_to_vec()))
    }

    pub(crate) fn read_vote(&self) -> Result<Option<Vote>, LogDbError> {
        Ok(self.record::<pb::Vote>(KEY_VOTE)?.map(Into::into))
    }

    /// Records the commit index in memory. The next transaction writes it.
    pub(crate) fn save_committed(&mut self, committed: Option<LogId>) {
        self.committed_is_dirty |= self.committed != committed;
        self.committed = committed;
    }

    pub(crate) fn committed(&self) -> Option<LogId> {
        self.committed
    }

    /// True if [`Self::flush`] has something to write, and the last write has not failed.
    pub(crate) fn wants_flush(&self) -> bool {
        self.is_dirty() && self.journal.is_some()
    }

    fn is_dirty(&self) -> bool {
        self.committed_is_dirty || !self.journaled.is_empty()
    }

    /// Writes the commit index and the journal's entries to redb.
    pub(crate) fn flush(&mut self) -> Result<(), LogDbError> {
        if self.is_dirty() {
            self.write(|_| Ok(()))?;
        }
        Ok(())
    }

    /// The node's cluster id, if it has one yet.
    pub(crate) fn cluster(&self) -> Result<Option<u64>, LogDbError> {
        self.number(KEY_CLUSTER)
    }

    pub(crate) fn save_cluster(&mut self, cluster: u64) -> Result<(), LogDbError> {
        self.write(|write| put(write, KEY_CLUSTER, &cluster.to_le_bytes()))
    }

    /// The clusters that the node has left through [`Self::begin_cluster`].
    pub(crate) fn former_clusters(&self) -> Result<Vec<u64>, LogDbError> {
        let bytes = self.meta(KEY_FORMER_CLUSTERS)?.unwrap_or_default();
        let (ids, _) = bytes.as_chunks();
        Ok(ids.iter().copied().map(u64::from_le_bytes).collect())
    }

    /// Resets the log, in one transaction, for a new cluster that starts with a snapshot at
    /// `first`.
    pub(super) fn begin_cluster(&mut self, cluster: u64, first: LogId) -> Result<(), LogDbError> {
        let former = self.former_clusters()?.into_iter().chain(self.cluster()?);
        let former: Vec<u8> = former.flat_map(u64::to_le_bytes).collect();
        let vote = Vote::new(first.leader_id.term, first.leader_id.node_id);
        self.save_committed(Some(first));
        self.write(|write| {
            put(write, KEY_CLUSTER, &cluster.to_le_bytes())?;
            put(write, KEY_FORMER_CLUSTERS, &former)?;
            put(write, KEY_VOTE, &pb::Vote::from(vote).encode_to_vec())?;
            purge(write, first)
        })?;
        (self.purged, self.last) = (Some(first), Some(first));
        Ok(())
    }

    /// Increments and returns the boot number. Each incarnation has its own.
    pub(crate) fn next_boot(&mut self) -> Result<u64, LogDbError> {
        let boot = self.last_boot()? + 1;
        self.write(|write| put(write, KEY_BOOT, &boot.to_le_bytes()))?;
        Ok(boot)
    }

    /// The latest result of [`Self::next_boot`], or 0.
    pub(crate) fn last_boot(&self) -> Result<u64, LogDbError> {
        Ok(self.number(KEY_BOOT)?.unwrap_or(0))
    }

    /// Replaces redb's "previous I/O error occurred" with the original disk error.
    pub(super) fn with_cause(&self, error: LogDbError) -> LogDbError {
        match error {
            LogDbError::Db(redb::Error::PreviousIo) => match self.failure.get() {
                Some(failure) => LogDbError::Earlier(failure.clone()),
                None => error,
            },
            LogDbError::Db(redb::Error::Io(_)) | LogDbError::Io(_) => {
                self.failure.get_or_init(|| error.to_string());
                error
            }
            other => other,
        }
    }

    /// Runs `change` in one durable transaction.
    fn write(
        &mut self,
        change: impl FnOnce(&WriteTransaction) -> Result<(), LogDbError>,
    ) -> Result<(), LogDbError> {
        let journal = self.journal.take();
        // Durability is redb's default: the commit returns after fsync.
        let write = self.db.begin_write().map_err(redb::Error::from)?;
        insert(&write, &self.journaled)?;
        change(&write)?;
        if self.committed_is_dirty {
            let committed = self.committed.map(|id| pb::LogId::from(id).encode_to_vec());
            put(&write, KEY_COMMITTED, &committed.unwrap_or_default())?;
        }
        let transaction = self.transaction + 1;
        put(&write, KEY_TRANSACTION, &transaction.to_le_bytes())?;
        write.commit().map_err(redb::Error::from)?;
        self.committed_is_dirty = false;
        self.journaled.clear();
        self.journal = journal.map(Journal::emptied);
        self.end_transaction()
    }

    fn end_transaction(&mut self) -> Result<(), LogDbError> {
        self.transaction += 1;
        if let Some(mark) = &self.mark {
            mark.raise(self.transaction)?;
        }
        Ok(())
    }

    fn meta(&self, key: &str) -> Result<Option<Vec<u8>>, LogDbError> {
        let read = self.db.begin_read().map_err(redb::Error::from)?;
        let table = read.open_table(META).map_err(redb::Error::from)?;
        let value = table.get(key).map_err(redb::Error::from)?;
        Ok(value.map(|value| value.value().to_vec()))
    }

    fn number(&self, key: &'static str) -> Result<Option<u64>, LogDbError> {
        let Some(bytes) = self.meta(key)? else {
            return Ok(None);
        };
        let bytes: [u8; 8] = bytes.try_into().map_err(|_| LogDbError::Missing(key))?;
        Ok(Some(u64::from_le_bytes(bytes)))
    }

    /// Decodes a metadata record. An empty one counts as absent.
    fn record<M: Message + Default>(&self, key: &str) -> Result<Option<M>, LogDbError> {
        let Some(bytes) = self.meta(key)?.filter(|bytes| !bytes.is_empty()) else {
            return Ok(None);
        };
        Ok(Some(
            M::decode(bytes.as_slice()).map_err(InvalidMessage::from)?,
        ))
    }
}

fn put(write: &WriteTransaction, key: &str, value: &[u8]) -> Result<(), LogDbError> {
    let mut table = write.open_table(META).map_err(redb::Error::from)?;
    table.insert(key, value).map_err(redb::Error::from)?;
    Ok(())
}

fn insert(write: &WriteTransaction, entries: &[LogEntry]) -> Result<(), LogDbError> {
    let mut table = write.open_table(LOG).map_err(redb::Error::from)?;
    for entry in entries {
        let bytes = pb::Entry::from(entry).encode_to_vec();
        table
            .insert(entry.log_id.index, bytes.as_slice())
            .map_err(redb::Error::from)?;
    }
    Ok(())
}

fn purge(write: &WriteTransaction, log_id: LogId) -> Result<(), LogDbError> {
    put(write, KEY_PURGED, &pb::LogId::from(log_id).encode_to_vec())?;
    let mut table = write.open_table(LOG).map_err(redb::Error::from)?;
    table
        .retain_in(..=log_id.index, |_, _| false)
        .map_err(redb::Error::from)?;
    Ok(())
}

fn decode_entry(bytes: &[u8]) -> Result<LogEntry, LogDbError> {
    let entry = pb::Entry::decode(bytes).map_err(InvalidMessage::from)?;
    Ok(entry.try_into()?)
}

/// redb rejects a range whose start is after its end.
fn is_empty((start, end): &(Bound<u64>, Bound<u64>)) -> bool {
    let first = match start {
        Bound::Included(first) => *first,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    match end {
        Bound::Included(last) => first > *last,
        Bound::Excluded(end) => first >= *end,
        Bound::Unbounded => false,
    }
}
