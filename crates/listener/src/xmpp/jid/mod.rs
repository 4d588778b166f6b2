//! JIDs as the attributes `from` and `to` hold them (RFC 7622).
//!
//! All functions take the value of an attribute as written, between its quotes: references such as
//! `&amp;` are resolved where there are any. Values without them, in ASCII and with a domain in
//! lower case, which are nearly all, cost no allocation.

mod parts;
mod plain;
mod prepared;

use std::borrow::Cow;

use bytes::{BufMut, Bytes, BytesMut};
use memchr::memchr;
use precis_profiles::precis_core::profile::{PrecisFastInvocation, stabilize};
use precis_profiles::{OpaqueString, UsernameCaseMapped};

pub use self::parts::{JidParts, MAX_PART_LEN};
pub use self::prepared::PreparedJid;
use super::domain::{Domain, DomainError};
use super::stringprep_profiles::{self, Unreadable};
use super::xml::{escape, unescape_attribute};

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

/// Splits `raw` into the parts of a JID and checks each.
///
/// # Errors
///
/// When `raw` is not a JID.
pub fn check(raw: &[u8]) -> Result<JidParts<'_>, JidError> {
    if let Some(parts) = plain::check(raw) {
        return Ok(parts);
    }
    let parts = JidParts::split(unescape_attribute(raw));
    if let Some(local) = parts.local() {
        prepared_local(local)?;
    }
    Domain::prepare(parts.domain())?;
    if let Some(resource) = parts.resource() {
        prepared_resource(resource)?;
    }
    Ok(parts)
}

/// The domain of the JID `raw`, prepared. Other parts are not checked.
///
/// # Errors
///
/// When it is no domain.
pub fn prepared_domain(raw: &[u8]) -> Result<Domain, JidError> {
    let parts = JidParts::split(unescape_attribute(raw));
    Ok(Domain::prepare(parts.domain())?)
}

/// The JID `raw` without its resource, prepared: equal for all spellings of one address. The
/// resource is not checked.
///
/// # Errors
///
/// When the rest is no JID.
pub fn bare_prepared(raw: &[u8]) -> Result<Cow<'_, str>, JidError> {
    if let Some(bare) = plain::bare(raw) {
        return Ok(Cow::Borrowed(bare));
    }
    let parts = JidParts::split(unescape_attribute(raw));
    let domain = Domain::prepare(parts.domain())?;
    let Some(local) = parts.local() else {
        return Ok(Cow::Owned(domain.as_str().to_owned()));
    };
    let local = prepared_local(local)?;
    Ok(Cow::Owned(format!("{local}@{domain}")))
}

/// The domain of the JID `raw` as written, unchecked; all of `raw` if it has references or is no JID
/// for having a second `@`. Either can be given to [`prepared_domain`] in place of `raw`, and equal
/// bytes are equal domains.
#[must_use]
pub fn domain_bytes(raw: &[u8]) -> &[u8] {
    if memchr(b'&', raw).is_some() {
        return raw;
    }
    let bare = memchr(b'/', raw).map_or(raw, |slash| &raw[..slash]);
    let Some(at) = memchr(b'@', bare) else {
        return bare;
    };
    let domain = &bare[at + 1..];
    match memchr(b'@', domain) {
        Some(_) => raw,
        None => domain,
    }
}

/// The JID `raw` as it stands between quotes, with its domain in the spelling `domain`; `None`: it is written so. Some
/// programs compare domains letter by letter.
#[must_use]
pub fn with_domain(raw: &[u8], domain: &str) -> Option<Bytes> {
    if domain_bytes(raw) == domain.as_bytes() {
        return None;
    }
    let parts = JidParts::split(unescape_attribute(raw));
    let mut out = BytesMut::with_capacity(raw.len());
    if let Some(local) = parts.local() {
        escape(local, &mut out);
        out.put_u8(b'@');
    }
    escape(domain, &mut out);
    if let Some(resource) = parts.resource() {
        out.put_u8(b'/');
        escape(resource, &mut out);
    }
    Some(out.freeze())
}

/// The domain of `raw` if that is a JID and its domain is its own preparation, both told at first
/// sight. If not, it may still be a JID.
#[inline]
pub(crate) fn plain_domain(raw: &[u8]) -> Option<&[u8]> {
    plain::domain(raw)
}

/// True if the JID `raw` has a localpart: it belongs to a user, not to a server.
#[must_use]
pub fn has_local(raw: &[u8]) -> bool {
    JidParts::split(unescape_attribute(raw)).local().is_some()
}

/// True if the JID `raw` is a domain and nothing more.
#[must_use]
pub fn is_domain(raw: &[u8]) -> bool {
    let parts = JidParts::split(unescape_attribute(raw));
    parts.local().is_none() && parts.resource().is_none()
}

/// Splits `raw` into the parts of a JID, unchecked.
#[must_use]
pub fn split(raw: &[u8]) -> JidParts<'_> {
    JidParts::split(unescape_attribute(raw))
}

/// Prepares a localpart (RFC 7622 §3.3).
///
/// # Errors
///
/// When it is none, or not the same one for all programs (contract G2, `docs/reference/limits.md`).
pub fn prepared_local(local: &str) -> Result<Cow<'_, str>, JidError> {
    if plain::is_prepared_local(local) {
        return Ok(Cow::Borrowed(local));
    }
    local_in_full(local)
}

fn local_in_full(local: &str) -> Result<Cow<'_, str>, JidError> {
    if local.is_empty() {
        return Err(JidError::LocalEmpty);
    }
    // Before preparation too, which bounds its cost.
    if local.len() > MAX_PART_LEN {
        return Err(JidError::LocalTooLong);
    }
    // The rules may give what they map to something else in turn, or forbid (RFC 8264 §7).
    let prepared = stabilize(local, |local| UsernameCaseMapped::enforce(local))
        .map_err(|_| JidError::LocalMalformed)?;
    if prepared.contains(['"', '&', '\'', '/', ':', '<', '>', '@']) {
        return Err(JidError::LocalMalformed);
    }
    if prepared.len() > MAX_PART_LEN {
        return Err(JidError::LocalTooLong);
    }
    if let Some(replaced) = stringprep_profiles::replaced(&prepared) {
        return Err(JidError::LocalAmbiguous(replaced));
    }
    let read = stringprep_profiles::nodeprep(local)
        .map_err(|Unreadable(c)| JidError::LocalUnreadable(c))?;
    match read == prepared {
        true => Ok(prepared),
        false => Err(JidError::LocalMalformed),
    }
}

/// Prepares a resourcepart: what is the same one by RFC 7622 §3.4, or for programs that prepare it
/// as RFC 3920 said, gives the same (`docs/reference/limits.md`).
///
/// # Errors
///
/// When it is none, or some programs cannot read it (contract X4).
pub fn prepared_resource(resource: &str) -> Result<Cow<'_, str>, JidError> {
    if plain::is_resource(resource) {
        return Ok(Cow::Borrowed(resource));
    }
    resource_in_full(resource)
}

fn resource_in_full(resource: &str) -> Result<Cow<'_, str>, JidError> {
    if resource.is_empty() {
        return Err(JidError::ResourceEmpty);
    }
    if resource.len() > MAX_PART_LEN {
        return Err(JidError::ResourceTooLong);
    }
    let enforced = opaque_string(resource)?;
    let read = stringprep_profiles::resourceprep(resource)
        .map_err(|Unreadable(c)| JidError::ResourceUnreadable(c))?;
    if read.is_empty() {
        return Err(JidError::ResourceEmpty);
    }
    if read.len() > MAX_PART_LEN {
        return Err(JidError::ResourceTooLong);
    }
    if read != enforced && opaque_string(&read)? != read {
        return Err(JidError::ResourceMalformed);
    }
    Ok(read)
}

fn opaque_string(resource: &str) -> Result<Cow<'_, str>, JidError> {
    stabilize(resource, |resource| OpaqueString::enforce(resource))
        .map_err(|_| JidError::ResourceMalformed)
}

#[cfg(test)]
mod tests;
