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
    pub fn from_file_contents(contents: &[u8]) -> Result<Self, &'static str> {
        let text = decode(contents);
        let text = std::str::from_utf8(&text).map_err(|_| "the file is not UTF-8")?;
        let mut lines: Vec<_> = text
            .split(['\r', '\n'])
            .filter(|line| !line.is_empty())
            .collect();
        if lines.len() > 1 {
            lines.retain(|line| !line.trim().is_empty());
        }
        match lines[..] {
            [] => Err("the file is empty"),
            [line] => Ok(Self::new(line)),
            _ => Err("the file has more than one line: it must contain only the secret"),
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

/// The UTF-8 bytes of a text file, without its byte order mark. UTF-16 with a byte order mark,
/// which Windows PowerShell writes, is converted. Other contents are returned unchanged.
fn decode(contents: &[u8]) -> Cow<'_, [u8]> {
    let converted = match contents {
        [0xEF, 0xBB, 0xBF, text @ ..] => return Cow::Borrowed(text),
        [0xFF, 0xFE, text @ ..] => from_utf16(text, u16::from_le_bytes),
        [0xFE, 0xFF, text @ ..] => from_utf16(text, u16::from_be_bytes),
        _ => None,
    };
    converted.map_or(Cow::Borrowed(contents), Cow::Owned)
}

fn from_utf16(text: &[u8], unit: fn([u8; 2]) -> u16) -> Option<Vec<u8>> {
    let units = text.chunks(2).map(|pair| pair.try_into().ok().map(unit));
    let units: Vec<u16> = units.collect::<Option<_>>()?;
    String::from_utf16(&units).ok().map(String::into_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_l4_debug_output_hides_the_secret() {
        assert_eq!(format!("{:?}", Secret::new("hunter2")), "Secret(***)");
    }
}
