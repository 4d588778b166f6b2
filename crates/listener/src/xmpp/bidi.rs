//! Keeps text from a peer from reordering the text around it (Unicode Standard Annex #9).

use std::borrow::Cow;

/// Whether `character` has the Unicode property `Bidi_Control`.
#[must_use]
pub const fn is_bidi_control(character: char) -> bool {
    matches!(
        character,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    )
}

/// Replaces bidirectional control characters with escapes such as `\u202e`, which are also valid in
/// JSON strings.
#[must_use]
pub fn escape_bidi(text: &str) -> Cow<'_, str> {
    if !text.contains(is_bidi_control) {
        return text.into();
    }
    let escape = |character: char| match is_bidi_control(character) {
        true => format!("\\u{:04x}", u32::from(character)),
        false => character.to_string(),
    };
    text.chars().map(escape).collect::<String>().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bidirectional_controls_are_escaped() {
        let text = "a\u{202e}שלום\u{200f}\u{2066}\u{61c}";
        assert_eq!(escape_bidi(text), "a\\u202eשלום\\u200f\\u2066\\u061c");
    }
}
