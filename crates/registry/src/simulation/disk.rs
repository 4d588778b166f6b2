//! A simulated disk with power cuts and torn writes.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use super::rng::SeededRng;
use crate::raft::disk::{JOURNAL_BYTES, LogDb, LogDbError};

/// One node's log, on a disk that loses unsynced writes in a power cut. The journal and the redb
/// file lie one after the other in one file, which clones share.
///
/// [`Self::cut_power`] cuts the power at once, and [`Self::cut_power_after`] at a later write.
/// Nothing reaches the disk after that. Each write since the last sync is independently kept, lost
/// or torn.
#[derive(Debug, Clone, Default)]
pub(super) struct SimulatedDisk(Arc<Mutex<File>>);

#[derive(Debug, Default)]
struct File {
    /// The synced contents.
    durable: Vec<u8>,
    /// What the process reads: `durable` with `unsynced` applied.
    current: Vec<u8>,
    unsynced: Vec<Write>,
    writes_until_cut: Option<u32>,
    /// Counts power cycles, to invalidate older handles.
    boot: u32,
    is_off: bool,
}

#[derive(Debug, Clone)]
enum Write {
    Length(usize),
    Data { at: usize, bytes: Vec<u8> },
}

/// One process's handle to the file.
#[derive(Debug)]
struct DiskHandle {
    disk: SimulatedDisk,
    boot: u32,
    /// Where its part of the file begins.
    start: usize,
}

/// The unit of atomic writes.
const SECTOR: usize = 512;

// === impl SimulatedDisk ===

impl SimulatedDisk {
    pub(super) fn open_log(&self, node: u64) -> Result<LogDb, LogDbError> {
        LogDb::open_on(self.open(JOURNAL_BYTES), self.open(0), node)
    }

    fn open(&self, start: usize) -> DiskHandle {
        DiskHandle {
            disk: self.clone(),
            boot: self.0.lock().boot,
            start,
        }
    }

    pub(super) fn cut_power(&self) {
        self.0.lock().is_off = true;
    }

    /// Atomically replaces this file with the synced contents of `other`.
    pub(super) fn rename_from(&self, other: &Self) {
        let contents = other.0.lock().durable.clone();
        let mut file = self.0.lock();
        file.durable = contents.clone();
        file.current = contents;
    }

    /// True if there is no file.
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().current.is_empty()
    }

    /// Replaces the powered-off disk with an empty one.
    pub(super) fn replace(&self) {
        let mut file = self.0.lock();
        let boot = file.boot;
        *file = File {
            boot,
            is_off: true,
            ..File::default()
        };
    }

    /// Cuts the power after `writes` more writes, usually in the middle of a transaction.
    pub(super) fn cut_power_after(&self, writes: u32) {
        self.0.lock().writes_until_cut = Some(writes);
    }

    /// Cancels a scheduled power cut.
    pub(super) fn keep_power(&self) {
        self.0.lock().writes_until_cut = None;
    }

    /// True after a power cut.
    pub(super) fn is_off(&self) -> bool {
        self.0.lock().is_off
    }

    /// Restores the power. `rng` decides the fate of each unsynced write.
    pub(super) fn restore_power(&self, rng: &mut SeededRng) {
        let mut file = self.0.lock();
        for write in std::mem::take(&mut file.unsynced) {
            match rng.below(4) {
                0 => {}
                1 => write.torn(rng).apply(&mut file.durable),
                _ => write.apply(&mut file.durable),
            }
        }
        file.current = file.durable.clone();
        file.writes_until_cut = None;
        file.is_off = false;
        file.boot += 1;
    }
}

// === impl Write ===

impl Write {
    /// Applies the write. Bytes past the end of the file are dropped, because the change of length
    /// was lost.
    fn apply(&self, on: &mut Vec<u8>) {
        match self {
            Self::Length(length) => on.resize(*length, 0),
            Self::Data { at, bytes } => {
                let end = on.len().min(at + bytes.len());
                if let Some(target) = on.get_mut(*at..end) {
                    target.copy_from_slice(&bytes[..target.len()]);
                }
            }
        }
    }

    /// A random number of leading sectors of the write.
    fn torn(self, rng: &mut SeededRng) -> Self {
        match self {
            Self::Data { at, mut bytes } => {
                let sectors = bytes.len().div_ceil(SECTOR) as u64;
                let kept = usize::try_from(rng.below(sectors)).unwrap() * SECTOR;
                bytes.truncate(kept);
                Self::Data { at, bytes }
            }
            length @ Self::Length(_) => length,
        }
    }
}

// === impl File ===

impl File {
    fn write(&mut self, write: Write) -> io::Result<()> {
        match &mut self.writes_until_cut {
            Some(0) => self.is_off = true,
            Some(left) => *left -= 1,
            None => {}
        }
        // The write that was in progress during the power cut may have reached the disk.
        if !self.is_off || self.writes_until_cut.take().is_some() {
            write.apply(&mut self.current);
            self.unsynced.push(write);
        }
        self.powered()
    }

    fn powered(&self) -> io::Result<()> {
        if self.is_off {
            return Err(io::Error::other("the power is off"));
        }
        Ok(())
    }
}

// === impl DiskHandle ===

impl DiskHandle {
    fn with<T>(&self, work: impl FnOnce(&mut File) -> io::Result<T>) -> io::Result<T> {
        let mut file = self.disk.0.lock();
        if file.boot != self.boot {
            return Err(io::Error::other("opened before the power went"));
        }
        work(&mut file)
    }
}

impl StorageBackend for DiskHandle {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.with(|file| Ok(file.current.len().saturating_sub(self.start) as u64))?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.with(|file| {
            let at = self.start + usize::try_from(offset).map_err(io::Error::other)?;
            let source = file.current.get(at..at + out.len());
            let source = source.ok_or(io::ErrorKind::UnexpectedEof)?;
            out.copy_from_slice(source);
            Ok(())
        })?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let length = self.start + usize::try_from(len).map_err(io::Error::other)?;
        Ok(self.with(|file| file.write(Write::Length(length)))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.with(|file| {
            file.powered()?;
            for write in std::mem::take(&mut file.unsynced) {
                write.apply(&mut file.durable);
            }
            Ok(())
        })?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let at = self.start + usize::try_from(offset).map_err(io::Error::other)?;
        let bytes = data.to_owned();
        Ok(self.with(|file| file.write(Write::Data { at, bytes }))?)
    }
}

#[cfg(test)]
mod tests {
    use openraft::{CommittedLeaderId, EntryPayload, LogIdOptionExt};

    use super::*;
    use crate::raft::{LogEntry, LogId};

    const NODE: u64 = 7;

    /// The boot counter stands in for all records, which are written the same way.
    #[test]
    fn acknowledged_writes_survive_a_power_cut_at_any_write() {
        for seed in 0..60 {
            let mut rng = SeededRng::new(seed);
            let disk = SimulatedDisk::default();
            let mut last_boot = 0;
            drop(disk.open_log(NODE).unwrap());
            for _ in 0..4 {
                let mut db = disk.open_log(NODE).unwrap();
                disk.cut_power_after(u32::try_from(rng.below(40)).unwrap());
                while let Ok(boot) = db.next_boot() {
                    assert!(
                        boot > last_boot,
                        "seed {seed}: life {boot} after {last_boot}"
                    );
                    last_boot = boot;
                }
                assert!(disk.is_off());
                drop(db);
                disk.restore_power(&mut rng);
            }
            let mut db = disk.open_log(NODE).unwrap();
            assert!(db.next_boot().unwrap() > last_boot, "seed {seed}");
        }
    }

    /// Some appends take one sector of the journal, some several, and some do not fit into it.
    #[test]
    fn acknowledged_entries_survive_a_power_cut_at_any_write() {
        let entry = |index| LogEntry {
            log_id: LogId::new(CommittedLeaderId::new(1, NODE), index),
            payload: EntryPayload::Blank,
        };
        for seed in 0..20 {
            let (mut rng, disk) = (SeededRng::new(seed), SimulatedDisk::default());
            let mut db = disk.open_log(NODE).unwrap();
            for _ in 0..4 {
                let mut acknowledged = db.last().next_index();
                disk.cut_power_after(u32::try_from(rng.below(200)).unwrap());
                while let count = match rng.below(100) {
                    0 => 1000,
                    1..10 => 100,
                    _ => 1,
                } && let entries =
                    Vec::from_iter((acknowledged..acknowledged + count).map(entry))
                    && db.append(&entries).is_ok()
                {
                    acknowledged += count;
                }
                drop(db);
                disk.restore_power(&mut rng);
                db = disk.open_log(NODE).unwrap();
                let found = db.entries(..acknowledged).unwrap();
                assert!(
                    found.into_iter().eq((0..acknowledged).map(entry)),
                    "seed {seed}"
                );
            }
        }
    }

    #[test]
    fn only_unsynced_writes_can_be_lost() {
        let mut lost = 0;
        for seed in 0..20 {
            let disk = SimulatedDisk::default();
            let open = disk.open(0);
            open.set_len(2).unwrap();
            open.write(0, b"a").unwrap();
            open.sync_data().unwrap();
            open.write(1, b"b").unwrap();
            disk.cut_power();
            assert!(open.sync_data().is_err());
            disk.restore_power(&mut SeededRng::new(seed));
            assert!(open.len().is_err(), "the old process is gone");
            let mut found = [0; 2];
            disk.open(0).read(0, &mut found).unwrap();
            assert_eq!(found[0], b'a');
            lost += u32::from(found[1] != b'b');
        }
        assert!((1..20).contains(&lost), "{lost}");
    }
}
