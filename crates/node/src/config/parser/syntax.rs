//! TOML syntax errors, and recovery from them so that one run also reports the other problems.

use toml::de::DeTable;

use super::diagnostics::Diagnostics;

/// The name of a character that an editor shows as a space, or not at all.
pub(super) fn invisible(character: char) -> Option<String> {
    let name = match character {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
        '\u{200b}' | '\u{2060}' => "a zero-width space",
        '\u{feff}' => "a byte order mark",
        _ if character.is_whitespace() && !character.is_ascii() => "a non-ASCII space",
        _ => return None,
    };
    Some(format!("{name} (U+{:04X})", u32::from(character)))
}

/// Reports the syntax errors of `text`. Returns valid TOML with the same byte offsets, in which the
/// faulty lines are blank. `None` if an error affects more than one `key = value` line: further
/// checks would then mislead.
pub(crate) fn check_syntax(text: &str, diagnostics: &Diagnostics) -> Option<String> {
    if text.trim().is_empty() {
        diagnostics.error(None, "the file is empty".to_owned());
        return None;
    }
    let mut repaired = text.to_owned();
    let (_, errors) = DeTable::parse_recoverable(text);
    let mut reported = Vec::new();
    for error in &errors {
        // Unlike `Display`, the message never quotes the line, which may hold a secret.
        let message = error.message();
        let span = error.span().unwrap_or_default();
        let before = &text.as_bytes()[..span.start.min(text.len())];
        let start = memchr::memrchr(b'\n', before).map_or(0, |end| end + 1);
        let line = text[start..].lines().next().unwrap_or_default();
        // Further errors of a line follow from its first.
        if reported.contains(&start) {
            continue;
        }
        reported.push(start);
        let message = match line.chars().find_map(invisible) {
            _ if line.contains('\r') => {
                "a line ends in CR: save the file with LF or CRLF".to_owned()
            }
            _ if line.starts_with("```") => "this is a Markdown fence: remove it".to_owned(),
            Some(name) => format!("{message}; the line contains {name}"),
            // The parser infers the type of an unquoted value from its first character.
            None if message.starts_with("invalid boolean")
                || message.starts_with("invalid float") =>
            {
                "the value is neither a number nor true or false: text needs quotes".to_owned()
            }
            None => message.to_owned(),
        };
        diagnostics.error(Some(span.start), message);
        if let Some((key, _)) = line.split_once('=')
            && !key.contains(['[', '{'])
            && !line.contains('\r')
        {
            diagnostics.record_dropped_key(key.trim());
            repaired.replace_range(start..start + line.len(), &" ".repeat(line.len()));
        }
    }
    let is_valid = errors.is_empty() || DeTable::parse(&repaired).is_ok();
    is_valid.then_some(repaired)
}
