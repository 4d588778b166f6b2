use super::parts::MAX_PART_LEN;
use crate::xmpp::domain::DomainError;

/// Why a value is not a JID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JidError {
    /// The domainpart is not one.
    #[error(transparent)]
    Domain(#[from] DomainError),
    /// Nothing before the `@`.
    #[error("the part before the @ is empty")]
    LocalEmpty,
    /// A character that no localpart has.
    #[error("the part before the @ has a forbidden character")]
    LocalMalformed,
    /// More than [`MAX_PART_LEN`] octets before the `@`.
    #[error("the part before the @ is longer than {MAX_PART_LEN} octets")]
    LocalTooLong,
    /// Some programs replace or drop this character, and take the localpart for another one.
    #[error(
        "many programs take the part before the @ for another one, since they replace or drop \
         U+{:04X}: use a name without it", u32::from(*.0)
    )]
    LocalAmbiguous(char),
    /// Some programs do not read the localpart, because of this character.
    #[error(
        "many programs cannot read U+{:04X} before the @, and some end their stream over it: leave \
         it out or encode it", u32::from(*.0)
    )]
    LocalUnreadable(char),
    /// Nothing behind the `/`, or nothing that all programs see.
    #[error("the resource is empty")]
    ResourceEmpty,
    /// A character that no resourcepart has.
    #[error("the resource has a forbidden character")]
    ResourceMalformed,
    /// More than [`MAX_PART_LEN`] octets behind the `/`.
    #[error("the resource is longer than {MAX_PART_LEN} octets")]
    ResourceTooLong,
    /// Some programs do not read the resource, because of this character.
    #[error(
        "many programs cannot read U+{:04X} in the resource, and some end their stream over it: \
         leave it out or encode it", u32::from(*.0)
    )]
    ResourceUnreadable(char),
}
