//! Decides when the record is written, and keeps the disk away from the node's tasks.
//!
//! One write runs at a time, on a thread of its own. It reads the changes from the record, so nothing
//! queues up behind a stalled disk, and the runtime does not wait for it when the node stops.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use bytes::Bytes;
use prost::Message;
use switchyard_listener::internal::system;
use switchyard_registry::Registry;
use tokio::sync::{Mutex, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::bounces::saved_form;
use super::choice::latest_changes;
use super::file;
use super::writer::{ChangeSource, RecordWriter};
use crate::process::spawn_disk_job;
use crate::rooms::proto::{Change, SavedRecord};
use crate::rooms::replication::{REQUEST_BYTES, Replication};
use crate::timers::SAVE_TIMEOUT;

/// The pause after a write.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct RecordSaver {
    replication: Replication,
    registry: Registry,
    path: PathBuf,
    writer: Arc<Mutex<RecordWriter>>,
    /// The revision of the record that this node started with. Its own table can be behind that.
    first_revision: AtomicU64,
}

impl RecordSaver {
    pub(super) fn new(replication: Replication, registry: Registry, data_dir: &Path) -> Self {
        let path = data_dir.join(file::NAME);
        Self {
            replication,
            registry,
            writer: Arc::new(Mutex::new(RecordWriter::new(path.clone()))),
            path,
            first_revision: AtomicU64::new(0),
        }
    }

    /// Reads the file, and keeps it valid for the incarnation that this node is about to begin.
    pub(super) async fn load(&self) -> Option<SavedRecord> {
        let mut saved = file::read(&self.path).unwrap_or_else(|error| {
            self.warn_unused(&error.to_string());
            None
        });
        let boot = self.registry.boot_at_start();
        let stale = saved.take_if(|file| file.cluster != self.cluster() || file.boot < boot);
        if stale.is_some_and(|file| file.has_joins()) {
            self.warn_unused("the node has run or was recovered since");
        }
        let Some(mut saved) = saved else {
            let _missing = fs::remove_file(&self.path);
            return None;
        };
        (saved.boot, saved.changes) = (boot + 1, latest_changes(saved.changes));
        // A crash must not repeat them.
        let bounces = std::mem::take(&mut saved.bounces);
        self.report(self.renew(saved.encode_to_vec()).await);
        Some(SavedRecord { bounces, ..saved })
    }

    /// The [outdated](file::outdated) file, if there is one from before `revision`.
    pub(super) async fn load_outdated(&self, revision: u64) -> Option<SavedRecord> {
        let path = file::outdated(&self.path);
        let read = timeout(SAVE_TIMEOUT, self.write(move |_| file::read(&path))).await;
        let mut saved = read.ok()?.ok()??;
        saved.changes = latest_changes(saved.changes);
        (saved.cluster == self.cluster() && saved.revision < revision).then_some(saved)
    }

    async fn renew(&self, body: Vec<u8>) -> io::Result<()> {
        let path = self.path.clone();
        let writing = self.write(move |_| file::write_running(&path, [body]));
        timeout(SAVE_TIMEOUT, writing).await?
    }

    pub(super) fn start_at(&self, revision: u64) {
        self.first_revision.store(revision, Ordering::Relaxed);
    }

    /// The revision that the record in memory has reached.
    pub(super) fn revision(&self) -> u64 {
        self.registry
            .revision()
            .max(self.first_revision.load(Ordering::Relaxed))
    }

    /// Saves each change of the record. An empty record is saved too, because it outdates the other
    /// nodes' files and counts towards their majority.
    pub(super) async fn run(&self) -> Infallible {
        let mut incarnation = self.registry.incarnation();
        let (mut head, mut header) = (self.replication.head(), self.header(true));
        loop {
            // Without a lease, the node may begin its next incarnation at any time.
            let may_rejoin = incarnation.borrow_and_update().is_none();
            let (mut stamped, source) = (header.clone(), self.replication.clone());
            stamped.removals = self.recent_notices();
            let has_notices = !stamped.removals.is_empty();
            let updated = async {
                // The registry has stopped, or reports its own failure.
                let Ok(boot) = self.registry.latest_boot().await else {
                    return Ok(());
                };
                stamped.boot = boot + u64::from(may_rejoin);
                self.write(move |writer| writer.update(&stamped, &source, Instant::now()))
                    .await
            };
            self.report(updated.await);
            let due = self.writer.lock().await.due();
            let work = async {
                sleep(WRITE_INTERVAL).await;
                tokio::select! {
                    () = self.replication.changed(head) => {}
                    () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
                    () = self.notices_expired(), if has_notices => {}
                }
            };
            tokio::select! {
                () = work => {}
                Ok(()) = incarnation.changed() => {}
            }
            if head != self.replication.head() {
                (head, header) = (self.replication.head(), self.header(true));
            }
        }
    }

    /// Writes the file of a stopped node: the record, or the `unused` file that it started with.
    pub(super) async fn close(&self, unused: Option<SavedRecord>, bounces: &[Bytes]) {
        // A removal that falls due later is in a queue, where it would be missed.
        let removals = self.removals();
        let closed = async {
            let bounces = self.replication.hand_over_bounces(bounces).await;
            if self.registry.was_removed() {
                return self
                    .write(|writer| {
                        writer.discard();
                        Ok(())
                    })
                    .await;
            }
            let boot = self.registry.latest_boot().await?;
            let (header, source) = (
                SavedRecord {
                    boot,
                    removals: removals.clone(),
                    bounces: bounces.iter().filter_map(saved_form).collect(),
                    ..self.header(false)
                },
                self.replication.clone(),
            );
            self.write(move |writer| match unused {
                Some(file) => writer.close(
                    &SavedRecord {
                        boot,
                        changes: Vec::new(),
                        removals: file.removals.clone(),
                        bounces: header.bounces,
                        ..file
                    },
                    &file,
                ),
                None => {
                    // A full disk may still take the last changes.
                    let updated = writer.update(&header, &source, Instant::now());
                    writer.close(&header, &source).and(updated)
                }
            })
            .await
        };
        // This node may never start again, and the other may be stopping too. So both keep the
        // removals, and a user who has not joined again can be told twice.
        let (closed, _) = tokio::join!(
            timeout(SAVE_TIMEOUT, closed),
            timeout(SAVE_TIMEOUT, self.replication.hand_over(&removals))
        );
        self.report(closed.unwrap_or_else(|elapsed| Err(elapsed.into())));
    }

    fn recent_notices(&self) -> Vec<Bytes> {
        let rooms = &self.replication.rejoin.state.lock().rooms;
        rooms.recent_notices().cloned().collect()
    }

    async fn notices_expired(&self) {
        while !self.recent_notices().is_empty() {
            sleep(WRITE_INTERVAL).await;
        }
    }

    fn removals(&self) -> Vec<Bytes> {
        let rooms = &self.replication.rejoin.state.lock().rooms;
        rooms.notices.removals().cloned().collect()
    }

    async fn write<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut RecordWriter) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let mut writer = Arc::clone(&self.writer).lock_owned().await;
        let (done, result) = oneshot::channel();
        spawn_disk_job(file::NAME, move || drop(done.send(job(&mut writer))))?;
        result.await.map_err(io::Error::other)?
    }

    fn header(&self, was_running: bool) -> SavedRecord {
        SavedRecord {
            cluster: self.cluster(),
            revision: self.revision(),
            time: wall_clock(),
            was_running,
            ..SavedRecord::default()
        }
    }

    fn cluster(&self) -> u64 {
        self.registry.cluster_id().map_or(0, |id| id.0)
    }

    fn report(&self, written: io::Result<()>) {
        if let Err(error) = written {
            tracing::warn!(
                event = "room_record_save_failed",
                path = %self.path.display(), %error,
                "Cannot save the room joins"
            );
        }
    }

    pub(super) fn warn_unused(&self, reason: &str) {
        tracing::warn!(
            event = "room_record_unused",
            path = %self.path.display(), reason,
            "Ignoring the saved room joins"
        );
    }
}

impl SavedRecord {
    pub(super) fn age(&self) -> Duration {
        Duration::from_micros(wall_clock().saturating_sub(self.time))
    }

    pub(super) fn has_joins(&self) -> bool {
        self.changes.iter().any(|change| change.join.is_some())
    }
}

impl ChangeSource for SavedRecord {
    fn after(&self, position: u64) -> (u64, Vec<Change>) {
        let rest = self
            .changes
            .iter()
            .skip(usize::try_from(position).unwrap_or(usize::MAX));
        let mut bytes = 0;
        let part = rest.take_while(|change| {
            let has_room = bytes < REQUEST_BYTES;
            bytes += change.encoded_len();
            has_room
        });
        let changes = Vec::from_iter(part.cloned());
        (position + changes.len() as u64, changes)
    }

    fn has_all_after(&self, _: u64) -> bool {
        true
    }
}

impl ChangeSource for Replication {
    fn after(&self, position: u64) -> (u64, Vec<Change>) {
        self.changes_since(position, false)
    }

    fn has_all_after(&self, position: u64) -> bool {
        self.rejoin
            .state
            .lock()
            .rooms
            .record
            .has_all_after(position)
    }
}

/// Microseconds since 1970.
pub(super) fn wall_clock() -> u64 {
    let time = system::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
