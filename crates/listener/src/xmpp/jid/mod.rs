//! JIDs in the `from` and `to` attributes (RFC 7622).
//!
//! A `raw` argument is an attribute value as written between its quotes; references such as `&amp;`
//! are resolved as needed. Nearly all values are ASCII with a lower-case domain and no references,
//! and need no allocation.

mod parts;
mod plain;
mod profile;
pub mod strict;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use bytes::{BufMut, Bytes, BytesMut};
use memchr::memchr;

use super::domain::Domain;
use super::simd;
use super::xml::{escape, unescape_attribute};
use profile::PrepProfile;

pub use parts::{JidError, JidParts, MAX_PART_LEN};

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
        PrepProfile::Local.check(local)?;
    }
    if !Domain::is_plainly_prepared(parts.domain()) {
        Domain::prepare_address(parts.domain())?;
    }
    if let Some(resource) = parts.resource() {
        PrepProfile::Resource.check(resource)?;
    }
    Ok(parts)
}

/// The prepared domain of the JID `raw`. Other parts are not checked.
///
/// # Errors
///
/// When the domain is invalid.
pub fn prepared_domain(raw: &[u8]) -> Result<Domain, JidError> {
    let parts = JidParts::split(unescape_attribute(raw));
    Ok(Domain::prepare_address(parts.domain())?)
}

/// The prepared bare JID of `raw`, which is equal for all spellings of one address. The resource is
/// not checked.
///
/// # Errors
///
/// When the localpart or the domain is invalid.
pub fn bare_prepared(raw: &[u8]) -> Result<Cow<'_, str>, JidError> {
    if let Some(bare) = plain::bare(raw) {
        return Ok(Cow::Borrowed(bare));
    }
    let parts = JidParts::split(unescape_attribute(raw));
    let domain = Domain::prepare_address(parts.domain())?;
    let Some(local) = parts.local() else {
        return Ok(Cow::Owned(domain.as_str().to_owned()));
    };
    let local = prepared_local(local)?;
    Ok(Cow::Owned(format!("{local}@{domain}")))
}

/// The unchecked domain of the JID `raw`, as written.
///
/// Returns all of `raw` if it has references or a second `@`. The result can replace `raw` as the
/// argument of [`prepared_domain`], and equal results mean equal domains.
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

/// Like [`domain_bytes`], but references in the resource do not count.
#[must_use]
#[inline]
pub fn domain_of(raw: &[u8]) -> &[u8] {
    let mut start = 0;
    loop {
        let at = simd::find(raw, start, |it| {
            it.equal(b'@') | it.equal(b'/') | it.equal(b'&') | it.equal(0)
        });
        match raw.get(at) {
            None | Some(b'/') => return &raw[start..at],
            Some(b'@') if start == 0 => start = at + 1,
            Some(_) => return raw,
        }
    }
}

/// Returns the escaped JID `raw` with its domain spelt as `domain`, or `None` if it already is.
/// Some programs compare domains byte by byte.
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

/// The fast path: returns the domain if `raw` is a plain ASCII JID with a prepared domain. `None`
/// does not mean that `raw` is invalid.
#[inline]
pub(crate) fn plain_domain(raw: &[u8]) -> Option<&[u8]> {
    plain::domain(raw)
}

/// Like [`plain_domain`], but the localpart and the resource may be in any script.
#[inline]
pub(crate) fn common_domain(raw: &[u8]) -> Option<&[u8]> {
    plain::domain_with::<true>(
        raw,
        |local| PrepProfile::Local.is_common(local),
        |resource| PrepProfile::Resource.is_common(resource),
    )
}

/// Whether the JID `raw` has a localpart.
#[must_use]
pub fn has_local(raw: &[u8]) -> bool {
    JidParts::split(unescape_attribute(raw)).local().is_some()
}

/// Whether the JID `raw` consists only of a domain.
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

/// Prepares a localpart with nodeprep, as Prosody does.
///
/// # Errors
///
/// When it is empty or too long, or nodeprep prohibits it.
pub fn prepared_local(local: &str) -> Result<Cow<'_, str>, JidError> {
    if plain::is_prepared_local(local) {
        return Ok(Cow::Borrowed(local));
    }
    PrepProfile::Local.prepare(local).map(Cow::Owned)
}

/// Prepares a resourcepart with resourceprep, as Prosody does.
///
/// # Errors
///
/// When it is empty or too long, or resourceprep prohibits it.
pub fn prepared_resource(resource: &str) -> Result<Cow<'_, str>, JidError> {
    if plain::is_resource(resource) {
        return Ok(Cow::Borrowed(resource));
    }
    PrepProfile::Resource.prepare(resource).map(Cow::Owned)
}

/// The prepared parts of a JID (RFC 7622 §3), which are equal for all spellings of one address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreparedJid<'a> {
    local: Cow<'a, str>,
    domain: Cow<'a, str>,
    resource: Cow<'a, str>,
}

impl<'a> PreparedJid<'a> {
    /// Prepares each part.
    ///
    /// # Errors
    ///
    /// When a part is invalid.
    pub fn prepare(parts: &'a JidParts<'_>) -> Result<Self, JidError> {
        let domain = parts.domain();
        Ok(Self {
            local: match parts.local() {
                Some(local) => prepared_local(local)?,
                None => Cow::Borrowed(""),
            },
            domain: match Domain::is_plainly_prepared(domain) {
                true => Cow::Borrowed(domain),
                false => Cow::Owned(Domain::prepare_address(domain)?.as_str().to_owned()),
            },
            resource: match parts.resource() {
                Some(resource) => prepared_resource(resource)?,
                None => Cow::Borrowed(""),
            },
        })
    }

    /// The localpart; empty if there is none.
    #[must_use]
    pub fn local(&self) -> &str {
        &self.local
    }

    /// The domain.
    #[must_use]
    pub fn domain(&self) -> &str {
        &self.domain
    }

    /// The resourcepart; empty if there is none.
    #[must_use]
    pub fn resource(&self) -> &str {
        &self.resource
    }
}
