//! Types that the listener and the registrar exchange to resume an instance on a new connection.
//! `docs/internals/resumption.md` describes the protocol.

use std::fmt;
use std::net::IpAddr;

use sha2::{Digest, Sha256};

use crate::system::fill_random;

/// The namespace of the elements that Switchyard adds to XEP-0198.
pub(crate) const RS: &str = "urn:switchyard:resumption:0";

/// The secret with which a client resumes its instance.
#[derive(Clone, PartialEq, Eq)]
pub struct ResumeToken([u8; 32]);

impl ResumeToken {
    /// A new token from the operating system's random source.
    pub(crate) fn random() -> Result<Self, getrandom::Error> {
        let mut token = [0; 32];
        fill_random(&mut token)?;
        Ok(Self(token))
    }

    /// Reads the form of [`Self::to_hex`].
    pub(crate) fn from_hex(text: &str) -> Option<Self> {
        let mut token = [0; 32];
        hex::decode_to_slice(text, &mut token).ok()?;
        Some(Self(token))
    }

    pub(crate) fn to_hex(&self) -> String {
        hex::encode(self.0)
    }

    /// The key for the instance's pings.
    pub(crate) fn first_half(&self) -> [u8; 16] {
        std::array::from_fn(|index| self.0[index])
    }

    /// A SHA-256 hash, which identifies the token and is safe to store.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        Sha256::digest(self.0).into()
    }
}

impl fmt::Debug for ResumeToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ResumeToken(***)")
    }
}

/// What a client requested before its handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resumption {
    /// A new instance that this token can resume.
    Enable(ResumeToken),
    /// The instance that has this token.
    Resume(ResumeToken),
    /// The removal of the instance that has this token, because its command has exited.
    Release(ResumeToken),
}

/// What relates a new connection to earlier ones.
#[derive(Debug, Clone)]
pub struct Arrival {
    /// The client's address, according to the PROXY header if there is one.
    pub source: IpAddr,
    /// `None` for plain XEP-0114.
    pub resumption: Option<Resumption>,
    /// The client runs its component only with a [`Permit`](crate::Permit).
    pub runs_command: bool,
}

/// What a node lacks to accept a login at once. Its header tells a resumable client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum LoginObstacle {
    Quorum,
    Uplink,
}

impl LoginObstacle {
    /// The text of the refusal.
    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::Quorum => "no cluster quorum",
            Self::Uplink => {
                "The uplink to the XMPP server is down, and this domain requires it; please try again later"
            }
        }
    }
}

/// The outcome of a registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// Registered without a token, even if [`Resumption::Enable`] was requested.
    Plain,
    /// Registered as the [`Resumption`] requested.
    Resumable,
    /// Refused, because the domain requires an uplink that is down. The stream ends with
    /// `policy-violation`, or with `resource-constraint` if its client can try other nodes.
    UplinkDown,
    /// Not registered: the client only requested a [`Resumption::Release`], which is done.
    Released,
}

/// Why a connection ended, if its instance is expected to return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Suspension {
    /// The node or its listener is stopping, or a resumption failed after it was registered.
    Moved,
    /// The node told the component to start a new stream. Its token is no longer valid.
    Reset,
    /// A resumable connection ended without `</stream:stream>`. Its client may have died.
    Broken,
}
