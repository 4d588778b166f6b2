//! Skips an element that exceeds a limit.

use super::error::{XmlError, XmlErrorKind};

/// Finds the end of an element that is discarded as too long or too deep, so that one user's stanza
/// does not close a whole server's stream (contract F9). It checks only that tags match.
#[derive(Debug, Default)]
pub(crate) struct Skipper {
    /// The name hash of each open element, up to [`MAX_TRACKED_DEPTH`].
    open: Vec<u32>,
    /// The number of open elements beyond that depth, whose names are not compared.
    deeper: u64,
    state: State,
}

#[derive(Debug, Clone, Copy, Default)]
enum State {
    #[default]
    Text,
    /// After a `<`.
    Markup,
    /// In `<![CDATA[`, with this many bytes matched after the `<`.
    CdataStart(usize),
    /// In a CDATA section, after this many `]` (at most 2).
    Cdata(u8),
    StartTag {
        name: u32,
        part: TagPart,
    },
    EndTag {
        name: u32,
        is_in_name: bool,
    },
}

/// The position within a start tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TagPart {
    Name,
    Space,
    /// In a value delimited by this quote.
    Value(u8),
    /// After a `/`.
    Slash,
}

const CDATA: &[u8] = b"![CDATA[";
/// The depth up to which names are stored individually. No legitimate stanza is this deep.
const MAX_TRACKED_DEPTH: usize = 10_000;

// === impl Skipper ===

impl Skipper {
    /// Consumes the next `bytes` of the element; the first call starts at its `<`. Returns the
    /// offset in `bytes` at which the element ends, if it does.
    ///
    /// # Errors
    ///
    /// When the element is found to be malformed.
    pub(crate) fn advance(&mut self, bytes: &[u8]) -> Result<Option<usize>, XmlError> {
        for (at, &byte) in bytes.iter().enumerate() {
            if self.step(byte)? {
                return Ok(Some(at + 1));
            }
        }
        Ok(None)
    }

    /// Returns true at the end of the element.
    fn step(&mut self, byte: u8) -> Result<bool, XmlError> {
        self.state = match (self.state, byte) {
            (State::Text, b'<') => State::Markup,
            (State::Text, _) => State::Text,
            (State::Markup, b'/') => State::EndTag {
                name: 0,
                is_in_name: true,
            },
            (State::Markup, b'!') => State::CdataStart(1),
            (State::Markup, b'?' | b'<' | b'>') => return Err(malformed()),
            (State::Markup, _) => State::StartTag {
                name: hash_byte(0, byte),
                part: TagPart::Name,
            },
            (State::CdataStart(matched), _) if CDATA.get(matched) == Some(&byte) => {
                match matched + 1 == CDATA.len() {
                    true => State::Cdata(0),
                    false => State::CdataStart(matched + 1),
                }
            }
            (State::CdataStart(_), _) => return Err(malformed()),
            (State::Cdata(2), b'>') => State::Text,
            (State::Cdata(brackets), b']') => State::Cdata((brackets + 1).min(2)),
            (State::Cdata(_), _) => State::Cdata(0),
            (State::StartTag { name, part }, _) => match start_tag(name, part, byte)? {
                Some(state) => state,
                None => return self.opened(name, part == TagPart::Slash),
            },
            (State::EndTag { name, .. }, b'>') => return self.closed(name),
            (State::EndTag { name, .. }, b' ' | b'\t' | b'\r' | b'\n') => State::EndTag {
                name,
                is_in_name: false,
            },
            (State::EndTag { name, is_in_name }, _) if is_in_name => State::EndTag {
                name: hash_byte(name, byte),
                is_in_name,
            },
            (State::EndTag { .. }, _) => return Err(malformed()),
        };
        Ok(false)
    }

    fn opened(&mut self, name: u32, is_empty: bool) -> Result<bool, XmlError> {
        self.state = State::Text;
        if !is_empty && self.open.len() == MAX_TRACKED_DEPTH {
            self.deeper += 1;
        } else if !is_empty {
            self.open.push(name);
        }
        Ok(self.open.is_empty())
    }

    fn closed(&mut self, name: u32) -> Result<bool, XmlError> {
        self.state = State::Text;
        if self.deeper > 0 {
            self.deeper -= 1;
            return Ok(false);
        }
        match self.open.pop() == Some(name) {
            true => Ok(self.open.is_empty()),
            false => Err(malformed()),
        }
    }
}

/// Consumes one byte of a start tag. Returns `None` when the tag ends.
fn start_tag(name: u32, part: TagPart, byte: u8) -> Result<Option<State>, XmlError> {
    let (name, part) = match (part, byte) {
        (TagPart::Value(quote), _) if quote == byte => (name, TagPart::Space),
        (TagPart::Value(_), b'<') | (_, b'<') => return Err(malformed()),
        (TagPart::Value(_), _) => (name, part),
        (_, b'>') => return Ok(None),
        (TagPart::Slash, _) => return Err(malformed()),
        (_, b'/') => (name, TagPart::Slash),
        (_, b'"' | b'\'') => (name, TagPart::Value(byte)),
        (TagPart::Name, b' ' | b'\t' | b'\r' | b'\n') => (name, TagPart::Space),
        (TagPart::Name, _) => (hash_byte(name, byte), part),
        (TagPart::Space, _) => (name, part),
    };
    Ok(Some(State::StartTag { name, part }))
}

/// FNV-1a, which only has to detect accidental mismatches.
fn hash_byte(hash: u32, byte: u8) -> u32 {
    (hash ^ 0x811c_9dc5 ^ u32::from(byte)).wrapping_mul(0x0100_0193)
}

#[cold]
fn malformed() -> XmlError {
    XmlError {
        kind: XmlErrorKind::NotWellFormed,
        text: "a stanza exceeds a limit and is not well-formed".into(),
        at: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The end of the element, checked to be the same for whole and bytewise input.
    fn end(input: &str) -> Option<usize> {
        let whole = Skipper::default().advance(input.as_bytes()).ok()?;
        let mut skipper = Skipper::default();
        let mut bytes = input.bytes().enumerate();
        let found = bytes.find_map(|(at, byte)| match skipper.advance(&[byte]) {
            Ok(Some(1)) => Some(at + 1),
            Ok(_) => None,
            Err(error) => panic!("{input}: {error}"),
        });
        assert_eq!(found, whole, "{input}");
        whole
    }

    #[test]
    fn contract_f9_the_end_of_a_skipped_stanza_is_found() {
        for element in [
            "<a/>",
            "<a x='>' y=\"/>\"/>",
            "<a></a>",
            "<a\n x=''><b><c/></b>]]&gt;</a >",
            "<a><![CDATA[</a>]]]></a>",
            "<p:a><a></a></p:a>",
        ] {
            assert_eq!(
                end(&format!("{element}<b/>")),
                Some(element.len()),
                "{element}"
            );
            assert_eq!(end(&element[..element.len() - 1]), None);
        }
    }

    #[test]
    fn contract_f9_malformed_xml_is_an_error_while_skipping() {
        for malformed in [
            "<a></b>",
            "<a><b></a></b>",
            "<a x='<'/>",
            "<a><!-- -->",
            "<a/b>",
            "<a><?x",
        ] {
            assert!(
                Skipper::default().advance(malformed.as_bytes()).is_err(),
                "{malformed}"
            );
        }
    }

    #[test]
    fn contract_f9_any_depth_is_skipped() {
        let depth = MAX_TRACKED_DEPTH + 500;
        let deep = "<a><b>".repeat(depth) + &"</b></a>".repeat(depth);
        assert_eq!(end(&deep), Some(deep.len()));
        let swapped = "<a><b>".repeat(depth) + &"</a></b>".repeat(depth);
        assert!(Skipper::default().advance(swapped.as_bytes()).is_err());
    }
}
