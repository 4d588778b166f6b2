//! The latest appends to the log. A redb transaction writes many pages, and a record here only one.

use prost::Message;
use redb::StorageBackend;

use super::log_error::LogDbError;
use crate::pb::peer as pb;
use crate::raft::codec::InvalidMessage;
use crate::raft::type_config::LogEntry;

const SLOTS: usize = 64;
/// Each record has its own sectors, so a torn write cannot damage an earlier one.
const SLOT_BYTES: usize = 8 * 1024;
/// The size of the file.
pub(crate) const JOURNAL_BYTES: usize = SLOTS * SLOT_BYTES;

/// A file of slots, each with one numbered transaction that redb may not have yet.
///
/// A slot has a CRC-32 and a length, and then that many bytes: the number and the length-delimited
/// entries. The first slot follows redb's last transaction. Slots with earlier numbers are free.
#[derive(Debug)]
pub(super) struct Journal {
    file: Box<dyn StorageBackend>,
    /// The number of slots in use.
    pub(super) used: usize,
}

impl Journal {
    /// Opens `file`, and returns the entries of the transactions that follow number `after`.
    pub(super) fn open(
        file: impl StorageBackend,
        after: u64,
    ) -> Result<(Self, Vec<LogEntry>), LogDbError> {
        if file.len()? < JOURNAL_BYTES as u64 {
            file.set_len(JOURNAL_BYTES as u64)?;
        }
        // A killed process may have left a record that is not on the disk yet.
        file.sync_data()?;
        let (mut bytes, mut entries, mut used) = (vec![0; JOURNAL_BYTES], Vec::new(), 0);
        file.read(0, &mut bytes)?;
        for (index, slot) in bytes.chunks(SLOT_BYTES).enumerate() {
            let Some((number, mut encoded)) = record(slot).filter(|it| it.0 > after) else {
                continue;
            };
            let found = after + used as u64;
            if (index, number) != (used, found + 1) {
                let expected = number;
                return Err(LogDbError::Truncated { found, expected });
            }
            while !encoded.is_empty() {
                let entry = pb::Entry::decode_length_delimited(&mut encoded);
                entries.push(entry.map_err(InvalidMessage::from)?.try_into()?);
            }
            used += 1;
        }
        let file = Box::new(file);
        Ok((Self { file, used }, entries))
    }

    /// Stores `entries` durably as transaction `number`. False if there is no room for them.
    pub(super) fn append(&mut self, number: u64, entries: &[LogEntry]) -> Result<bool, LogDbError> {
        let mut body = number.to_le_bytes().to_vec();
        for entry in entries {
            body.extend(pb::Entry::from(entry).encode_length_delimited_to_vec());
        }
        let head = [crc32fast::hash(&body), body.len() as u32].map(u32::to_le_bytes);
        let slot = [head.as_flattened(), &body].concat();
        if self.used == SLOTS || slot.len() > SLOT_BYTES {
            return Ok(false);
        }
        self.file.write((self.used * SLOT_BYTES) as u64, &slot)?;
        self.file.sync_data()?;
        self.used += 1;
        Ok(true)
    }

    /// Frees all slots, once redb has their entries.
    pub(super) fn emptied(self) -> Self {
        Self { used: 0, ..self }
    }

    /// Overwrites all slots, which must be free.
    pub(super) fn erase(&self) -> Result<(), LogDbError> {
        self.file.write(0, &vec![0; JOURNAL_BYTES])?;
        Ok(self.file.sync_data()?)
    }
}

/// The number and the encoded entries in `slot`, if it is intact.
fn record(slot: &[u8]) -> Option<(u64, &[u8])> {
    let (checksum, rest) = slot.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let body = rest.get(..u32::from_le_bytes(*length) as usize)?;
    let (number, entries) = body.split_first_chunk()?;
    let is_intact = u32::from_le_bytes(*checksum) == crc32fast::hash(body);
    is_intact.then_some((u64::from_le_bytes(*number), entries))
}
