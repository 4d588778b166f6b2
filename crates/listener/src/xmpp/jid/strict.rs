//! The address rules of a `strict` listener: RFC 7622 and every stringprep library must read the
//! address alike.

use std::borrow::Cow;

use precis_profiles::precis_core::profile::{PrecisFastInvocation, stabilize};
use precis_profiles::{OpaqueString, UsernameCaseMapped};

use super::parts::{JidError, JidParts, MAX_PART_LEN};
use super::plain;
use crate::xmpp::domain::Domain;
use crate::xmpp::stringprep_profiles;
use crate::xmpp::stringprep_profiles::Unreadable;
use crate::xmpp::xml::unescape_attribute;

/// Checks each part of the JID `raw`.
///
/// # Errors
///
/// When a common library rejects the address or reads it as a different one.
pub fn check(raw: &[u8]) -> Result<(), JidError> {
    if plain::domain(raw).is_some() {
        return Ok(());
    }
    let parts = JidParts::split(unescape_attribute(raw));
    parts.local().map(prepared_local).transpose()?;
    Domain::prepare(parts.domain())?;
    parts.resource().map(prepared_resource).transpose()?;
    Ok(())
}

/// Prepares a localpart (RFC 7622 §3.3).
///
/// # Errors
///
/// When it is invalid, or libraries disagree about it (contract G2, `docs/reference/limits.md`).
pub fn prepared_local(local: &str) -> Result<Cow<'_, str>, JidError> {
    if plain::is_prepared_local(local) {
        return Ok(Cow::Borrowed(local));
    }
    prepare_local_slow(local)
}

fn prepare_local_slow(local: &str) -> Result<Cow<'_, str>, JidError> {
    if local.is_empty() {
        return Err(JidError::LocalEmpty);
    }
    // Checking before preparation too bounds its cost.
    if local.len() > MAX_PART_LEN {
        return Err(JidError::LocalTooLong);
    }
    // One pass may produce characters that the next maps or forbids (RFC 8264 §7).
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

/// Prepares a resourcepart. Spellings that are equivalent under RFC 7622 §3.4 or under RFC 3920
/// give the same result (`docs/reference/limits.md`).
///
/// # Errors
///
/// When it is invalid, or some libraries reject it (contract X4).
pub fn prepared_resource(resource: &str) -> Result<Cow<'_, str>, JidError> {
    if plain::is_resource(resource) {
        return Ok(Cow::Borrowed(resource));
    }
    prepare_resource_slow(resource)
}

fn prepare_resource_slow(resource: &str) -> Result<Cow<'_, str>, JidError> {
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
