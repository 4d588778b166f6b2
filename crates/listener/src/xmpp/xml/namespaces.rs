//! Namespaces in XML 1.0: prefixes and what they are bound to.

use std::borrow::Cow;

use memchr::memchr;

use super::chars::URI;
use super::error::{Fault, FaultKind};
use super::hazard::Hazard;
use super::name::QName;
use super::scope::{HeaderScope, namespace_hash};
use super::stanza::Span;
use super::tag::{Attribute, StartTag};
use super::text::unescape_attribute;
use super::{chars, name};

/// The namespace of `stream` and its errors.
pub const STREAMS: &str = "http://etherx.jabber.org/streams";
/// The content namespace of a component's stream (XEP-0114).
pub const COMPONENT_ACCEPT: &str = "jabber:component:accept";

/// The namespace of the prefix `xml`.
pub(crate) const XML: &str = "http://www.w3.org/XML/1998/namespace";
const XMLNS: &str = "http://www.w3.org/2000/xmlns/";

/// The prefixes declared on the elements that are open within one first-level element.
#[derive(Debug, Default)]
pub(super) struct Namespaces {
    bindings: Vec<Binding>,
    /// A hash of each prefix in `bindings`. They are contiguous, so that a search compares several
    /// at once.
    keys: Vec<u64>,
}

#[derive(Debug, Clone, Copy)]
struct Binding {
    prefix: Span,
    /// The namespace name as written.
    namespace: Span,
    digest: NamespaceDigest,
}

/// Represents a namespace name in comparisons. Thousands of attributes can use one long name, so it
/// is hashed only once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NamespaceDigest {
    hash: u64,
    is_content: bool,
}

/// What a prefix is bound to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResolvedPrefix {
    /// A namespace name as written in the element itself.
    Element(Span, NamespaceDigest),
    /// The stream header's prefix with this index.
    Header(usize),
    /// The prefix `xml`.
    Xml,
}

/// The name of a prefixed attribute. Sorts by name, then by position.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ExpandedName<'a> {
    local: &'a [u8],
    namespace: NamespaceDigest,
    at: usize,
}

/// Whether `namespace` is the content namespace of clients, servers or components. On a component's
/// stream all three mean [`COMPONENT_ACCEPT`] (contract X5).
pub(super) fn is_content(namespace: &str) -> bool {
    matches!(
        namespace,
        COMPONENT_ACCEPT | "jabber:client" | "jabber:server"
    )
}

impl NamespaceDigest {
    fn of(namespace: &str) -> Self {
        Self {
            hash: namespace_hash(namespace),
            is_content: is_content(namespace),
        }
    }
}

// === impl ResolvedPrefix ===

impl ResolvedPrefix {
    /// The namespace name.
    pub(super) fn namespace<'a>(self, bytes: &'a [u8], scope: &'a HeaderScope) -> Cow<'a, str> {
        match self {
            Self::Element(raw, _) => unescape_attribute(raw.of(bytes)),
            Self::Header(index) => {
                let prefix = scope.prefixes.get(index);
                Cow::Borrowed(prefix.map_or("", |prefix| &prefix.namespace))
            }
            Self::Xml => Cow::Borrowed(XML),
        }
    }

    fn digest(self, scope: &HeaderScope) -> NamespaceDigest {
        match self {
            Self::Element(_, digest) => digest,
            Self::Header(index) => {
                let prefix = scope.prefixes.get(index);
                NamespaceDigest {
                    hash: prefix.map_or(0, |it| it.hash),
                    is_content: prefix.is_some_and(|it| is_content(&it.namespace)),
                }
            }
            Self::Xml => NamespaceDigest::of(XML),
        }
    }
}

// === impl Namespaces ===

impl Namespaces {
    /// How many prefixes are declared.
    pub(super) const fn len(&self) -> usize {
        self.bindings.len()
    }

    /// Forgets all but the first `len` declarations.
    pub(super) fn truncate(&mut self, len: usize) {
        self.bindings.truncate(len);
        self.keys.truncate(len);
    }

    /// Adds the declarations among `attributes`, up to a total of `max`.
    pub(super) fn declare(
        &mut self,
        bytes: &[u8],
        attributes: &[Attribute],
        max: u32,
    ) -> Result<(), Fault> {
        for attribute in attributes {
            if !attribute.is_declaration(bytes) {
                continue;
            }
            check_declaration(bytes, attribute)?;
            if attribute.name.prefix().is_none() {
                // Nothing needs the default namespace of an inner element.
                continue;
            }
            let at = attribute.name.span.start as usize;
            if self.bindings.len() >= max as usize {
                return Err(FaultKind::TooManyPrefixes.at(at));
            }
            let prefix = attribute.name.local();
            self.bindings.push(Binding {
                prefix,
                namespace: attribute.value,
                digest: NamespaceDigest::of(&unescape_attribute(attribute.value.of(bytes))),
            });
            self.keys.push(key(prefix.of(bytes)));
        }
        Ok(())
    }

    /// Checks an element's names after [`Self::declare`]: every prefix is bound, and no two
    /// attributes have the same expanded name. Calls `used` for each stream header prefix that the
    /// element uses, and sets `hazard` for anything that some receivers reject.
    pub(super) fn check(
        &self,
        bytes: &[u8],
        tag: &StartTag,
        attributes: &[Attribute],
        scope: &HeaderScope,
        mut used: impl FnMut(usize),
        hazard: &mut Option<Hazard>,
    ) -> Result<(), Fault> {
        let mut resolve = |name: QName| -> Result<Option<ResolvedPrefix>, Fault> {
            let bound = self.resolve(bytes, name, scope)?;
            if let Some(ResolvedPrefix::Header(index)) = bound {
                used(index);
            }
            Ok(bound)
        };
        resolve(tag.name)?;
        if tag.name.prefix().is_some_and(|p| p.of(bytes) == b"xmlns") {
            let at = tag.name.span.start as usize;
            return Err(FaultKind::PrefixXmlns.at(at));
        }
        let prefixed = |a: &&Attribute| a.name.has_prefix() && !a.is_declaration(bytes);
        let mut names = Vec::new();
        let is_several = attributes.iter().filter(prefixed).nth(1).is_some();
        for attribute in attributes.iter().filter(prefixed) {
            let bound = resolve(attribute.name)?;
            if let (true, Some(bound)) = (is_several, bound) {
                names.push(ExpandedName {
                    local: attribute.name.local().of(bytes),
                    namespace: bound.digest(scope),
                    at: attribute.name.span.start as usize,
                });
            }
            if attribute.name.span.of(bytes) == b"xml:space"
                && !is_valid_xml_space(attribute.value.of(bytes))
            {
                *hazard = Some(Hazard::Space);
            }
        }
        check_unique(names, hazard)
    }

    /// The innermost declaration of `prefix`.
    fn latest(&self, prefix: &[u8], bytes: &[u8]) -> Option<&Binding> {
        const CHUNK_LEN: usize = 16;
        let key = key(prefix);
        let mut end = self.keys.len();
        for keys in self.keys.rchunks(CHUNK_LEN) {
            let start = end - keys.len();
            if keys
                .iter()
                .fold(false, |found, other| found | (*other == key))
            {
                let mut bindings = self.bindings[start..end].iter().rev();
                let found = bindings.find(|binding| binding.prefix.of(bytes) == prefix);
                if found.is_some() {
                    return found;
                }
            }
            end = start;
        }
        None
    }

    /// Resolves the prefix of `name`. Returns `None` if it has no prefix.
    pub(super) fn resolve(
        &self,
        bytes: &[u8],
        name: QName,
        scope: &HeaderScope,
    ) -> Result<Option<ResolvedPrefix>, Fault> {
        let Some(prefix) = name.prefix().map(|prefix| prefix.of(bytes)) else {
            return Ok(None);
        };
        if let Some(binding) = self.latest(prefix, bytes) {
            return Ok(Some(ResolvedPrefix::Element(
                binding.namespace,
                binding.digest,
            )));
        }
        if prefix == b"xml" {
            return Ok(Some(ResolvedPrefix::Xml));
        }
        let mut prefixes = scope.prefixes.iter();
        if let Some(index) = prefixes.position(|declared| *declared.name == *prefix) {
            return Ok(Some(ResolvedPrefix::Header(index)));
        }
        let at = name.span.start as usize;
        Err(FaultKind::Prefix.at(at))
    }
}

/// A hash of the first and last eight bytes of `prefix`.
fn key(prefix: &[u8]) -> u64 {
    let last = prefix.get(prefix.len().saturating_sub(8)..);
    name::key(prefix) ^ name::key(last.unwrap_or_default()).rotate_left(32)
}

/// Checks that the attribute `names` of one element are distinct. Sets `hazard` if two would
/// collide after forwarding, which merges the content namespaces (contract X5).
fn check_unique(
    mut names: Vec<ExpandedName<'_>>,
    hazard: &mut Option<Hazard>,
) -> Result<(), Fault> {
    names.sort_unstable();
    let is_local = |pair: &[ExpandedName<'_>]| pair[0].local == pair[1].local;
    let mut pairs = names.windows(2);
    if let Some(pair) = pairs.find(|pair| is_local(pair) && pair[0].namespace == pair[1].namespace)
    {
        let at = pair.iter().map(|name| name.at).max();
        return Err(FaultKind::DuplicateAttribute.at(at.unwrap_or_default()));
    }
    names.retain(|name| name.namespace.is_content);
    if names.windows(2).any(is_local) {
        *hazard = Some(Hazard::DuplicateInContent);
    }
    Ok(())
}

/// The values that XML 1.0 §2.10 allows. .NET's `XmlReader` closes its stream on any other.
fn is_valid_xml_space(value: &[u8]) -> bool {
    matches!(value, b"default" | b"preserve")
}

/// Whether all receivers accept the namespaces that `attributes` declare, which requires URIs
/// (contract X4).
///
/// - libxml2 rejects any other namespace when it builds a tree.
/// - Python's SAX truncates a name at a character that it treats as a space.
/// - expat joins namespace and name with a separator that the caller chooses, and fails on a
///   namespace that contains it, unless URIs allow it. Twisted uses a space, and Python's
///   `ElementTree` uses `}`.
/// - Twisted writes namespaces unescaped, so echoing a `&` or `'` would break its own stream.
pub(super) fn are_portable(bytes: &[u8], attributes: &[Attribute]) -> bool {
    let mut declarations = attributes.iter().filter(|a| a.is_declaration(bytes));
    declarations.all(|declaration| is_portable(declaration.value.of(bytes)))
}

/// Whether `namespace` belongs to the prefix `xml` or `xmlns`.
#[inline]
pub(super) fn is_reserved(namespace: &[u8]) -> bool {
    namespace == XML.as_bytes() || namespace == XMLNS.as_bytes()
}

/// Whether a namespace, as written, contains a line feed. Only a reference can produce one in an
/// attribute.
pub(super) fn has_line_feed(raw: &[u8]) -> bool {
    memchr(b'&', raw).is_some() && unescape_attribute(raw).contains('\n')
}

/// Like [`are_portable`], for one namespace as written.
pub(super) fn is_portable(raw: &[u8]) -> bool {
    is_uri(raw) || memchr(b'&', raw).is_some() && is_uri(unescape_attribute(raw).as_bytes())
}

/// Whether `name` is in a conservative subset of URI references (RFC 3986 §4.1).
fn is_uri(name: &[u8]) -> bool {
    let fragment = |at: usize| memchr(b'#', &name[at + 1..]).is_some();
    chars::are(name, URI)
        && !memchr(b'#', name).is_some_and(fragment)
        && (is_xmpp_namespace(name) || has_uri_structure(name))
}

/// The fast path for the namespaces that XMPP's own specifications use.
fn is_xmpp_namespace(name: &[u8]) -> bool {
    let is_named = |start: &[u8]| {
        let rest = name.strip_prefix(start);
        rest.is_some_and(|rest| !rest.starts_with(b"/"))
    };
    is_named(b"jabber:") || is_named(b"urn:") || name.starts_with(b"http://jabber.org/")
}

/// Whether the scheme, host and port of `name` are well-formed, where it has them.
fn has_uri_structure(name: &[u8]) -> bool {
    let Some(end) = name.iter().position(|byte| b":/?#".contains(byte)) else {
        return true;
    };
    let (scheme, rest) = name.split_at(end);
    let Some(rest) = rest.strip_prefix(b":") else {
        return !name.starts_with(b"//");
    };
    let is_scheme = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
    if !scheme.first().is_some_and(u8::is_ascii_alphabetic) || !scheme.iter().all(is_scheme) {
        return false;
    }
    let Some(authority) = rest.strip_prefix(b"//") else {
        return true;
    };
    let mut authority = authority.split(|byte| b"/?#".contains(byte));
    let mut parts = authority
        .next()
        .unwrap_or_default()
        .split(|byte| *byte == b':');
    let is_host = |host: &[u8]| !host.is_empty() && !host.contains(&b'@');
    let is_port = |port: &[u8]| port.len() <= 5 && port.iter().all(u8::is_ascii_digit);
    parts.next().is_some_and(is_host) && parts.next().is_none_or(is_port) && parts.next().is_none()
}

/// The constraints on declarations (Namespaces in XML 1.0 §3).
fn check_declaration(bytes: &[u8], attribute: &Attribute) -> Result<(), Fault> {
    let at = attribute.name.span.start as usize;
    let raw = attribute.value.of(bytes);
    let resolved;
    let namespace = if memchr(b'&', raw).is_some() {
        resolved = unescape_attribute(raw);
        resolved.as_bytes()
    } else {
        raw
    };
    let prefix = attribute.name.prefix().map(|_| attribute.name.local());
    let allowed = match prefix.map(|prefix| prefix.of(bytes)) {
        Some(b"xml") => namespace == XML.as_bytes(),
        Some(b"xmlns") => false,
        Some(_) if namespace.is_empty() => false,
        _ => !is_reserved(namespace),
    };
    if allowed {
        return Ok(());
    }
    Err(FaultKind::NamespaceDeclaration.at(at))
}
