//! Stream-level values: errors, the closing bytes, and stream ids.

use std::borrow::Cow;

use bytes::{BufMut, Bytes, BytesMut};

use super::stream_condition::StreamCondition;
use super::xml::escape;
use crate::system::fill_random;

/// A stream error, with a text for whoever reads the component's log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{condition}: {text}")]
pub struct StreamError {
    /// The machine-readable condition.
    pub condition: StreamCondition,
    /// The human-readable description.
    pub text: Cow<'static, str>,
}

impl StreamError {
    pub(crate) fn new(condition: StreamCondition, text: impl Into<Cow<'static, str>>) -> Self {
        Self {
            condition,
            text: text.into(),
        }
    }

    /// Appends the `<stream:error/>` element. The stream's header must have been written before.
    pub(crate) fn write(&self, out: &mut BytesMut) {
        const NAMESPACE: &str = "urn:ietf:params:xml:ns:xmpp-streams";
        let name: &str = self.condition.into();
        out.put_slice(b"<stream:error><");
        out.put_slice(name.as_bytes());
        out.put_slice(b" xmlns='");
        out.put_slice(NAMESPACE.as_bytes());
        out.put_slice(b"'/><text xmlns='");
        out.put_slice(NAMESPACE.as_bytes());
        out.put_slice(b"' xml:lang='en'>");
        escape(&self.text.replace(is_unprintable, "\u{fffd}"), out);
        out.put_slice(b"</text></stream:error>");
    }
}

/// Characters that XML 1.0 forbids, and tabs and line breaks, which a log does not need.
fn is_unprintable(character: char) -> bool {
    matches!(character, '\0'..='\u{1f}' | '\u{fffe}' | '\u{ffff}')
}

/// The bytes that close a stream (contract S3, S10).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CloseFrame {
    /// The stream header if none was sent yet, the error if any, and `</stream:stream>`. Empty if
    /// the stream never started.
    pub bytes: Bytes,
    /// The error in `bytes`.
    pub error: Option<StreamError>,
}

impl CloseFrame {
    /// Whether it carries a stream error with `condition`.
    pub(crate) fn is(&self, condition: StreamCondition) -> bool {
        self.error
            .as_ref()
            .is_some_and(|error| error.condition == condition)
    }

    /// Whether it carries a stream error that the component caused.
    pub(crate) fn is_fault(&self) -> bool {
        use StreamCondition::{Conflict, Reset, SystemShutdown};
        let error = self.error.as_ref();
        error.is_some_and(|error| !matches!(error.condition, Conflict | Reset | SystemShutdown))
    }
}

/// A stream id: 128 bits from the system's random source, in hexadecimal (contract S2).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct XmppStreamId(pub(crate) String);

impl XmppStreamId {
    /// Generates an id.
    ///
    /// # Errors
    ///
    /// When the system's random source fails.
    pub fn random() -> Result<Self, getrandom::Error> {
        let mut bytes = [0; 16];
        fill_random(&mut bytes)?;
        Ok(Self(hex::encode(bytes)))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_s3_an_error_has_condition_and_text_and_cannot_break_the_stream() {
        let mut out = BytesMut::new();
        let text = "got <a b='c'>&\u{1}]]>\"";
        StreamError::new(StreamCondition::NotWellFormed, text).write(&mut out);
        assert_eq!(
            std::str::from_utf8(&out).unwrap(),
            "<stream:error><not-well-formed xmlns='urn:ietf:params:xml:ns:xmpp-streams'/>\
             <text xmlns='urn:ietf:params:xml:ns:xmpp-streams' xml:lang='en'>\
             got &lt;a b=&apos;c&apos;&gt;&amp;\u{fffd}]]&gt;&quot;</text></stream:error>"
        );
    }

    #[test]
    fn contract_s2_ids_are_fresh_and_long() {
        let (one, other) = (
            XmppStreamId::random().unwrap(),
            XmppStreamId::random().unwrap(),
        );
        assert_ne!(one, other);
        assert_eq!(one.0.len(), 32);
    }
}
