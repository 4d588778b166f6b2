use std::env::VarError;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use switchyard_listener::Secret;

use super::section::Section;
use super::syntax::invisible;
use super::value::{Parsed, Value, string};

/// Longest secret that is read from a file, in bytes.
const MAX_LEN: usize = 4096;

/// Why a file does not give a secret. Names neither the file nor what is in it: the one could
/// be a secret by mistake, the other is one.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SecretFileError {
    #[error("{0}")]
    Contents(&'static str),
    #[error("it is not a file")]
    NotAFile,
    #[error("the file is longer than {MAX_LEN} bytes: it must contain only the secret")]
    TooLong,
    #[error("the file cannot be read: {0}")]
    Unreadable(#[from] io::Error),
}

/// The secret in the file that `value` names, which belongs to `key`. Warns if others than its owner and group can
/// read or write the file.
pub(crate) fn secret_file(key: &str, section: &Section<'_>, value: Value<'_>) -> Parsed<Secret> {
    if let Some(secret) = section.problems().snapshot().secret(value.at()) {
        return Ok(secret);
    }
    let name = string(value)?;
    let path = section.directory_for(name).join(name);
    let (secret, mode) = read_secret_file(&path).or_else(|error| value.complain(error))?;
    if mode & 0o006 != 0 {
        let message = "the file is world-readable or world-writable: run chmod o-rw";
        section.warn(value.at(), key, message);
    }
    section
        .problems()
        .snapshot()
        .keep_secret(value.at(), &secret);
    Ok(secret)
}

/// The secret in the environment variable that `value` names.
pub(crate) fn secret_env(value: Value<'_>) -> Parsed<Secret> {
    let fault = match std::env::var(string(value)?) {
        Ok(secret) if !secret.is_empty() => return Ok(Secret::new(&secret)),
        Ok(_) => "empty",
        Err(VarError::NotPresent) => "not set",
        Err(VarError::NotUnicode(_)) => "not UTF-8",
    };
    value.complain(format_args!(
        "the environment variable that it names is {fault}"
    ))
}

/// The secret that the file at `path` holds, and the file's mode. The end of its line does not belong to it.
pub(crate) fn read_secret_file(path: &Path) -> Result<(Secret, u32), SecretFileError> {
    // Before it is opened: to open a pipe would wait for its other end.
    let metadata = std::fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(SecretFileError::NotAFile);
    }
    let mut text = Vec::new();
    let at_most = u64::try_from(MAX_LEN + 1).unwrap_or(u64::MAX);
    File::open(path)?.take(at_most).read_to_end(&mut text)?;
    if text.len() > MAX_LEN {
        return Err(SecretFileError::TooLong);
    }
    let secret = Secret::from_file_contents(&text).map_err(SecretFileError::Contents)?;
    Ok((secret, metadata.permissions().mode()))
}

/// Reports why `secret` may not be what the operator intended, without printing it. `value` is the secret as written,
/// or the name of its file or variable.
pub(crate) fn check_secret(key: &str, section: &Section<'_>, value: Value<'_>, secret: &str) {
    let warn = |message: &str| section.warn(value.at(), key, message);
    if secret.trim() != secret {
        warn(
            "the secret starts or ends with whitespace, which is kept: remove it unless it is intended",
        );
    }
    if let Some(name) = secret.chars().find_map(invisible) {
        warn(&format!(
            "the secret contains {name}, which is kept: remove it unless it is intended"
        ));
    }
    let Some(substitution) = value.substitution().filter(|it| it.text == secret) else {
        return;
    };
    if substitution.is_whole {
        section.note(
            value.at(),
            key,
            "environment variable substitution changed this secret",
        );
    } else if !substitution.names.is_empty() {
        warn(
            "environment variable substitution changed part of this secret; for a literal ${, write $${",
        );
    } else if substitution.has_escape {
        warn("substitution changed this secret: $${ is read as ${");
    }
    if substitution.has_literal {
        section.note(
            value.at(),
            key,
            "the secret has a ${ that starts no variable reference; it is used literally",
        );
    }
}
