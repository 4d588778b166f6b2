//! The record in the data directory: a format line, a CRC-32 and a [`SavedRecord`].

use std::path::Path;
use std::{fs, io};

use prost::Message;
use switchyard_registry::internal::replace_private_file;

use crate::rooms::proto::SavedRecord;

pub(super) const NAME: &str = "joins";
const FORMAT: &[u8] = b"switchyard joins 1\n";

pub(super) fn write(path: &Path, record: &SavedRecord) -> io::Result<()> {
    let body = record.encode_to_vec();
    let checksum = crc32fast::hash(&body).to_le_bytes();
    replace_private_file(path, &[FORMAT, &checksum, &body].concat())
}

/// Reads and deletes the file, which is outdated as soon as the node runs.
pub(super) fn take(path: &Path) -> io::Result<Option<SavedRecord>> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    fs::remove_file(path)?;
    let rest = bytes.strip_prefix(FORMAT);
    let rest = rest.ok_or_else(|| io::Error::other("its format is unknown"))?;
    let (_, body) = rest
        .split_first_chunk()
        .filter(|(checksum, body)| u32::from_le_bytes(**checksum) == crc32fast::hash(body))
        .ok_or_else(|| io::Error::other("it is damaged"))?;
    Ok(Some(SavedRecord::decode(body)?))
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
        let mut record = take(&path).unwrap().unwrap();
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
        write(&path, &record).unwrap();
        assert_eq!(fs::read(&path).unwrap(), released);
    }

    #[test]
    fn contract_j4_a_file_is_read_once_and_only_if_it_is_intact() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(NAME);
        let record = SavedRecord {
            revision: 7,
            changes: vec![Default::default()],
            ..SavedRecord::default()
        };
        write(&path, &record).unwrap();
        let intact = fs::read(&path).unwrap();
        assert_eq!(take(&path).unwrap(), Some(record));
        assert_eq!(take(&path).unwrap(), None);
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped[..], &intact[..at]] {
                fs::write(&path, damaged).unwrap();
                assert!(take(&path).is_err() && !path.exists(), "{at}");
            }
        }
    }
}
