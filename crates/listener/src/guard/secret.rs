//! Shared secrets, and decoding of the files that hold them.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

/// A shared secret, which no log, error or `Debug` output ever shows (contract L4).
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Arc<str>);

impl Secret {
    /// Wraps `secret`.
    #[must_use]
    pub fn new(secret: &str) -> Self {
        Self(secret.into())
    }

    /// Parses a file that holds the secret on one line. A byte order mark, line endings and blank
    /// lines are dropped. Spaces on the line are part of the secret.
    ///
    /// # Errors
    ///
    /// Describes what is wrong with the file, without quoting it.
    pub fn from_file_contents(contents: &[u8]) -> Result<Self, String> {
        let text = decode_text(contents)?;
        let mut lines: Vec<_> = text
            .split(['\r', '\n'])
            .filter(|line| !line.is_empty())
            .collect();
        if lines.len() > 1 {
            lines.retain(|line| !line.trim().is_empty());
        }
        match lines[..] {
            [] => Err("the file is empty".to_owned()),
            [line] => Ok(Self::new(line)),
            _ => Err("the file has more than one line: it must contain only the secret".to_owned()),
        }
    }

    /// The secret in clear text. Never log it.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(***)")
    }
}

/// The text of a file in UTF-8, or in UTF-16 with a byte order mark, which Windows PowerShell writes.
///
/// # Errors
///
/// Says how to save the file, without quoting it.
pub fn decode_text(contents: &[u8]) -> Result<Cow<'_, str>, String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(contents);
    let cause = if text.contains('\0') {
        "the file has NUL bytes, as UTF-16 without a byte order mark does".to_owned()
    } else if is_malformed {
        let valid = text.split(char::REPLACEMENT_CHARACTER).next();
        let line = valid.unwrap_or_default().split('\n').count();
        format!("line {line} has a character in another encoding")
    } else {
        return Ok(text);
    };
    Err(format!("{cause}: save the file as UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_l4_debug_output_hides_the_secret() {
        assert_eq!(format!("{:?}", Secret::new("hunter2")), "Secret(***)");
    }
}
