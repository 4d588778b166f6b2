//! The differences between the servers that an uplink can connect to.

use std::time::Duration;

use strum::{Display, EnumString, VariantNames};

/// The software at the other end of an uplink.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Display, EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum ServerType {
    /// Prosody. Unknown servers are treated the same way.
    Prosody,
    /// ejabberd.
    Ejabberd,
    /// MongooseIM.
    MongooseIm,
    /// Openfire.
    Openfire,
    /// Tigase.
    Tigase,
}

impl ServerType {
    /// Guesses from the stream id, because XEP-0114 has no server identification. ejabberd sends a
    /// random 64-bit decimal number, MongooseIM 16 hexadecimal digits, and Prosody a UUID. `None`
    /// for 16 decimal digits, which fit two servers.
    #[must_use]
    pub fn guess(stream_id: &str) -> Option<Self> {
        let is_decimal = stream_id.bytes().all(|it| it.is_ascii_digit());
        match stream_id.len() {
            16 if is_decimal => None,
            16 if stream_id.bytes().all(|it| it.is_ascii_hexdigit()) => Some(Self::MongooseIm),
            10..=20 if is_decimal => Some(Self::Ejabberd),
            _ => Some(Self::Prosody),
        }
    }

    /// Whether the server spreads a domain's stanzas over all its connections, including dead ones.
    /// Other servers refuse a second connection, or replace the first and discard its unread input.
    #[must_use]
    pub const fn shares_connections(self) -> bool {
        matches!(self, Self::Ejabberd | Self::Tigase)
    }

    /// Whether a second connection can take over from an open one without loss. Other servers can
    /// drop the stanzas that they have already routed to the old one, without an error.
    #[must_use]
    pub const fn survives_overlap(self) -> bool {
        matches!(self, Self::Prosody)
    }

    /// Whether privileges and delegations are granted when a connection opens, and revoked when any
    /// connection closes. Such a server repeats its delegation queries on each connection, and
    /// sends no initial presence.
    #[must_use]
    pub const fn grants_per_connection(self) -> bool {
        matches!(self, Self::Ejabberd)
    }

    /// How long the server takes to update its grants after a connection opens or closes. It sends
    /// no signal when it has.
    #[must_use]
    pub const fn grant_delay(self) -> Duration {
        match self {
            Self::Ejabberd => Duration::from_millis(200),
            _ => Duration::ZERO,
        }
    }

    /// Whether a connection may send from every domain that the server routes to it. Prosody ends
    /// the stream instead.
    #[must_use]
    pub const fn accepts_routed_domains(self) -> bool {
        matches!(self, Self::Ejabberd)
    }

    /// Whether the server's XML parser may wait for more input after a long tag, as libexpat does
    /// since version 2.6.
    #[must_use]
    pub const fn defers_parsing(self) -> bool {
        matches!(self, Self::Prosody)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stream_id_identifies_the_server_unless_it_fits_two() {
        for (id, expected) in [
            ("13791224560187450021", Some(ServerType::Ejabberd)),
            ("4242424242", Some(ServerType::Ejabberd)),
            ("4f1c09b27ad3e580", Some(ServerType::MongooseIm)),
            ("4812093275310580", None),
            (
                "0f4b6d0e-7c57-4a1e-9f3b-2d8c5e6a7b10",
                Some(ServerType::Prosody),
            ),
            ("", Some(ServerType::Prosody)),
        ] {
            assert_eq!(ServerType::guess(id), expected, "{id}");
        }
    }
}
