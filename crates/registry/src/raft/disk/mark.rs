//! The mark that detects a lost last transaction of the log.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::private_file;

/// The number of the log's last durable transaction, stored in a separate file.
///
/// After a crash, a damaged last transaction looks incomplete, and the log falls back to the
/// previous one. Raft would then lose a vote or an entry that it has already acknowledged. The mark
/// detects this. It also stops 0.4.0, which does not read the journal, from losing what is there.
///
/// It is written after each transaction and never synced. It survives a killed process. After a
/// power loss it may name an earlier transaction, which weakens the check but never rejects a valid
/// log.
#[derive(Debug)]
pub(super) struct HighWaterMark {
    file: File,
}

/// The number in big-endian order, followed by its CRC-32.
const MARK_LENGTH: usize = 8 + 4;

impl HighWaterMark {
    /// Opens the mark at `path` and returns its value. Creates it with `number` if it is missing.
    ///
    /// # Errors
    ///
    /// If the file cannot be read or written, or is damaged.
    pub(super) fn open(path: &Path, number: u64) -> io::Result<(Self, u64)> {
        let open = OpenOptions::new().read(true).write(true).open(path);
        match open {
            Ok(file) => {
                let number = read_mark(&file)?;
                Ok((Self { file }, number))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok((Self::create(path, number)?, number))
            }
            Err(error) => Err(error),
        }
    }

    /// Creates the file under a temporary name, so a crash leaves either a complete one or none.
    fn create(path: &Path, number: u64) -> io::Result<Self> {
        let temporary = path.with_extension("mark-new");
        let file = private_file::create(&temporary)?;
        let mark = Self { file };
        mark.raise(number)?;
        private_file::commit(&mark.file, &temporary, path)?;
        private_file::sync_directory(path)?;
        Ok(mark)
    }

    /// Records that transaction `number` is on disk.
    pub(super) fn raise(&self, number: u64) -> io::Result<()> {
        let number = number.to_be_bytes();
        let mut bytes = [0; MARK_LENGTH];
        bytes[..8].copy_from_slice(&number);
        bytes[8..].copy_from_slice(&crc32fast::hash(&number).to_be_bytes());
        private_file::before_write()?;
        self.file.write_all_at(&bytes, 0)
    }
}

fn read_mark(file: &File) -> io::Result<u64> {
    let damaged = || {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "it contains no transaction number",
        )
    };
    if file.metadata()?.len() != MARK_LENGTH as u64 {
        return Err(damaged());
    }
    let mut bytes = [0; MARK_LENGTH];
    file.read_exact_at(&mut bytes, 0)?;
    let (number, crc) = bytes.split_first_chunk::<8>().ok_or_else(damaged)?;
    if crc != crc32fast::hash(number).to_be_bytes() {
        return Err(damaged());
    }
    Ok(u64::from_be_bytes(*number))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_mark_persists_and_detects_damage() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mark");
        let (mark, number) = HighWaterMark::open(&path, 5).unwrap();
        assert_eq!(number, 5);
        mark.raise(6).unwrap();
        assert_eq!(HighWaterMark::open(&path, 9).unwrap().1, 6);
        let bytes = fs::read(&path).unwrap();
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            fs::write(&path, &damaged).unwrap();
            HighWaterMark::open(&path, 9).unwrap_err();
            fs::write(&path, &bytes[..at]).unwrap();
            HighWaterMark::open(&path, 9).unwrap_err();
        }
    }
}
