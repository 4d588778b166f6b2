//! The uplink's handshake: the shared client handshake, with advice for operators in its errors.

use bytes::Bytes;

use super::fault::CONDITIONS;
use crate::client::{ClientHandshake, HandshakeReply};
use crate::guard::Secret;
use crate::wire::DialError;
use crate::xmpp::Tree;
use crate::xmpp::xml::{STREAMS, StreamHeader};

/// The handshake with which a component authenticates to a server, without I/O.
#[derive(Debug, Clone)]
pub struct HostHandshake {
    /// The component's domain, spelled as the server does.
    pub domain: String,
    /// The secret that the server has for that domain.
    pub secret: Secret,
}

impl HostHandshake {
    /// The stream header to send (XEP-0114 §3).
    #[must_use]
    pub fn open(&self) -> Bytes {
        let header = ClientHandshake::new(&self.domain, "").header("");
        format!("<?xml version='1.0'?>{header}").into()
    }

    /// Handles the server's header, and returns the `<handshake/>` to send.
    ///
    /// # Errors
    ///
    /// When the header is not that of a component port.
    pub fn header(&self, header: &StreamHeader) -> Result<Bytes, DialError> {
        let mut handshake = ClientHandshake::new(&self.domain, "");
        if header.namespace.as_deref() != Some(STREAMS) || handshake.read_header(header).is_err() {
            let what = "the address is not a component port (XEP-0114)";
            return Err(DialError::Lost(what.to_owned()));
        }
        Ok(handshake.request(&self.secret).into())
    }

    /// Handles the server's first element.
    ///
    /// # Errors
    ///
    /// Unless it accepts the handshake. The text says what to fix.
    pub fn accepted(&self, element: &Tree) -> Result<(), DialError> {
        if ClientHandshake::classify(element) == HandshakeReply::Accepted {
            return Ok(());
        }
        let domain = &self.domain;
        let has_condition = |condition| element.child(condition, CONDITIONS).is_some();
        let advice = match () {
            () if has_condition("not-authorized") => {
                format!(
                    "the server has a different password for {domain} or, on ejabberd, no such \
                     component"
                )
            }
            () if has_condition("conflict") => format!(
                "{domain} is connected to the server already: by another program, by a node that \
                 is not in this [cluster], or by a stale connection (to replace those, set \
                 component_conflict_resolve = \"kick_old\" in Prosody, or conflict_behaviour = \"kick_old\" in \
                 MongooseIM)"
            ),
            () if has_condition("host-unknown") => {
                format!("the server has no component {domain}: declare it there")
            }
            () => "see the server's log".to_owned(),
        };
        let description = element.error_summary();
        Err(DialError::Refused(format!("{description} ({advice})")))
    }
}

/// Whether `header`, written as `bytes`, is like that of a listener or connector of any release.
pub(super) fn is_switchyard(bytes: &[u8], header: &StreamHeader) -> bool {
    const START: &[u8] =
        b"<?xml version='1.0'?><stream:stream xmlns='jabber:component:accept' xmlns:stream='";
    let id = header.id.as_deref().unwrap_or_default();
    bytes.starts_with(START) && id.len() == 32 && id.bytes().all(|it| it.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xmpp::xml::{Framer, Limits};

    fn joining() -> HostHandshake {
        HostHandshake {
            domain: "bot.example".to_owned(),
            secret: Secret::new("test"),
        }
    }

    fn header(text: &str) -> StreamHeader {
        let mut framer = Framer::new(Limits::default());
        framer.read_header(text.as_bytes()).unwrap().unwrap()
    }

    #[test]
    fn contract_u1_the_handshake_is_that_of_xep_0114() {
        let streams = "xmlns:stream='http://etherx.jabber.org/streams'";
        let response = header(&format!(
            "<stream:stream {streams} xmlns='jabber:component:accept' id='3BF96D32' from='x'>"
        ));
        let expected = "<handshake>aaee83c26aeeafcbabeabfcbcd50df997e0a2a1e</handshake>";
        assert_eq!(joining().header(&response), Ok(expected.into()));
        let client_header = header(&format!(
            "<stream:stream {streams} xmlns='jabber:client' id='3BF96D32'>"
        ));
        assert!(joining().header(&client_header).is_err());
    }

    #[test]
    fn contract_u1_a_refusal_says_what_to_fix() {
        let reply = |element: &str| joining().accepted(&Tree::read(element.as_bytes()).unwrap());
        assert_eq!(reply("<handshake/>"), Ok(()));
        for (condition, advice) in [
            ("not-authorized", "a different password"),
            ("conflict", "kick_old"),
            ("host-unknown", "declare it"),
            ("undefined-condition", "the server's log"),
        ] {
            let error = reply(&format!(
                "<error><{condition} xmlns='{CONDITIONS}'/></error>"
            ));
            let error = error.unwrap_err().to_string();
            assert!(
                error.contains(condition) && error.contains(advice),
                "{error}"
            );
        }
    }
}
