//! Bounds the log output that peers can cause: its rate, and the text that they control.

use std::fmt;
use std::fmt::Write;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Rate-limits a log line that remote peers can trigger to one per ten seconds.
#[derive(Debug, Default)]
pub struct LogLimit {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last: Option<Instant>,
    suppressed: u64,
}

const INTERVAL: Duration = Duration::from_secs(10);

impl LogLimit {
    /// Returns `None` if the line must be suppressed, or else the number suppressed since the last
    /// one.
    #[must_use]
    pub fn admit(&self) -> Option<u64> {
        let mut state = self.state.lock();
        if state.last.is_some_and(|last| last.elapsed() < INTERVAL) {
            state.suppressed += 1;
            return None;
        }
        state.last = Some(Instant::now());
        Some(std::mem::take(&mut state.suppressed))
    }
}

/// Characters of peer-controlled text shown in a log line.
const MAX_CHARS: usize = 200;

/// Displays peer-controlled text escaped and truncated, so that a peer cannot forge or hide a log
/// line, or fill the disk.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Printable<'a>(pub(crate) &'a str);

impl fmt::Display for Printable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in self.0.chars().take(MAX_CHARS) {
            match character {
                '"' | '\'' | '\\' => f.write_char(character)?,
                // Escapes control characters, line and paragraph separators, and bidi marks.
                other => write!(f, "{}", other.escape_debug())?,
            }
        }
        if self.0.chars().nth(MAX_CHARS).is_some() {
            f.write_char('…')?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_text_is_escaped_and_truncated() {
        let text = "a \"b\" \r\n2026 ERROR x\u{1b}[31m\u{85}\u{2028}\u{202e}é";
        assert_eq!(
            Printable(text).to_string(),
            "a \"b\" \\r\\n2026 ERROR x\\u{1b}[31m\\u{85}\\u{2028}\\u{202e}é"
        );
        let long = Printable(&"é".repeat(MAX_CHARS + 1)).to_string();
        assert_eq!(long, "é".repeat(MAX_CHARS) + "…");
        let fits = Printable(&"é".repeat(MAX_CHARS)).to_string();
        assert_eq!(fits, "é".repeat(MAX_CHARS));
    }
}
