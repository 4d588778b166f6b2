//! The formats of the record in the data directory.
//!
//! Format 1 is a format line, a CRC-32 and a [`SavedRecord`]. Format 2 is only read. It is a format line,
//! and then frames of a marker, a length, a CRC-32 and a [`SavedRecord`]. Each frame adds changes, and
//! replaces the other fields.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use memchr::memmem;
use prost::Message;
use switchyard_listener::system;
use switchyard_registry::replace_private_file_with;

use super::encoding::{encode, merge};
use crate::rooms::proto::{SavedRecord, join::Phase};
use crate::rooms::record::Record;

pub(super) const NAME: &str = "joins";
const FORMAT_1: &[u8] = b"switchyard joins 1\n";
const FORMAT_2: &[u8] = b"switchyard joins 2\n";
/// It is not valid UTF-8, so no stanza can imitate a frame.
const MARKER: &[u8] = b"\xff\xfeJ\xff";

/// Replaces the file. `body` is an encoded [`SavedRecord`].
pub(super) fn write(path: &Path, body: &[u8]) -> io::Result<()> {
    system::check_disk()?;
    replace_private_file_with(path, |file| {
        let checksum = crc32fast::hash(body).to_le_bytes();
        [FORMAT_1, &checksum, body]
            .iter()
            .try_for_each(|part| file.write_all(part))
    })
}

/// The file of `cluster`, with only the last change of each join and without passwords. Empty if there is
/// none.
pub(super) fn read(path: &Path, cluster: u64) -> io::Result<SavedRecord> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(SavedRecord::default()),
        read => read?,
    };
    let saved = match bytes.split_at_checked(FORMAT_1.len()) {
        Some((FORMAT_1, rest)) => decode_checked(rest),
        Some((FORMAT_2, rest)) => decode_frames(rest),
        _ => return Err(io::Error::other("its format is unknown")),
    };
    let mut saved = saved.ok_or_else(|| io::Error::other("it is damaged"))?;
    let mut record = Record::default();
    for change in saved.changes.drain(..) {
        merge(&mut record, change);
    }
    saved.changes = Vec::from_iter(record.since(0).map(|(_, change)| encode(change)));
    match saved.cluster == cluster {
        true => Ok(saved),
        false if count_joins(&saved) == 0 => Ok(SavedRecord::default()),
        false => Err(io::Error::other("the cluster was recovered since")),
    }
}

/// The number of joins that are in force.
pub(super) fn count_joins(saved: &SavedRecord) -> usize {
    let joins = saved.changes.iter().filter_map(|it| it.join.as_ref());
    joins.filter(|it| it.phase() != Phase::Leaving).count()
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

    fn read_bytes(bytes: &[u8]) -> io::Result<SavedRecord> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, bytes).unwrap();
        let saved = bytes.get(FORMAT_1.len()..).and_then(decode_checked);
        read(file.path(), saved.unwrap_or_default().cluster)
    }

    fn written(record: &SavedRecord) -> Vec<u8> {
        let dir = tempfile::tempdir().unwrap();
        write(&dir.path().join(NAME), &record.encode_to_vec()).unwrap();
        fs::read(dir.path().join(NAME)).unwrap()
    }

    #[test]
    fn golden_joins_keep_those_in_force_and_lose_their_passwords() {
        let has_password = |bytes: &[u8]| memmem::find(bytes, b"<password").is_some();
        let released = golden::read(NAME, &[]);
        let record = read_bytes(&released).unwrap();
        let joins = record.changes.iter().filter_map(|it| it.join.as_ref());
        assert_eq!(
            Vec::from_iter(joins.map(|it| (&*it.user, it.phase(), it.had_password))),
            [
                ("replayed@users.test/r", Phase::Replayed, false),
                ("joined@users.test/r", Phase::Joined, true),
            ]
        );
        assert!(has_password(&released) && !has_password(&written(&record)));
        assert_eq!(read_bytes(&written(&record)).unwrap(), record);
    }

    #[test]
    fn a_file_is_read_only_if_it_is_intact() {
        let record = SavedRecord {
            revision: 7,
            ..SavedRecord::default()
        };
        let intact = written(&record);
        assert_eq!(read_bytes(&intact).unwrap(), record);
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 1;
            assert!(read_bytes(&flipped).is_err(), "{at}");
            assert!(read_bytes(&intact[..at]).is_err(), "{at}");
        }
    }

    #[test]
    fn only_the_last_frame_of_format_2_may_be_torn() {
        let record = |revision, count| SavedRecord {
            revision,
            changes: vec![Default::default(); count],
            ..SavedRecord::default()
        };
        let frame = |revision| {
            let body = record(revision, 2).encode_to_vec();
            let (length, checksum) = (body.len() as u64, crc32fast::hash(&body));
            [
                MARKER,
                &length.to_le_bytes(),
                &checksum.to_le_bytes(),
                &body,
            ]
            .concat()
        };
        let intact = [1, 2, 3].map(frame).concat();
        let last_start = intact.len() - frame(3).len();
        assert_eq!(decode_frames(&intact), Some(record(3, 6)));
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 1;
            let expected = (at >= last_start).then(|| record(2, 4));
            assert_eq!(decode_frames(&flipped), expected, "{at}");
            if at >= last_start {
                assert_eq!(decode_frames(&intact[..at]), expected, "{at}");
            }
        }
    }
}
