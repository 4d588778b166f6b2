//! The events in the data directory: a format line, and then a length, a CRC-32 and an [`Event`]
//! for each change. Changes are appended, and the file is replaced when it has grown too long.

use std::borrow::Borrow;
use std::convert::Infallible;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use switchyard_listener::system::{self, spawn_blocking};
use switchyard_registry::replace_private_file;
use tokio::time::{sleep, timeout};

use super::log::{EventLog, pause_for};
use super::proto::Event;
use super::timeline::{Retention, Scope};

const NAME: &str = "events";
const FORMAT: &[u8] = b"switchyard events 1\n";
const MAX_RECORDS: usize = 2 * Retention::DEFAULT.max_events();
/// More than any file that a node writes.
const MAX_FILE_BYTES: u64 = 32 * 1024 * 1024;
const MAX_RECORD_BYTES: usize = 8 * 1024;
/// The least time between two writes.
const PAUSE: Duration = Duration::from_millis(20);
/// Appended events are synced once no further one has come for this long.
const SYNC_DELAY: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps the file up to date with an [`EventLog`].
#[derive(Clone)]
pub(crate) struct EventFile {
    log: EventLog,
    writer: Arc<Mutex<Writer>>,
}

struct Writer {
    path: PathBuf,
    /// `None` if the next write must replace the file.
    file: Option<File>,
    records: usize,
    /// The position of the log up to which the file has the changes.
    position: u64,
    has_failed: bool,
}

impl EventFile {
    /// Adds the saved events to `log`, as far as they are intact.
    pub(crate) fn open(log: EventLog, data_dir: &Path) -> Self {
        let (path, mut events) = (data_dir.join(NAME), Vec::new());
        if let Err(error) = read(&path, &mut events) {
            tracing::warn!(
                event = "events_damaged",
                file = %path.display(), %error, kept = events.len(),
                "Some saved events cannot be read"
            );
        }
        log.merge(events);
        let writer = Arc::new(Mutex::new(Writer {
            path,
            file: None,
            records: 0,
            position: 0,
            has_failed: false,
        }));
        Self { log, writer }
    }

    pub(crate) async fn run(self) -> Infallible {
        let (mut position, mut is_synced) = (self.log.position(), true);
        loop {
            let changed = self.log.changed(position, Scope::All);
            if is_synced {
                changed.await;
                is_synced = false;
            } else {
                is_synced = timeout(SYNC_DELAY, changed).await.is_err();
            }
            position = self.log.position();
            let Some(bytes) = self.write(is_synced).await else {
                is_synced = false;
                sleep(RETRY_INTERVAL).await;
                continue;
            };
            sleep(PAUSE + pause_for(bytes)).await;
        }
    }

    /// Makes all events durable, before the node stops.
    pub(crate) async fn save(&self) {
        self.write(true).await;
    }

    /// The number of bytes written, or `None` after a failure.
    async fn write(&self, syncs: bool) -> Option<usize> {
        let this = self.clone();
        system::disk_ready().await;
        let writing = spawn_blocking(move || {
            let mut writer = this.writer.lock();
            let written = writer.write(&this.log, syncs);
            let had_failed = std::mem::replace(&mut writer.has_failed, written.is_err());
            if let (Err(error), false) = (&written, had_failed) {
                tracing::warn!(
                    event = "events_save_failed",
                    file = %writer.path.display(), %error,
                    "Cannot save the events"
                );
            }
            written.ok()
        });
        writing.await.ok()?
    }
}

impl Writer {
    fn write(&mut self, log: &EventLog, syncs: bool) -> io::Result<usize> {
        let (position, changes) = log.since(self.position, Scope::All);
        // A failed append may leave part of a record, so the file is kept only after a success.
        let file = self.file.take();
        let Some(mut file) = file.filter(|_| self.records + changes.len() <= MAX_RECORDS) else {
            let (position, all) = log.since(0, Scope::All);
            if all.is_empty() {
                return Ok(0);
            }
            let bytes = [FORMAT, &encode(&all)].concat();
            system::check_disk()?;
            replace_private_file(&self.path, &bytes)?;
            self.file = Some(OpenOptions::new().append(true).open(&self.path)?);
            (self.position, self.records) = (position, all.len());
            return Ok(bytes.len());
        };
        let bytes = encode(&changes);
        system::check_disk()?;
        file.write_all(&bytes)?;
        if syncs {
            file.sync_data()?;
        }
        (self.file, self.position) = (Some(file), position);
        self.records += changes.len();
        Ok(bytes.len())
    }
}

fn encode(events: &[impl Borrow<Event>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for body in events.iter().map(|it| it.borrow().encode_to_vec()) {
        bytes.extend((body.len() as u32).to_le_bytes());
        bytes.extend(crc32fast::hash(&body).to_le_bytes());
        bytes.extend(body);
    }
    bytes
}

/// Adds each intact record to `events`, also if it fails because others are damaged.
fn read(path: &Path, events: &mut Vec<Event>) -> io::Result<()> {
    let mut bytes = Vec::new();
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file?.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?,
    };
    let records = bytes.strip_prefix(FORMAT);
    let mut rest = records.ok_or_else(|| io::Error::other("its format is unknown"))?;
    let mut outcome = Ok(());
    while let Some((_, after_first_byte)) = rest.split_first() {
        if let Some((event, next)) = decode(rest) {
            events.push(event);
            rest = next;
        } else {
            outcome = outcome.and_then(|()| Err(io::Error::other("it is damaged")));
            rest = after_first_byte;
        }
    }
    outcome
}

/// The record at the start of `bytes`, and what follows it.
fn decode(bytes: &[u8]) -> Option<(Event, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (checksum, rest) = rest.split_first_chunk()?;
    let length = u32::from_le_bytes(*length) as usize;
    let (body, rest) = rest.split_at_checked(length)?;
    let is_intact = (1..=MAX_RECORD_BYTES).contains(&length)
        && u32::from_le_bytes(*checksum) == crc32fast::hash(body);
    Some((Event::decode(is_intact.then_some(body)?).ok()?, rest))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn event(number: u64) -> Event {
        Event {
            id: number.to_string(),
            time_ms: number,
            domain: "a.example".to_owned(),
            ..Event::default()
        }
    }

    #[test]
    fn golden_events_are_read_whole_and_written_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let (path, released) = (dir.path().join(NAME), crate::golden::read(NAME, &[]));
        fs::write(&path, &released).unwrap();
        let mut records = Vec::new();
        read(&path, &mut records).unwrap();
        assert_eq!([FORMAT, &encode(&records)].concat(), released);
        let log = EventFile::open(EventLog::default(), dir.path()).log;
        let events = log.recent(Some("muc.test"), usize::MAX);
        assert_eq!(
            Vec::from_iter(events.iter().map(|event| (&*event.kind, &*event.cause))),
            [
                ("connected", ""),
                ("connected", ""),
                ("disconnected", "closed by the component"),
                ("takeover", "closed by the component"),
                ("disconnected", "its node is stopping"),
            ]
        );
    }

    #[test]
    fn a_damaged_byte_costs_one_event() {
        let dir = tempfile::tempdir().unwrap();
        let (path, all) = (dir.path().join(NAME), [1, 2, 3].map(event));
        let intact = [FORMAT, &encode(&all)].concat();
        for at in FORMAT.len()..intact.len() {
            let (mut damaged, mut events) = (intact.clone(), Vec::new());
            damaged[at] ^= 1;
            fs::write(&path, damaged).unwrap();
            assert!(read(&path, &mut events).is_err(), "{at}");
            assert!(
                events.len() == 2 && events.iter().all(|it| all.contains(it)),
                "{at}"
            );
        }
    }

    #[test]
    fn the_file_stays_bounded_and_has_the_latest_events() {
        let dir = tempfile::tempdir().unwrap();
        let file = EventFile::open(EventLog::default(), dir.path());
        for batch in 0..100 {
            file.log
                .merge((0..100).map(|it| event(100 * batch + it)).collect());
            file.writer.lock().write(&file.log, false).unwrap();
        }
        let mut saved = Vec::new();
        read(&dir.path().join(NAME), &mut saved).unwrap();
        assert!(saved.len() <= MAX_RECORDS);
        let reopened = EventFile::open(EventLog::default(), dir.path()).log;
        let expected: Vec<_> = (9000..10_000).map(event).collect();
        assert_eq!(reopened.recent(None, usize::MAX), expected);
    }
}
