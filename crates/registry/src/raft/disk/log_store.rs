//! Implements openraft's log storage on a dedicated thread.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::fs::File;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{io, thread};

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AnyError, LogState, OptionalSend, RaftLogReader, StorageIOError};
use parking_lot::Mutex;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::data_dir::LOG;
use super::environment::RegistryEnvironment;
use super::log_db::LogDb;
use super::log_error::LogDbError;
use super::snapshot::SnapshotFile;
use super::stall::DiskStall;
use crate::raft::type_config::{LogEntry, LogId, StorageError, TypeConfig, Vote};

/// openraft's log store: a handle to the thread that owns the [`LogDb`].
///
/// Raft's safety relies on two properties:
///
/// - Jobs run in the order sent, so a vote and an append are never reordered.
/// - A job completes only after its transaction is on disk.
#[derive(Debug, Clone)]
pub(crate) struct LogStore {
    jobs: JobRunner,
    committed: Arc<Mutex<CommitIndex>>,
    /// Raft's latest vote. It is set before any other node can learn of that vote.
    vote: Arc<Mutex<Option<Vote>>>,
    /// The last entries on the disk. Raft reads each again at once, to replicate and to apply it.
    tail: Arc<Mutex<VecDeque<LogEntry>>>,
    /// Where the log ended when it was opened.
    pub(crate) opened_at: Option<LogId>,
    /// Duration of each append in seconds, including its fsync.
    pub(crate) fsync_time: Histogram,
    pub(crate) stall: DiskStall,
    snapshot: Option<SnapshotFile>,
    lost: Option<LogId>,
}

/// Raft's latest commit index since the start. The storage thread fetches it before each job.
#[derive(Debug, Default)]
struct CommitIndex {
    latest: Option<LogId>,
    /// Whether that thread will wake up by itself, to flush.
    is_flush_due: bool,
}

impl CommitIndex {
    /// Passes the index to `db`. Returns whether that has something to flush.
    fn pass_to(&mut self, db: &mut LogDb) -> bool {
        if self.latest.is_some() {
            db.save_committed(self.latest);
        }
        self.is_flush_due = db.wants_flush();
        self.is_flush_due
    }
}

/// Where jobs run.
#[derive(Debug, Clone)]
enum JobRunner {
    /// On the storage thread.
    Thread(mpsc::Sender<Job>),
    /// On a task; see [`RegistryEnvironment::has_threads`].
    Task(UnboundedSender<Job>),
}

type Work = Box<dyn FnOnce(&mut LogDb) + Send>;

enum Job {
    Write(Work),
    /// Writes nothing, so a stalled disk delays it only behind another job.
    Read(Work),
    Close(oneshot::Sender<()>),
}

/// The thread that owns the log has exited. `AnyError::new` puts this type's name in the message.
#[derive(Debug, thiserror::Error)]
#[error("the storage thread has ended")]
struct Ended;

/// How long redb may lack the commit index and the journal's entries while the log is idle.
const FLUSH_DELAY: Duration = Duration::from_millis(100);
const TAIL_ENTRIES: usize = 8;

impl LogStore {
    /// Starts the storage thread. It exits and releases `lock` when the store is closed or the last
    /// handle is dropped.
    pub(crate) fn start(db: LogDb, lock: File) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel();
        let store = Self::new(JobRunner::Thread(jobs), &db);
        let (stall, committed) = (store.stall.clone(), Arc::clone(&store.committed));
        thread::Builder::new()
            .name("registry-log".to_owned())
            .spawn(move || {
                let closer = run(db, &queue, &stall, &committed);
                drop(lock);
                if let Some(closer) = closer {
                    let _ = closer.send(());
                }
            })?;
        Ok(store)
    }

    /// Like [`Self::start`], with a task in place of the thread.
    pub(crate) fn start_task(
        db: LogDb,
        lock: File,
        environment: Arc<dyn RegistryEnvironment>,
    ) -> Self {
        let (jobs, queue) = unbounded_channel();
        let store = Self::new(JobRunner::Task(jobs), &db);
        let (stall, committed) = (store.stall.clone(), Arc::clone(&store.committed));
        tokio::spawn(async move {
            let closer = run_task(db, queue, &stall, &committed, &*environment).await;
            drop(lock);
            if let Some(closer) = closer {
                let _ = closer.send(());
            }
        });
        store
    }

    fn new(jobs: JobRunner, db: &LogDb) -> Self {
        Self {
            jobs,
            committed: Arc::default(),
            vote: Arc::default(),
            tail: Arc::default(),
            opened_at: db.last(),
            fsync_time: Histogram::new(exponential_buckets(0.000_25, 2.0, 16)),
            stall: DiskStall::default(),
            snapshot: db.snapshot.clone(),
            lost: db.lost(),
        }
    }

    /// Whether a log that ends at `last` lacks committed entries that this node has
    /// [lost](LogDb::rewind). A node with such a log must not be elected with this node's vote.
    pub(crate) fn lacks_lost_entries(&self, last: Option<LogId>) -> bool {
        last < self.lost
    }

    /// Whether this node may lack the entries that it has `acknowledged`, because it has
    /// [lost](LogDb::rewind) them to a snapshot that their leader will send again.
    pub(crate) fn is_excused(&self, acknowledged: u64) -> bool {
        self.lost.is_some_and(|lost| acknowledged < lost.index)
    }

    /// The latest commit index since the start, or 0.
    pub(crate) fn committed(&self) -> u64 {
        self.committed
            .lock()
            .latest
            .map_or(0, |log_id| log_id.index)
    }

    /// The vote that this node holds. Raft's metrics can show an earlier one.
    pub(crate) fn vote(&self) -> Option<Vote> {
        *self.vote.lock()
    }

    /// The entries of `range`, if the tail has its first.
    fn recent(&self, range: &impl RangeBounds<u64>) -> Option<Vec<LogEntry>> {
        let (Bound::Included(&first), tail) = (range.start_bound(), self.tail.lock()) else {
            return None;
        };
        let start = tail.iter().position(|it| it.log_id.index == first)?;
        let entries = (tail.range(start..)).take_while(|it| range.contains(&it.log_id.index));
        Some(entries.cloned().collect())
    }

    /// Runs `job` on the storage thread.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut LogDb) -> Result<T, LogDbError> + Send + 'static,
    ) -> Result<T, AnyError> {
        self.submit(Job::Write, job).await
    }

    /// Like [`Self::call`], for a job that removes entries.
    async fn remove(
        &self,
        job: impl FnOnce(&mut LogDb) -> Result<(), LogDbError> + Send + 'static,
    ) -> Result<(), AnyError> {
        let tail = Arc::clone(&self.tail);
        self.call(move |db| {
            tail.lock().clear();
            job(db)
        })
        .await
    }

    /// Like [`Self::call`], for a job that does not write to the disk.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut LogDb) -> Result<T, LogDbError> + Send + 'static,
    ) -> Result<T, AnyError> {
        self.submit(Job::Read, job).await
    }

    async fn submit<T: Send + 'static>(
        &self,
        kind: fn(Work) -> Job,
        job: impl FnOnce(&mut LogDb) -> Result<T, LogDbError> + Send + 'static,
    ) -> Result<T, AnyError> {
        let (sender, receiver) = oneshot::channel();
        let job = kind(Box::new(move |db| {
            // The job runs even if the caller has stopped waiting.
            let _ = sender.send(job(db).map_err(|error| db.with_cause(error)));
        }));
        self.jobs.send(job).map_err(|error| AnyError::new(&error))?;
        match receiver.await {
            // `AnyError::new` would prefix the message with the error's type name.
            Ok(result) => result.map_err(AnyError::error),
            Err(_) => Err(AnyError::new(&Ended)),
        }
    }

    /// Runs [`LogDb::scrub`] on the log in the data directory `dir`.
    pub(crate) async fn scrub(
        &self,
        dir: &Path,
        environment: Arc<dyn RegistryEnvironment>,
    ) -> Result<(), AnyError> {
        let path = dir.join(LOG);
        self.call(move |db| db.scrub(&path, |path, node| environment.open_log(path, node)))
            .await
    }

    /// Stops the storage thread, and waits until the files are closed.
    pub(crate) async fn close(&self) {
        let (closer, closed) = oneshot::channel();
        if self.jobs.send(Job::Close(closer)).is_ok() {
            let _ = closed.await;
        }
    }
}

// === impl JobRunner ===

impl JobRunner {
    fn send(&self, job: Job) -> Result<(), Ended> {
        match self {
            Self::Thread(jobs) => jobs.send(job).map_err(|_| Ended),
            Self::Task(jobs) => jobs.send(job).map_err(|_| Ended),
        }
    }
}

/// Like [`run`], for a simulated disk.
async fn run_task(
    mut db: LogDb,
    mut queue: UnboundedReceiver<Job>,
    stall: &DiskStall,
    committed: &Mutex<CommitIndex>,
    environment: &dyn RegistryEnvironment,
) -> Option<oneshot::Sender<()>> {
    let closer = loop {
        let is_flush_due = committed.lock().pass_to(&mut db);
        let job = match is_flush_due {
            true => timeout(FLUSH_DELAY, queue.recv()).await,
            false => Ok(queue.recv().await),
        };
        committed.lock().pass_to(&mut db);
        match job.unwrap_or_else(|_| Some(Job::Write(Box::new(flush)))) {
            Some(Job::Read(job)) => job(&mut db),
            Some(Job::Write(job)) => {
                stall.step();
                environment.disk_ready().await;
                job(&mut db);
                stall.step();
            }
            Some(Job::Close(closer)) => break Some(closer),
            None => break None,
        }
    };
    environment.disk_ready().await;
    flush(&mut db);
    closer
}

/// The storage thread's loop. Returns the sender to notify once the files are closed.
fn run(
    mut db: LogDb,
    queue: &mpsc::Receiver<Job>,
    stall: &DiskStall,
    committed: &Mutex<CommitIndex>,
) -> Option<oneshot::Sender<()>> {
    loop {
        let is_flush_due = committed.lock().pass_to(&mut db);
        let job = if is_flush_due {
            queue.recv_timeout(FLUSH_DELAY)
        } else {
            queue.recv().map_err(|_| RecvTimeoutError::Disconnected)
        };
        committed.lock().pass_to(&mut db);
        match job {
            Ok(Job::Read(job) | Job::Write(job)) => stall.during(|| job(&mut db)),
            Err(RecvTimeoutError::Timeout) => stall.during(|| flush(&mut db)),
            Ok(Job::Close(closer)) => {
                flush(&mut db);
                return Some(closer);
            }
            Err(RecvTimeoutError::Disconnected) => {
                flush(&mut db);
                return None;
            }
        }
    }
}

/// Brings redb up to date. A failure loses no data, so it is left to the next append to stop Raft.
fn flush(db: &mut LogDb) {
    if let Err(error) = db.flush() {
        let error = db.with_cause(error);
        tracing::warn!(
            event = "commit_index_write_failed",
            %error,
            "Cannot write the committed index"
        );
    }
}

// === impl for openraft ===

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>, StorageError> {
        if let Some(entries) = self.recent(&range) {
            return Ok(entries);
        }
        let range: (Bound<u64>, Bound<u64>) =
            (range.start_bound().cloned(), range.end_bound().cloned());
        let entries = self.read(move |db| db.entries(range)).await;
        entries.map_err(|error| StorageIOError::read_logs(error).into())
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        let state = self
            .read(|db| {
                Ok(LogState {
                    last_purged_log_id: db.purged(),
                    last_log_id: db.last(),
                })
            })
            .await;
        state.map_err(|error| StorageIOError::read_logs(error).into())
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        let vote = *vote;
        *self.vote.lock() = Some(vote);
        let saved = self.call(move |db| db.save_vote(vote)).await;
        saved.map_err(|error| StorageIOError::write_vote(error).into())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        let vote = self.read(|db| db.read_vote()).await;
        let vote = vote.inspect(|vote| *self.vote.lock() = *vote);
        vote.map_err(|error| StorageIOError::read_vote(error).into())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        let mut shared = self.committed.lock();
        shared.latest = committed;
        if shared.is_flush_due {
            return Ok(());
        }
        self.jobs
            .send(Job::Read(Box::new(|_| {})))
            .map_err(|error| StorageIOError::write_logs(AnyError::new(&error)).into())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        let committed = self.read(|db| Ok(db.committed())).await;
        committed.map_err(|error| StorageIOError::read_logs(error).into())
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<TypeConfig>,
    ) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<LogEntry> = entries.into_iter().collect();
        let (fsync_time, tail) = (self.fsync_time.clone(), Arc::clone(&self.tail));
        let job = Job::Write(Box::new(move |db| {
            let start = Instant::now();
            let appended = db.append(&entries).map_err(|error| db.with_cause(error));
            fsync_time.observe(start.elapsed().as_secs_f64());
            if appended.is_ok() {
                let mut tail = tail.lock();
                tail.extend(entries);
                let older = tail.len().saturating_sub(TAIL_ENTRIES);
                tail.drain(..older);
            }
            callback.log_io_completed(appended.map_err(io::Error::other));
        }));
        self.jobs
            .send(job)
            .map_err(|error| StorageIOError::write_logs(AnyError::new(&error)).into())
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        let truncated = self.remove(move |db| db.truncate(log_id.index)).await;
        truncated.map_err(|error| StorageIOError::write_logs(error).into())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        // openraft purges the log while another task still stores the snapshot that it has received.
        if let Some(snapshot) = &self.snapshot {
            let stored = self.stall.wait_for(snapshot.until_covers(log_id)).await;
            stored.map_err(|error| StorageIOError::write_snapshot(None, AnyError::error(error)))?;
        }
        let purged = self.remove(move |db| db.purge(log_id)).await;
        purged.map_err(|error| StorageIOError::write_logs(error).into())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use redb::backends::InMemoryBackend;
    use redb::{BackendError, StorageBackend};

    use super::*;

    /// A disk whose writes fail once `is_full` is set.
    #[derive(Debug, Default)]
    struct FullDisk {
        file: InMemoryBackend,
        is_full: Arc<AtomicBool>,
    }

    impl FullDisk {
        fn has_room(&self) -> io::Result<()> {
            match self.is_full.load(Ordering::Relaxed) {
                true => Err(io::ErrorKind::StorageFull.into()),
                false => Ok(()),
            }
        }
    }

    impl StorageBackend for FullDisk {
        fn len(&self) -> Result<u64, BackendError> {
            self.file.len()
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
            self.file.read(offset, out)
        }

        fn set_len(&self, len: u64) -> Result<(), BackendError> {
            self.has_room()?;
            self.file.set_len(len)
        }

        fn sync_data(&self) -> Result<(), BackendError> {
            self.has_room()?;
            self.file.sync_data()
        }

        fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
            self.has_room()?;
            self.file.write(offset, data)
        }
    }

    #[tokio::test]
    async fn every_failure_reports_the_original_disk_error() {
        let disk = FullDisk::default();
        let is_full = Arc::clone(&disk.is_full);
        let lock = tempfile::tempfile().unwrap();
        let store = LogStore::start(
            LogDb::open_on(disk, InMemoryBackend::new(), 1).unwrap(),
            lock,
        )
        .unwrap();
        is_full.store(true, Ordering::Relaxed);
        for _ in 0..2 {
            let error = store.call(LogDb::next_boot).await.unwrap_err().to_string();
            assert_eq!(error, format!("I/O error: {}", io::ErrorKind::StorageFull));
        }
    }
}
