//! The history of a run: the faults and the logs of all processes, in one file.

use std::env;
use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::sync::LazyLock;

use super::process::Process;
use super::world::elapsed;

/// The file's name in the run's temporary directory.
pub(super) const FILE_NAME: &str = "history";

static FILE: LazyLock<File> = LazyLock::new(|| {
    File::create(env::temp_dir().join(FILE_NAME)).expect("cannot create the history")
});

/// Adds a line to the history, in the name of the calling process.
pub fn note(text: impl Display) {
    record(Process::current().name(), &text.to_string());
}

pub(super) fn record(process: &str, text: &str) {
    for line in text.lines() {
        let line = match line.split_once("Z ") {
            Some((time, rest)) if time.starts_with("2030-") => rest.trim_start(),
            _ => line,
        };
        let line = format!("{:8.3} {process:<10} {line}\n", elapsed().as_secs_f64());
        let written = (&*FILE).write_all(line.as_bytes());
        written.expect("cannot write the history");
    }
}
