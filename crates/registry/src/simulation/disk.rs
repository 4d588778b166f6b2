use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use super::rng::SeededRng;

/// The file of one node's log, on a disk that loses what was not synced when the power goes.
///
/// Clones are of the same file. The power goes at [`Self::cut_power`], or at a write in the middle
/// of something after [`Self::cut_power_after`]; from then on nothing reaches the disk. What was
/// written since the last sync is kept, lost or torn, each write for itself.
#[derive(Debug, Clone, Default)]
pub(super) struct SimulatedDisk(Arc<Mutex<File>>);

#[derive(Debug, Default)]
struct File {
    /// What survives for certain.
    durable: Vec<u8>,
    /// What the process reads: `durable` and `unsynced`.
    current: Vec<u8>,
    unsynced: Vec<Write>,
    /// Writes that are left before the power goes.
    writes_until_cut: Option<u32>,
    /// Counts the times that the power came back: who opened the file before has lost it.
    boot: u32,
    is_off: bool,
}

#[derive(Debug, Clone)]
enum Write {
    Length(usize),
    Data { at: usize, bytes: Vec<u8> },
}

/// The file, as one process has opened it.
#[derive(Debug)]
pub(super) struct DiskHandle {
    disk: SimulatedDisk,
    boot: u32,
}

/// What a disk writes at once, or not at all.
const SECTOR: usize = 512;

// === impl Platter ===

impl SimulatedDisk {
    /// Opens the file.
    pub(super) fn open(&self) -> DiskHandle {
        DiskHandle {
            disk: self.clone(),
            boot: self.0.lock().boot,
        }
    }

    /// The power goes now.
    pub(super) fn cut_power(&self) {
        self.0.lock().is_off = true;
    }

    /// Puts what another disk holds, all of it synced, in the place of this file, in one go.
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

    /// A new disk takes the place of the one that has lost its power.
    pub(super) fn replace(&self) {
        let mut file = self.0.lock();
        let boot = file.boot;
        *file = File {
            boot,
            is_off: true,
            ..File::default()
        };
    }

    /// The power goes at the write that comes after `writes` more, in the middle of a transaction
    /// most of the time.
    pub(super) fn cut_power_after(&self, writes: u32) {
        self.0.lock().writes_until_cut = Some(writes);
    }

    /// The power does not go after all, if it has not yet.
    pub(super) fn keep_power(&self) {
        self.0.lock().writes_until_cut = None;
    }

    /// True once the power has gone.
    pub(super) fn is_off(&self) -> bool {
        self.0.lock().is_off
    }

    /// The power is back. `rng` says what became of each write that was not synced.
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
    /// Applies the write to what is on disk; past its end, where a change of length was lost, there
    /// is nothing to write to.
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

    /// The first sectors of it.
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
        // What was under way when the power went may have got to the disk.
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

// === impl OpenPlatter ===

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
        Ok(self.with(|file| Ok(file.current.len() as u64))?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.with(|file| {
            let at = usize::try_from(offset).map_err(io::Error::other)?;
            let source = file.current.get(at..at + out.len());
            let source = source.ok_or(io::ErrorKind::UnexpectedEof)?;
            out.copy_from_slice(source);
            Ok(())
        })?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let length = usize::try_from(len).map_err(io::Error::other)?;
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
        let at = usize::try_from(offset).map_err(io::Error::other)?;
        let bytes = data.to_owned();
        Ok(self.with(|file| file.write(Write::Data { at, bytes }))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::disk::LogDb;

    const NODE: u64 = 7;

    /// Whatever was said to be written is there after a power cut at any write: the count of lives
    /// stands for all the records, which go the same way.
    #[test]
    fn acknowledged_writes_survive_a_power_cut_at_any_write() {
        for seed in 0..60 {
            let mut rng = SeededRng::new(seed);
            let disk = SimulatedDisk::default();
            let mut last_boot = 0;
            drop(LogDb::open_on(disk.open(), NODE).unwrap());
            for _ in 0..4 {
                let mut db = LogDb::open_on(disk.open(), NODE).unwrap();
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
            let mut db = LogDb::open_on(disk.open(), NODE).unwrap();
            assert!(db.next_boot().unwrap() > last_boot, "seed {seed}");
        }
    }

    #[test]
    fn only_unsynced_writes_can_be_lost() {
        let mut lost = 0;
        for seed in 0..20 {
            let disk = SimulatedDisk::default();
            let open = disk.open();
            open.set_len(2).unwrap();
            open.write(0, b"a").unwrap();
            open.sync_data().unwrap();
            open.write(1, b"b").unwrap();
            disk.cut_power();
            assert!(open.sync_data().is_err());
            disk.restore_power(&mut SeededRng::new(seed));
            assert!(open.len().is_err(), "the old process is gone");
            let mut found = [0; 2];
            disk.open().read(0, &mut found).unwrap();
            assert_eq!(found[0], b'a');
            lost += u32::from(found[1] != b'b');
        }
        assert!((1..20).contains(&lost), "{lost}");
    }
}
