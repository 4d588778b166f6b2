use std::fmt;
use std::fmt::Write;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Keeps a log line that anybody on the network can cause to one in a while.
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
    /// Whether to write the line now, and how many were not written since the last one.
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

/// Characters of a peer's text that a log line shows.
const MAX_CHARS: usize = 200;

/// Text that a peer had a say in, as a log may show it: on one line, in visible characters, and
/// not too much of it, so that nobody can forge a line, hide one or fill the disk.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Printable<'a>(pub(crate) &'a str);

impl fmt::Display for Printable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in self.0.chars().take(MAX_CHARS) {
            match character {
                '"' | '\'' | '\\' => f.write_char(character)?,
                // Escapes what does not print: control characters, line and paragraph separators,
                // marks that change the direction of the text.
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
