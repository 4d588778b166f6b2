//! Encoding and TOML syntax errors, and recovery from them so that one run also reports the other
//! problems.

use std::io;
use std::ops::Range;

use toml::de::DeTable;
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

use super::diagnostics::Diagnostics;

/// Decodes a configuration file as UTF-8.
pub(crate) fn decode(contents: Vec<u8>) -> io::Result<String> {
    String::from_utf8(contents).map_err(|error| {
        let (valid, rest) = error.as_bytes().split_at(error.utf8_error().valid_up_to());
        let line = valid.split(|byte| *byte == b'\n').count();
        let cause = match rest {
            [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] => "the file is UTF-16".to_owned(),
            [0xA0, ..] => format!("line {line} has a no-break space in another encoding"),
            _ => format!("line {line} has a character in another encoding"),
        };
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{cause}: save the file as UTF-8"),
        )
    })
}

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
    let text = replace_invisible(text, diagnostics);
    let mut repaired = text.clone();
    let (_, errors) = DeTable::parse_recoverable(&text);
    for error in &errors {
        let Some(span) = error.span() else {
            diagnostics.error(
                None,
                format!("the TOML cannot be read: {}", error.message()),
            );
            continue;
        };
        diagnostics.error(Some(span.start), syntax_error(error, &text, span.clone()));
        let start = text.get(..span.start)?.rfind('\n').map_or(0, |end| end + 1);
        let line = text[start..].lines().next().unwrap_or_default();
        if let Some((key, _)) = line.split_once('=')
            && !key.contains(['[', '{'])
        {
            diagnostics.record_dropped_key(key.trim());
            repaired.replace_range(start..start + line.len(), &" ".repeat(line.len()));
        }
    }
    let is_valid = errors.is_empty() || DeTable::parse(&repaired).is_ok();
    is_valid.then_some(repaired)
}

/// Reports invisible characters outside strings and comments, and replaces them with spaces.
fn replace_invisible(text: &str, diagnostics: &Diagnostics) -> String {
    let mut repaired = text.to_owned();
    for token in Source::new(text)
        .lex()
        .filter(|token| token.kind() == TokenKind::Atom)
    {
        let (start, end) = (token.span().start(), token.span().end());
        for (offset, character) in text.get(start..end).unwrap_or_default().char_indices() {
            if let Some(name) = invisible(character) {
                let (at, length) = (start + offset, character.len_utf8());
                diagnostics.error(
                    Some(at),
                    format!("the line contains {name}: replace it with an ordinary space"),
                );
                repaired.replace_range(at..at + length, &" ".repeat(length));
            }
        }
    }
    repaired
}

/// The TOML parser's message, with the key added where the parser omits it. Never quotes a value,
/// which may be a secret.
fn syntax_error(error: &toml::de::Error, text: &str, span: Range<usize>) -> String {
    let message = error.message();
    if text
        .get(span.clone())
        .is_some_and(|value| value.starts_with(['“', '”', '„', '‘', '’']))
    {
        return "the line contains typographic quotes: replace them with \"".to_owned();
    }
    // The parser guesses the type of an unquoted value from its first character.
    let guesses = [
        "string values must be quoted",
        "invalid boolean",
        "invalid float",
    ];
    if guesses.iter().any(|guess| message.starts_with(guess))
        && let Some(before) = text.get(..span.start)
        && let Some((key, after)) = before.lines().last().and_then(|line| line.split_once('='))
    {
        let key = key.trim();
        if text[span.start..]
            .lines()
            .next()
            .is_none_or(|rest| rest.trim().is_empty())
        {
            return format!("{key} has no value");
        }
        if !after.trim().is_empty() {
            return format!(
                "a value in {key} is neither a number nor true or false: text needs quotes"
            );
        }
        return format!(
            "the value of {key} is neither a number nor true or false: text needs quotes, {key} = \"...\""
        );
    }
    match (message, text.get(span)) {
        ("duplicate key", Some(key)) => format!("{message} {key}"),
        _ => message.to_owned(),
    }
}
