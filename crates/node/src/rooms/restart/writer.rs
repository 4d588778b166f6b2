//! Keeps the file up to date with the record. Its methods block, and time is an input.
//!
//! Changes are appended. A rewrite drops the outdated ones, and the passwords of ended joins.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use prost::Message;
use switchyard_listener::internal::system;
use tokio::time::Instant;

use super::file::{self, PendingFrame};
use crate::rooms::proto::{Change, SavedRecord};

/// An ended join stays in the file for a second per so many bytes of it.
const REWRITE_BYTES_PER_SECOND: usize = 32 * 1024;
const MAX_REWRITE_DELAY: Duration = Duration::from_secs(600);
/// The file is also rewritten when it has doubled, and grown by this much.
const MIN_GROWTH: usize = 1024 * 1024;
/// Changes are collected for one write until they reach this size.
const PART_BYTES: usize = 64 * 1024;
/// The bounds of the pause after a failed rewrite.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

/// A record that can be read in parts, so that routing need not wait for the whole of it.
pub(super) trait ChangeSource {
    /// Some of the changes after `position`, and the position of the last. Empty at the end.
    fn after(&self, position: u64) -> (u64, Vec<Change>);

    /// False if it has forgotten an end after `position`.
    fn has_all_after(&self, position: u64) -> bool;
}

pub(super) struct RecordWriter {
    path: PathBuf,
    /// `None` if the file lacks a change up to `position`.
    file: Option<File>,
    position: u64,
    /// The size of the last rewrite, and of the changes since then.
    rewritten: usize,
    appended: usize,
    rewrite_at: Option<Instant>,
    /// The last header had removals, which name their users like a join.
    has_removals: bool,
    /// Replaces `rewrite_at` after a failed rewrite.
    retry_at: Option<Instant>,
    is_closed: bool,
}

/// Yields an encoded [`SavedRecord`] in parts, so that a large one is never in memory as a whole.
struct RecordEncoder<'a> {
    source: &'a dyn ChangeSource,
    /// The start of the next part. `None` after the last.
    next: Option<Vec<u8>>,
    /// These describe the parts so far.
    position: u64,
    bytes: usize,
    has_ends: bool,
}

impl RecordWriter {
    pub(super) const fn new(path: PathBuf) -> Self {
        Self {
            path,
            file: None,
            position: 0,
            rewritten: 0,
            appended: 0,
            rewrite_at: None,
            has_removals: false,
            retry_at: None,
            is_closed: false,
        }
    }

    /// When [`Self::update`] has work even without a change.
    pub(super) fn due(&self) -> Option<Instant> {
        self.retry_at.or(self.rewrite_at)
    }

    /// Saves `header` and the new changes. Of successive failures, only the first is returned.
    pub(super) fn update(
        &mut self,
        header: &SavedRecord,
        source: &dyn ChangeSource,
        now: Instant,
    ) -> io::Result<()> {
        if self.is_closed {
            return Ok(());
        }
        let mut changes = RecordEncoder::new(header, source, self.position);
        self.file = self.file.take().and_then(|file| append(file, &mut changes));
        // The changes that were not written may have ends too.
        changes.by_ref().for_each(drop);
        (self.position, self.appended) = (changes.position, self.appended + changes.bytes);
        let had_removals = std::mem::replace(&mut self.has_removals, !header.removals.is_empty());
        if self.file.is_none() || self.appended > self.rewritten.max(MIN_GROWTH) {
            self.rewrite_at = Some(now);
        } else if (changes.has_ends || had_removals) && self.rewrite_at.is_none() {
            self.rewrite_at = Some(now + self.rewrite_delay());
        }
        let (had_failed, mut result) = (self.retry_at.is_some(), Ok(()));
        if self.due().is_some_and(|at| at <= now) {
            result = self.rewrite(header, source);
            let delay = self.rewrite_delay().clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
            self.retry_at = result.is_err().then_some(now + delay);
        }
        // A file that has missed an end would put its user back into the room.
        if self.file.is_none()
            && changes.has_ends
            && fs::rename(&self.path, file::outdated(&self.path)).is_err()
        {
            let _missing = fs::remove_file(&self.path);
        }
        if had_failed { Ok(()) } else { result }
    }

    /// Writes the file of a stopped node. Later updates do nothing.
    pub(super) fn close(
        &mut self,
        header: &SavedRecord,
        source: &dyn ChangeSource,
    ) -> io::Result<()> {
        self.is_closed = true;
        file::write_stopped(&self.path, RecordEncoder::new(header, source, 0))?;
        self.remove_outdated();
        Ok(())
    }

    /// Deletes the file. Later updates do nothing.
    pub(super) fn discard(&mut self) {
        self.is_closed = true;
        let _missing = fs::remove_file(&self.path);
        self.remove_outdated();
    }

    fn remove_outdated(&self) {
        let _missing = fs::remove_file(file::outdated(&self.path));
    }

    /// Changes that arrive meanwhile are appended again, so that an end causes the next rewrite.
    fn rewrite(&mut self, header: &SavedRecord, source: &dyn ChangeSource) -> io::Result<()> {
        let mut body = RecordEncoder::new(header, source, 0);
        let written = file::write_running(&self.path, &mut body);
        // The pause after a failure depends on the full size.
        body.by_ref().for_each(drop);
        (self.rewritten, self.appended) = (body.bytes, 0);
        written?;
        self.remove_outdated();
        self.file = Some(OpenOptions::new().write(true).open(&self.path)?);
        self.rewrite_at = None;
        Ok(())
    }

    fn rewrite_delay(&self) -> Duration {
        let seconds = (self.rewritten + self.appended) / REWRITE_BYTES_PER_SECOND;
        Duration::from_secs(seconds as u64).min(MAX_REWRITE_DELAY)
    }
}

/// `None` after a failure, which may leave part of a frame, if `changes` lacks an end, and if `file`
/// was deleted or replaced.
fn append(file: File, changes: &mut RecordEncoder<'_>) -> Option<File> {
    system::check_disk().ok()?;
    let (source, start) = (changes.source, changes.position);
    let frame = PendingFrame::append(&file, changes).ok()?;
    if !source.has_all_after(start) {
        return None;
    }
    frame.commit().ok()?;
    file.sync_data().ok()?;
    (file.metadata().ok()?.nlink() > 0).then_some(file)
}

impl<'a> RecordEncoder<'a> {
    /// Encodes `header` and the changes after `position`.
    fn new(header: &SavedRecord, source: &'a dyn ChangeSource, position: u64) -> Self {
        Self {
            source,
            next: Some(header.encode_to_vec()),
            position,
            bytes: 0,
            has_ends: false,
        }
    }
}

impl Iterator for RecordEncoder<'_> {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let mut part = self.next.take()?;
        while part.len() < PART_BYTES
            && let (position, changes) = self.source.after(self.position)
            && !changes.is_empty()
        {
            self.position = position;
            self.has_ends |= changes.iter().any(|change| change.join.is_none());
            // Protobuf reads concatenated messages as one.
            let record = SavedRecord {
                changes,
                ..SavedRecord::default()
            };
            part.append(&mut record.encode_to_vec());
        }
        // A short part is the last, because a busy record has new changes after every write.
        self.next = (part.len() >= PART_BYTES).then(Vec::new);
        self.bytes += part.len();
        Some(part)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;
    use crate::rooms::proto::Join;
    use crate::rooms::restart::choice::latest_changes;

    /// Joins, numbered from 0, that end in the order of their arrival.
    struct Churn {
        /// A join's entry is emptied when it ends.
        log: Vec<Option<(u64, bool)>>,
        /// Where each join is in `log`.
        joins: Vec<usize>,
        ended: usize,
        /// The position of the last end that was dropped from `log`.
        forgotten: u64,
        now: Instant,
    }

    impl ChangeSource for Churn {
        fn after(&self, position: u64) -> (u64, Vec<Change>) {
            let entries = self.log[position as usize..].iter().flatten();
            let changes = entries.map(|(time, is_join)| Change {
                time: *time,
                join: is_join.then(|| Join {
                    presence: vec![b'x'; 200].into(),
                    ..Join::default()
                }),
                ..Change::default()
            });
            (self.log.len() as u64, changes.collect())
        }

        fn has_all_after(&self, position: u64) -> bool {
            self.forgotten <= position
        }
    }

    impl Churn {
        fn start(dir: &Path) -> (Self, RecordWriter) {
            let churn = Self {
                log: Vec::new(),
                joins: Vec::new(),
                ended: 0,
                forgotten: 0,
                now: Instant::now(),
            };
            (churn, RecordWriter::new(dir.join(file::NAME)))
        }

        /// Ten seconds pass.
        fn step(
            &mut self,
            writer: &mut RecordWriter,
            joins: usize,
            leaves: usize,
        ) -> io::Result<()> {
            for _ in 0..joins {
                self.log.push(Some((self.joins.len() as u64, true)));
                self.joins.push(self.log.len() - 1);
            }
            for _ in 0..leaves {
                self.log[self.joins[self.ended]] = None;
                self.log.push(Some((self.ended as u64, false)));
                self.ended += 1;
            }
            self.now += Duration::from_secs(10);
            let header = SavedRecord {
                time: 1,
                ..SavedRecord::default()
            };
            writer.update(&header, self, self.now)
        }

        /// Checks that the file restores the joins in force. Returns how many others it still has.
        fn check(&self, writer: &RecordWriter) -> usize {
            let joins = |changes: &[Change]| {
                BTreeSet::from_iter(
                    changes
                        .iter()
                        .filter(|change| change.join.is_some())
                        .map(|change| change.time as usize),
                )
            };
            let changes = file::read(&writer.path).unwrap().unwrap().changes;
            let lingering = joins(&changes).range(..self.ended).count();
            assert!(
                joins(&latest_changes(changes))
                    .into_iter()
                    .eq(self.ended..self.joins.len())
            );
            lingering
        }
    }

    #[test]
    fn contract_j4_a_large_record_with_churn_is_rewritten_once_in_ten_minutes() {
        let dir = tempfile::tempdir().unwrap();
        let (mut churn, mut writer) = Churn::start(dir.path());
        churn.step(&mut writer, 100_000, 0).unwrap();
        assert_eq!(writer.due(), None);
        let first = fs::metadata(&writer.path).unwrap();
        for round in 1..=60 {
            churn.step(&mut writer, 100, 100).unwrap();
            let file = fs::metadata(&writer.path).unwrap();
            assert!(file.ino() == first.ino() && file.len() < first.len() + round * 100 * 250);
        }
        assert_eq!(churn.check(&writer), 6000);
        churn.step(&mut writer, 0, 0).unwrap();
        assert_eq!((churn.check(&writer), writer.due()), (0, None));
    }

    #[test]
    fn contract_j4_a_burst_of_changes_is_appended_unless_an_end_is_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let (mut churn, mut writer) = Churn::start(dir.path());
        churn.step(&mut writer, 80_000, 0).unwrap();
        churn.step(&mut writer, 70_000, 1).unwrap();
        assert_eq!(churn.check(&writer), 1);

        churn.log[churn.joins[1]] = None;
        churn.log.push(None);
        (churn.ended, churn.forgotten) = (2, churn.log.len() as u64);
        churn.step(&mut writer, 1, 0).unwrap();
        assert_eq!(churn.check(&writer), 0);
    }

    #[test]
    fn contract_j4_a_failing_disk_never_leaves_an_ended_join_to_restore() {
        let dir = tempfile::tempdir().unwrap();
        let (mut churn, mut writer) = Churn::start(dir.path());
        churn.step(&mut writer, 5, 0).unwrap();
        // Rewrites fail, but appends work.
        let obstacle = writer.path.with_extension("new");
        fs::create_dir(&obstacle).unwrap();
        assert!(churn.step(&mut writer, 1, 1).is_err());
        assert_eq!(churn.check(&writer), 1);
        // Appends fail too.
        writer.file = Some(File::open(&writer.path).unwrap());
        churn.step(&mut writer, 1, 0).unwrap();
        assert!(writer.path.exists());
        churn.step(&mut writer, 0, 1).unwrap();
        assert!(!writer.path.exists() && writer.due().is_some());

        fs::remove_dir(&obstacle).unwrap();
        churn.step(&mut writer, 0, 0).unwrap();
        assert_eq!((churn.check(&writer), writer.due()), (0, None));
    }
}
