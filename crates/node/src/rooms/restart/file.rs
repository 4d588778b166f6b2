//! The formats of the record in the data directory.
//!
//! A stopped node leaves format 1, which release 0.3.0 reads too: a format line, a CRC-32 and a
//! [`SavedRecord`]. A running node keeps format 2: a format line, and then frames of a marker, a
//! length, a CRC-32 and a [`SavedRecord`]. Each frame adds changes, and replaces the other fields.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use memchr::memmem;
use prost::Message;
use switchyard_listener::internal::system;
use switchyard_registry::internal::replace_private_file_with;

use crate::rooms::proto::SavedRecord;

pub(super) const NAME: &str = "joins";
const STOPPED_FORMAT: &[u8] = b"switchyard joins 1\n";
const RUNNING_FORMAT: &[u8] = b"switchyard joins 2\n";
/// It is not valid UTF-8, so no stanza can imitate a frame.
const MARKER: &[u8] = b"\xff\xfeJ\xff";
const FRAME_HEADER_LEN: usize = MARKER.len() + size_of::<u64>() + size_of::<u32>();

/// The name of a file that lacks the end of a join. It is never restored, and only says whom to tell
/// if the record is lost.
pub(super) fn outdated(path: &Path) -> PathBuf {
    path.with_extension("outdated")
}

/// Replaces the file with one of format 1. `body` yields the parts of an encoded [`SavedRecord`].
pub(super) fn write_stopped(
    path: &Path,
    body: impl IntoIterator<Item = Vec<u8>>,
) -> io::Result<()> {
    system::check_disk()?;
    replace_private_file_with(path, |file| {
        let start = STOPPED_FORMAT.len() + size_of::<u32>();
        let (_, checksum) = write_body(file, start as u64, body)?;
        file.write_all_at(&[STOPPED_FORMAT, &checksum.to_le_bytes()].concat(), 0)
    })
}

/// Replaces the file with one of format 2, to which frames can be appended.
pub(super) fn write_running(
    path: &Path,
    body: impl IntoIterator<Item = Vec<u8>>,
) -> io::Result<()> {
    system::check_disk()?;
    replace_private_file_with(path, |file| {
        file.write_all_at(RUNNING_FORMAT, 0)?;
        PendingFrame::append(file, body)?.commit()
    })
}

/// A frame whose header is not written yet. Readers ignore it, like one that a crash has cut off.
pub(super) struct PendingFrame<'a> {
    file: &'a File,
    start: u64,
    header: Vec<u8>,
}

impl<'a> PendingFrame<'a> {
    /// `file` must not be in append mode, in which Linux ignores offsets.
    pub(super) fn append(
        file: &'a File,
        body: impl IntoIterator<Item = Vec<u8>>,
    ) -> io::Result<Self> {
        let start = file.metadata()?.len();
        let (length, checksum) = write_body(file, start + FRAME_HEADER_LEN as u64, body)?;
        let header = [MARKER, &length.to_le_bytes(), &checksum.to_le_bytes()].concat();
        Ok(Self {
            file,
            start,
            header,
        })
    }

    pub(super) fn commit(self) -> io::Result<()> {
        self.file.write_all_at(&self.header, self.start)
    }
}

/// Returns the length and the CRC-32 of `body`.
fn write_body(
    file: &File,
    start: u64,
    body: impl IntoIterator<Item = Vec<u8>>,
) -> io::Result<(u64, u32)> {
    let (mut length, mut checksum) = (0, crc32fast::Hasher::new());
    for part in body {
        file.write_all_at(&part, start + length)?;
        checksum.update(&part);
        length += part.len() as u64;
    }
    Ok((length, checksum.finalize()))
}

/// `None` if there is no file.
pub(super) fn read(path: &Path) -> io::Result<Option<SavedRecord>> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let record = match bytes.split_at_checked(STOPPED_FORMAT.len()) {
        Some((STOPPED_FORMAT, rest)) => decode_checked(rest),
        Some((RUNNING_FORMAT, rest)) => decode_frames(rest),
        _ => return Err(io::Error::other("its format is unknown")),
    };
    record
        .map(Some)
        .ok_or_else(|| io::Error::other("it is damaged"))
}

/// A crash can cut off only the last frame, because each is synced before the next. After other
/// damage, the intact frames would bring ended joins back.
fn decode_frames(bytes: &[u8]) -> Option<SavedRecord> {
    let (mut record, mut rest) = first_frame(bytes)?;
    while let Some((mut next, after)) = first_frame(rest) {
        record.changes.append(&mut next.changes);
        next.changes = record.changes;
        (record, rest) = (next, after);
    }
    let is_last = memmem::find_iter(rest, MARKER).all(|at| first_frame(&rest[at..]).is_none());
    is_last.then_some(record)
}

fn first_frame(bytes: &[u8]) -> Option<(SavedRecord, &[u8])> {
    let (length, rest) = bytes.strip_prefix(MARKER)?.split_first_chunk()?;
    let length = usize::try_from(u64::from_le_bytes(*length))
        .ok()
        .filter(|length| *length > 0)?;
    let (checked, rest) = rest.split_at_checked(length.checked_add(size_of::<u32>())?)?;
    Some((decode_checked(checked)?, rest))
}

fn decode_checked(bytes: &[u8]) -> Option<SavedRecord> {
    let (checksum, body) = bytes.split_first_chunk()?;
    (u32::from_le_bytes(*checksum) == crc32fast::hash(body))
        .then(|| SavedRecord::decode(body).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;
    use crate::rooms::JoinChange;
    use crate::rooms::replication::{decode, encode};

    #[test]
    fn golden_joins_are_read_whole_and_written_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let (path, released) = (dir.path().join(NAME), golden::read(NAME, &[]));
        fs::write(&path, &released).unwrap();
        let mut record = read(&path).unwrap().unwrap();
        let changes = Vec::from_iter(record.changes.drain(..).filter_map(decode));
        let describe = |change: &JoinChange| match change {
            JoinChange::Put(join, _) => {
                let (user, has_password) = (&join.occupant.user, join.presence.has_password());
                format!("{user} {:?} {has_password}", join.phase)
            }
            JoinChange::End(..) => "ended".to_owned(),
        };
        assert_eq!(
            Vec::from_iter(changes.iter().map(describe)),
            [
                "ended",
                "replayed@users.test/r Replayed false",
                "joined@users.test/r Joined true",
                "requested@users.test/r Requested false",
                "refused@users.test/r Refused false",
            ]
        );
        record.changes = changes.into_iter().map(encode).collect();
        write_stopped(&path, [record.encode_to_vec()]).unwrap();
        assert_eq!(fs::read(&path).unwrap(), released);
    }

    #[test]
    fn contract_j4_a_file_is_read_only_if_it_is_intact() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(NAME);
        let record = SavedRecord {
            revision: 7,
            changes: vec![Default::default()],
            ..SavedRecord::default()
        };
        write_stopped(&path, [record.encode_to_vec()]).unwrap();
        let intact = fs::read(&path).unwrap();
        assert_eq!(read(&path).unwrap(), Some(record));
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped[..], &intact[..at]] {
                fs::write(&path, damaged).unwrap();
                assert!(read(&path).is_err(), "{at}");
            }
        }
    }

    #[test]
    fn contract_j4_a_crash_during_a_write_loses_only_that_write() {
        let record = |revision, count| SavedRecord {
            revision,
            changes: vec![Default::default(); count],
            was_running: true,
            ..SavedRecord::default()
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        let contents = || fs::read(&file).unwrap();
        let append = |revision| {
            let body = record(revision, 2).encode_to_vec();
            PendingFrame::append(file.as_file(), body.chunks(3).map(Vec::from)).unwrap()
        };
        append(1).commit().unwrap();
        append(2).commit().unwrap();
        let (last_start, last) = (contents().len(), append(3));
        assert_eq!(decode_frames(&contents()), Some(record(2, 4)));
        last.commit().unwrap();
        let intact = contents();
        assert_eq!(decode_frames(&intact), Some(record(3, 6)));
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 1;
            if at < last_start {
                assert_eq!(decode_frames(&flipped), None, "{at}");
                continue;
            }
            let zeroed = [&intact[..at], &[0; 64]].concat();
            for torn in [&intact[..at], &zeroed, &flipped] {
                assert_eq!(decode_frames(torn), Some(record(2, 4)), "{at}");
            }
        }
    }
}
