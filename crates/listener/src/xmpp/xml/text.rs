//! Character data and attribute values: validation, escaping and unescaping.

use std::borrow::Cow;

use bytes::{BufMut, BytesMut};
use memchr::memchr_iter;
use quick_xml::escape::unescape;

use super::chars;
use super::chars::FORBIDDEN;
use super::error::{Fault, FaultKind, TokenError};
use super::hazard::Hazard;
use crate::xmpp::simd;
use crate::xmpp::simd::{Lanes, Sequences};

/// The next position from `at` with `<`, `>`, `&`, a control character or, unless `ALL_UTF8`, a
/// non-ASCII byte. Returns the end if there is none.
#[inline(always)]
fn skip_text<const ALL_UTF8: bool>(bytes: &[u8], at: usize) -> usize {
    simd::find(bytes, at, |it| {
        it.equal(b'<') | it.equal(b'>') | it.equal(b'&') | it.unprintable::<ALL_UTF8>()
    })
}

/// Like [`skip_text`], for an attribute value delimited by `quote`, in which `>` is not special.
#[inline(always)]
pub(super) fn skip_value<const ALL_UTF8: bool>(bytes: &[u8], at: usize, quote: u8) -> usize {
    let skip = |quote| {
        simd::find(bytes, at, |it| {
            it.equal(quote) | it.equal(b'<') | it.equal(b'&') | it.unprintable::<ALL_UTF8>()
        })
    };
    // With a constant, the search need not wait for the quote to be loaded.
    if quote == b'"' {
        skip(b'"')
    } else {
        skip(b'\'')
    }
}

/// The end of an attribute value, if its remainder from `at` is under 32 bytes of common scripts
/// without references.
#[inline]
pub(super) fn short_value(bytes: &[u8], at: usize, quote: u8) -> Option<usize> {
    let (mut stops, mut sequences) = (0, Sequences::default());
    for offset in [0, Lanes::LEN] {
        let it = Lanes::load(bytes, at + offset)?;
        let special = it.equal(quote) | it.equal(b'<') | it.equal(b'&') | it.unprintable::<false>();
        stops |= u64::from(special.bits()) << offset;
        sequences.add(it, offset, it.within(0xC2, 0xDF), it.within(0xE1, 0xEC));
    }
    let length = std::num::NonZero::new(stops & !sequences.complete())?.trailing_zeros();
    Some(at + length as usize).filter(|end| bytes.get(*end) == Some(&quote))
}

/// Checks the character data from `start`, and returns the position of the `<` that ends it.
#[inline]
pub(super) fn run(bytes: &[u8], start: usize) -> Result<usize, TokenError> {
    let end = skip_text::<false>(bytes, start);
    match bytes.get(end) {
        Some(b'<') => Ok(end),
        Some(_) => run_with_specials(bytes, start, end),
        None => Err(TokenError::Partial),
    }
}

fn run_with_specials(bytes: &[u8], start: usize, at: usize) -> Result<usize, TokenError> {
    let (mut at, mut ascii) = (at, true);
    loop {
        match bytes.get(at) {
            None => return Err(TokenError::Partial),
            Some(b'<') => break,
            Some(b'&') => at = reference(bytes, at)?,
            Some(b'>') if bytes.get(start..at).is_some_and(|run| run.ends_with(b"]]")) => {
                return FaultKind::CdataEndInText.stop(at);
            }
            Some(&byte) if chars::is(byte, FORBIDDEN) => return FaultKind::ControlInText.stop(at),
            Some(byte) => {
                ascii &= byte.is_ascii();
                at += 1;
            }
        }
        at = if ascii {
            skip_text::<false>(bytes, at)
        } else {
            skip_text::<true>(bytes, at)
        };
    }
    if !ascii {
        characters(bytes, start, at)?;
    }
    Ok(at)
}

/// Checks the attribute value that starts at `start`, after its opening `quote`. Returns the
/// position of the closing quote.
#[inline]
pub(super) fn value(
    bytes: &[u8],
    start: usize,
    quote: u8,
    hazard: &mut Option<Hazard>,
) -> Result<usize, TokenError> {
    let end = skip_value::<false>(bytes, start, quote);
    match bytes.get(end) {
        Some(&byte) if byte == quote => Ok(end),
        Some(_) => value_with_specials(bytes, start, end, quote, hazard),
        None => Err(TokenError::Partial),
    }
}

fn value_with_specials(
    bytes: &[u8],
    start: usize,
    at: usize,
    quote: u8,
    hazard: &mut Option<Hazard>,
) -> Result<usize, TokenError> {
    let (mut at, mut ascii) = (at, true);
    loop {
        match bytes.get(at) {
            None => return Err(TokenError::Partial),
            Some(&byte) if byte == quote => break,
            Some(b'&') => at = reference(bytes, at)?,
            Some(b'<') => return FaultKind::BracketInValue.stop(at),
            Some(b'\r') => {
                if !matches!(bytes.get(at + 1), None | Some(b'\n')) {
                    hazard.get_or_insert(Hazard::ReturnInValue);
                }
                at += 1;
            }
            Some(&byte) if chars::is(byte, FORBIDDEN) => return FaultKind::ControlInValue.stop(at),
            Some(byte) => {
                ascii &= byte.is_ascii();
                at += 1;
            }
        }
        at = if ascii {
            skip_value::<false>(bytes, at, quote)
        } else {
            skip_value::<true>(bytes, at, quote)
        };
    }
    if !ascii {
        characters(bytes, start, at)?;
    }
    Ok(at)
}

/// Checks the content of a CDATA section, which has no markup.
pub(super) fn cdata(bytes: &[u8], start: usize, end: usize) -> Result<(), Fault> {
    let content = bytes.get(start..end).unwrap_or_default();
    match content.iter().position(|&byte| chars::is(byte, FORBIDDEN)) {
        Some(at) => Err(FaultKind::ControlInText.at(start + at)),
        None => characters(bytes, start, end),
    }
}

/// Checks that `bytes[start..end]` is UTF-8 without characters that XML forbids. The caller checks
/// for control characters.
#[inline(never)]
fn characters(bytes: &[u8], start: usize, end: usize) -> Result<(), Fault> {
    let run = bytes.get(start..end).unwrap_or_default();
    if simdutf8::basic::from_utf8(run).is_err() {
        let valid = std::str::from_utf8(run).map_or_else(|e| e.valid_up_to(), str::len);
        return Err(FaultKind::Utf8.at(start + valid));
    }
    // U+FFFE and U+FFFF; UTF-8 itself has no surrogates.
    for at in memchr_iter(0xEF, run) {
        if matches!(run.get(at + 1..at + 3), Some([0xBF, 0xBE | 0xBF])) {
            return Err(FaultKind::ForbiddenCharacter.at(start + at));
        }
    }
    Ok(())
}

/// Checks the reference whose `&` is at `at`, and returns the position after its `;`.
fn reference(bytes: &[u8], at: usize) -> Result<usize, TokenError> {
    let name = bytes.get(at + 1..).unwrap_or_default();
    if name.first() == Some(&b'#') {
        return character_reference(bytes, at);
    }
    for entity in [&b"amp;"[..], b"lt;", b"gt;", b"quot;", b"apos;"] {
        if name.starts_with(entity) {
            return Ok(at + 1 + entity.len());
        }
        if entity.starts_with(name) {
            return Err(TokenError::Partial);
        }
    }
    FaultKind::Reference.stop(at)
}

/// Maximum digits in a character reference. The highest code point has seven, and rxml closes its
/// stream above eight, even with leading zeros (contract G2).
const MAX_DIGITS: usize = 8;

fn character_reference(bytes: &[u8], at: usize) -> Result<usize, TokenError> {
    let hex = bytes.get(at + 2) == Some(&b'x');
    let (radix, first) = if hex { (16, at + 3) } else { (10, at + 2) };
    let (mut code, mut next) = (0_u32, first);
    while let Some(digit) = bytes.get(next).and_then(|&b| char::from(b).to_digit(radix)) {
        // Saturates far above the highest code point.
        code = code.saturating_mul(radix).saturating_add(digit);
        next += 1;
    }
    match bytes.get(next) {
        None => Err(TokenError::Partial),
        Some(b';') if next > first && char::from_u32(code).is_some_and(chars::is_char) => {
            match next - first {
                ..=MAX_DIGITS => Ok(next + 1),
                _ => FaultKind::LongReference.stop(at),
            }
        }
        Some(_) => FaultKind::CharacterReference.stop(at),
    }
}

/// Appends `text` to `out`, escaped for character data or for either kind of attribute quotes.
pub fn escape(text: &str, out: &mut BytesMut) {
    for byte in text.bytes() {
        match byte {
            b'&' => out.put_slice(b"&amp;"),
            b'<' => out.put_slice(b"&lt;"),
            b'>' => out.put_slice(b"&gt;"),
            b'\'' => out.put_slice(b"&apos;"),
            b'"' => out.put_slice(b"&quot;"),
            // In an attribute these would become spaces, and a carriage return in text a newline.
            b'\t' => out.put_slice(b"&#9;"),
            b'\n' => out.put_slice(b"&#10;"),
            b'\r' => out.put_slice(b"&#13;"),
            _ => out.put_u8(byte),
        }
    }
}

/// Resolves references and normalises white space in a raw attribute value (XML 1.0 §3.3.3).
///
/// `raw` must have passed a [`Framer`](super::Framer). Other input may become U+FFFD, in part or as
/// a whole.
#[must_use]
pub fn unescape_attribute(raw: &[u8]) -> Cow<'_, str> {
    let raw = String::from_utf8_lossy(raw);
    if !raw
        .bytes()
        .any(|byte| matches!(byte, b'&' | b'\t' | b'\n' | b'\r'))
    {
        return raw;
    }
    let spaced = raw.replace("\r\n", " ").replace(['\t', '\n', '\r'], " ");
    match unescape(&spaced) {
        Ok(value) => Cow::Owned(value.into_owned()),
        Err(_) => Cow::Borrowed("\u{fffd}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaping_round_trips() {
        let nasty = "a<b>&'\"\t\r\n ü\u{10FFFF}]]>";
        let mut out = BytesMut::new();
        escape(nasty, &mut out);
        assert_eq!(unescape_attribute(&out), nasty);
    }

    #[test]
    fn white_space_is_normalised_as_xml_says() {
        assert_eq!(unescape_attribute(b"a\r\nb\tc\rd&#10;e"), "a b c d\ne");
    }
}
