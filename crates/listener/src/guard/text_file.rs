//! Decodes secret, token and PEM files as editors and shells save them.

use std::borrow::Cow;

/// The UTF-8 bytes of a text file, without its byte order mark. UTF-16 with a byte order mark, which Windows
/// PowerShell writes, is converted. Other contents are returned unchanged.
pub(super) fn decode(contents: &[u8]) -> Cow<'_, [u8]> {
    let converted = match contents {
        [0xEF, 0xBB, 0xBF, text @ ..] => return Cow::Borrowed(text),
        [0xFF, 0xFE, text @ ..] => from_utf16(text, u16::from_le_bytes),
        [0xFE, 0xFF, text @ ..] => from_utf16(text, u16::from_be_bytes),
        _ => None,
    };
    converted.map_or(Cow::Borrowed(contents), Cow::Owned)
}

/// The ASCII characters of one file, or of several that were concatenated. Each may have a byte order mark or be UTF-16.
pub(crate) fn ascii(contents: &[u8]) -> String {
    let bytes = contents
        .iter()
        .filter(|byte| byte.is_ascii() && **byte != 0);
    bytes.copied().map(char::from).collect()
}

fn from_utf16(text: &[u8], unit: fn([u8; 2]) -> u16) -> Option<Vec<u8>> {
    let units = text.chunks(2).map(|pair| pair.try_into().ok().map(unit));
    let units: Vec<u16> = units.collect::<Option<_>>()?;
    String::from_utf16(&units).ok().map(String::into_bytes)
}
