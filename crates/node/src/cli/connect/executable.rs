//! Finds out, without running it, whether a command is bound to fail at `exec`.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

/// Linux reads no more of a script's first line.
const MAX_FIRST_LINE: u64 = 256;

/// Fails with the reason if `program` or its interpreter is missing or not executable.
pub(super) fn check(program: &OsStr) -> Result<(), String> {
    let Some(path) = find(program).map_err(|error| named(program, &error))? else {
        return Ok(());
    };
    let line = first_line(&path).unwrap_or_default();
    let Some(line) = line.strip_prefix(b"#!") else {
        return Ok(());
    };
    let words = line.split(|it| matches!(it, b' ' | b'\t'));
    let mut words = words.filter(|it| !it.is_empty()).map(OsStr::from_bytes);
    let Some(interpreter) = words.next() else {
        return Ok(());
    };
    let fault = |name: &OsStr, error| match name.as_bytes().ends_with(b"\r") {
        true => format!("{}: its first line ends with CR LF", program.display()),
        false => format!("{}: interpreter {}", program.display(), named(name, &error)),
    };
    check_file(interpreter.as_ref()).map_err(|error| fault(interpreter, error))?;
    let is_env = Path::new(interpreter).ends_with("env");
    let is_plain = |it: &OsStr| !it.as_bytes().starts_with(b"-") && !it.as_bytes().contains(&b'=');
    match words.next().filter(|it| is_env && is_plain(it)) {
        Some(name) => find(name).map(drop).map_err(|error| fault(name, error)),
        None => Ok(()),
    }
}

fn named(name: &OsStr, error: &io::Error) -> String {
    format!("{}: {error}", name.display())
}

/// The file that `execvp` would run. `None` without `PATH`, whose default depends on the C library.
fn find(program: &OsStr) -> io::Result<Option<PathBuf>> {
    if program.as_bytes().contains(&b'/') {
        return check_file(program.as_ref()).map(|()| Some(program.into()));
    }
    let Some(directories) = std::env::var_os("PATH") else {
        return Ok(None);
    };
    let mut failure = io::Error::new(ErrorKind::NotFound, "No such file in PATH");
    for path in std::env::split_paths(&directories).map(|it| it.join(program)) {
        match check_file(&path) {
            Ok(()) => return Ok(Some(path)),
            Err(error) if path.is_file() => failure = error,
            Err(_) => {}
        }
    }
    Err(failure)
}

fn check_file(path: &Path) -> io::Result<()> {
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let denied = |error| io::Error::other(format!("not executable: {}", io::Error::from(error)));
    access(path, Access::EXEC_OK).map_err(denied)
}

/// A binary need not be readable.
fn first_line(path: &Path) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    File::open(path)?
        .take(MAX_FIRST_LINE)
        .read_to_end(&mut start)?;
    // A line without its end may be cut within a name.
    start.truncate(start.iter().position(|it| *it == b'\n').unwrap_or(0));
    Ok(start)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_what_exec_would_refuse_fails() {
        let dir = tempfile::tempdir().unwrap();
        let script = dir.path().join("script");
        for (text, mode, expected) in [
            ("#!/bin/sh -e\n", 0o755, ""),
            ("#! /usr/bin/env sh\n", 0o755, ""),
            ("#!/usr/bin/env -S sh -e\n", 0o755, ""),
            ("echo no interpreter\n", 0o755, ""),
            ("#!/bin/sh\n", 0o644, "not executable"),
            ("#!/bin/sh\r\n", 0o755, "CR LF"),
            ("#!/missing/sh\n", 0o755, "interpreter /missing/sh: No such"),
            ("#!/usr/bin/env missing\n", 0o755, "missing: No such file"),
        ] {
            fs::write(&script, text).unwrap();
            fs::set_permissions(&script, Permissions::from_mode(mode)).unwrap();
            let error = check(script.as_os_str()).err().unwrap_or_default();
            let is_expected = error.contains(expected) && error.is_empty() == expected.is_empty();
            assert!(is_expected, "{text:?}: {error}");
        }
        assert_eq!(check("sh".as_ref()), Ok(()));
        assert!(check("".as_ref()).is_err() && check(dir.path().as_os_str()).is_err());
    }
}
