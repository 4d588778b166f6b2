//! What a stopping node saves of the bounces that no other node takes (contract C4).

use bytes::Bytes;
use switchyard_listener::StanzaKind;

use crate::rooms::presence::without_children;
use crate::stanzas::stanzas_in;

/// Leaves out the original content, so that no chat reaches the disk. Only messages count: after a
/// restart, the error for a request or a join could be taken for the response to a newer one.
pub(super) fn saved_form(bounce: &Bytes) -> Option<Bytes> {
    if stanzas_in(bounce).first()?.kind != StanzaKind::Message {
        return None;
    }
    without_children(bounce, |name, _| name != "error").map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_c4_only_the_addresses_and_the_error_of_a_message_are_saved() {
        let error = "<error type='wait'><text>away</text></error>";
        let bounce = |name, content| {
            Bytes::from(format!(
                "<{name} type='error' id='1' to='a@b'>{content}{error}</{name}>"
            ))
        };
        let content = "<body>secret</body><x xmlns='x'><error>secret</error></x><y/>";
        assert_eq!(
            saved_form(&bounce("message", content)),
            Some(bounce("message", ""))
        );
        assert_eq!(saved_form(&bounce("presence", content)), None);
        assert_eq!(saved_form(&bounce("iq", content)), None);
    }
}
