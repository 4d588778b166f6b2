//! The ids of pings, which no sender of an iq can imitate (contract B6).

use std::hash::BuildHasher;

use siphasher::sip::SipHasher24;

use crate::component::resumption::ResumeToken;
use crate::system::RandomState;
use crate::xmpp::{Domain, Stanza, StanzaKind};

const PREFIX: &str = "switchyard-ping-";
/// What precedes the component's own domain in the sender of its pings, if no host is served.
pub(super) const SENDER_PREFIX: &str = "switchyard-ping@";

/// Signs the pings of one instance. An id is `switchyard-ping-SIGNATURE-NUMBER`.
#[derive(Clone, Copy)]
pub(crate) struct PingKey(u64, u64);

/// An iq whose id has the form of a ping's. Its signature is not verified yet.
///
/// Its type does not matter: a ping that a component sends back would otherwise circulate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PingReply {
    pub(super) signature: u64,
    pub(super) number: u64,
}

impl PingKey {
    /// For an instance that ends with its connection.
    pub(crate) fn random() -> Self {
        let random = RandomState::new();
        Self(random.hash_one(0), random.hash_one(1))
    }

    /// The same on every node and in the connector, because an instance can resume before it
    /// replies.
    pub(crate) fn of(token: &ResumeToken) -> Self {
        let (first, second) = SipHasher24::new_with_key(&token.first_half()).keys();
        Self(first, second)
    }

    pub(crate) fn id(self, number: u64) -> String {
        format!("{PREFIX}{:016x}-{number}", self.sign(number))
    }

    /// The reply in `stanza`, if it responds to a ping with this key.
    #[inline]
    pub(crate) fn reply_in(self, buffer: &[u8], stanza: &Stanza) -> Option<PingReply> {
        PingReply::of(buffer, stanza).filter(|it| it.signature == self.sign(it.number))
    }

    fn sign(self, number: u64) -> u64 {
        SipHasher24::new_with_keys(self.0, self.1).hash(&number.to_be_bytes())
    }
}

impl PingReply {
    #[inline]
    pub(crate) fn of(buffer: &[u8], stanza: &Stanza) -> Option<Self> {
        let id = stanza.id.filter(|_| stanza.kind == StanzaKind::Iq)?;
        let id = id.of(buffer).strip_prefix(PREFIX.as_bytes())?;
        let (signature, number) = str::from_utf8(id).ok()?.split_once('-')?;
        Some(Self {
            signature: u64::from_str_radix(signature, 16).ok()?,
            number: number.parse().ok()?,
        })
        .filter(|_| signature.len() == 16)
    }
}

/// Whether `stanza` is addressed to the sender of the pings for `domain`. Routing it would return it
/// to the component, and one that responds to everything would never stop.
#[inline]
pub(crate) fn is_for_ping_sender(buffer: &[u8], stanza: &Stanza, domain: &Domain) -> bool {
    let to = stanza.to.map_or(&[][..], |to| to.of(buffer));
    to.strip_prefix(SENDER_PREFIX.as_bytes())
        .and_then(|rest| str::from_utf8(rest).ok()?.split('/').next())
        .is_some_and(|name| Domain::prepare(name).is_ok_and(|name| name == *domain))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xmpp::xml::{Framer, Limits};

    fn number_in(key: PingKey, id: &str) -> Option<u64> {
        let (xml, mut found) = (format!("<iq type='result' id='{id}'/>"), Vec::new());
        Framer::for_stanzas(Limits::default()).read_elements(xml.as_bytes(), 1, &mut found);
        key.reply_in(xml.as_bytes(), &found[0]).map(|it| it.number)
    }

    #[test]
    fn contract_b6_only_the_id_of_a_ping_of_this_instance_is_a_reply() {
        let (key, other) = (PingKey::random(), PingKey::random());
        assert_eq!(number_in(key, &key.id(7)), Some(7));
        assert_eq!(number_in(key, &other.id(7)), None);
        assert_eq!(number_in(key, &(key.id(7) + "0")), None);
    }

    /// The test vector of the SipHash paper for eight bytes. Other releases and other clients
    /// compute the same.
    #[test]
    fn a_token_signs_as_documented() {
        let token: Vec<u8> = (0..32).collect();
        let key = PingKey::of(&ResumeToken::from_hex(&hex::encode(token)).unwrap());
        let number = 0x0001_0203_0405_0607;
        assert_eq!(
            key.id(number),
            format!("switchyard-ping-93f5f5799a932462-{number}")
        );
    }
}
