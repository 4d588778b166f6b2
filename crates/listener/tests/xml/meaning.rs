//! The meaning of a stanza in its sender's stream, computed without a parser's namespace handling.

use rxml::{Parse, RawEvent, RawParser, RawQName};
use switchyard_listener::xml::COMPONENT_ACCEPT;

use crate::seen::{Name, Seen, add_text};

const XML: &str = "http://www.w3.org/XML/1998/namespace";

/// What every receiver must see of the single stanza in `document` (contract X5), computed from the
/// raw names. `None` if rxml rejects the document.
///
/// The stanza's own content namespace, declared on it or on the stream header, becomes
/// [`COMPONENT_ACCEPT`] for the stanza and the descendants that inherit the declaration, and for
/// nothing else. The stanza has the stream's language unless it has its own.
pub(crate) fn expected(document: &[u8]) -> Option<Vec<Seen>> {
    let (mut rest, mut parser) = (document, RawParser::new());
    let (mut resolver, mut head, mut seen) = (Resolver::default(), Head::default(), Vec::new());
    let name = |(prefix, local): RawQName| {
        let prefix = prefix.map(|prefix| prefix.to_string());
        (prefix.unwrap_or_default(), local.to_string())
    };
    loop {
        match parser.parse(&mut rest, true).ok()? {
            Some(RawEvent::ElementHeadOpen(_, of)) => {
                head = Head {
                    name: name(of),
                    attributes: Vec::new(),
                };
            }
            Some(RawEvent::Attribute(_, of, value)) => head.attributes.push((name(of), value)),
            Some(RawEvent::ElementHeadClose(_)) => {
                let depth = resolver.open.len();
                let element = resolver.open(std::mem::take(&mut head));
                if depth > 0 {
                    seen.push(element);
                }
            }
            Some(RawEvent::ElementFoot(_)) => resolver.close(),
            Some(RawEvent::Text(_, more)) => add_text(&mut seen, resolver.open.len(), &more),
            Some(RawEvent::XmlDeclaration(..)) => {}
            None => return Some(seen),
        }
    }
}

/// Prefix and local name of everything on the start tag of `stanza`, declarations included.
pub(crate) fn names_on_root(stanza: &[u8]) -> Vec<Name> {
    let (mut rest, mut parser, mut names) = (stanza, RawParser::new(), Vec::new());
    loop {
        match parser.parse(&mut rest, true) {
            Ok(Some(RawEvent::Attribute(_, (prefix, local), _))) => {
                let prefix = prefix.map(|prefix| prefix.to_string());
                names.push((prefix.unwrap_or_default(), local.to_string()));
            }
            Ok(Some(RawEvent::ElementHeadOpen(..))) => {}
            _ => return names,
        }
    }
}

/// A start tag as written, each name with its prefix; no prefix is the empty one.
#[derive(Default)]
struct Head {
    name: Name,
    attributes: Vec<(Name, String)>,
}

/// Resolves XML namespaces as contract X5 specifies.
#[derive(Default)]
struct Resolver {
    /// Prefix and namespace, the innermost last.
    bindings: Vec<Name>,
    /// For each open element how many bindings there were outside of it.
    open: Vec<usize>,
    language: Option<String>,
}

impl Resolver {
    fn open(&mut self, head: Head) -> Seen {
        let depth = self.open.len();
        self.open.push(self.bindings.len());
        let is_language = |name: &Name| (&*name.0, &*name.1) == ("xml", "lang");
        let own = head.attributes.iter().find(|(name, _)| is_language(name));
        let own = own.map(|(_, language)| language.clone());
        let mut attributes = Vec::new();
        for ((prefix, local), value) in head.attributes {
            match (&*prefix, &*local) {
                ("", "xmlns") => self.bindings.push((String::new(), value)),
                ("xmlns", _) => self.bindings.push((local, value)),
                _ => attributes.push(((prefix, local), value)),
            }
        }
        let inherited = self.language.clone().filter(|_| own.is_none());
        match depth {
            0 => self.language = own.filter(|language| !language.is_empty()),
            1 => {
                let lang = || ("xml".to_owned(), "lang".to_owned());
                attributes.extend(inherited.map(|language| (lang(), language)));
                self.normalise(&head.name.0);
            }
            _ => {}
        }
        let mut attributes: Vec<_> = attributes
            .into_iter()
            .map(|((prefix, local), value)| match &*prefix {
                "" => ((prefix, local), value),
                _ => ((self.namespace(&prefix), local), value),
            })
            .collect();
        attributes.sort();
        Seen::Element {
            depth,
            name: (self.namespace(&head.name.0), head.name.1),
            attributes,
        }
    }

    fn close(&mut self) {
        if let Some(bindings) = self.open.pop() {
            self.bindings.truncate(bindings);
        }
    }

    /// Normalises the stanza's own prefix and its default namespace, if they name a content
    /// namespace.
    fn normalise(&mut self, own: &str) {
        for prefix in ["", own] {
            if is_content(&self.namespace(prefix)) {
                let binding = (prefix.to_owned(), COMPONENT_ACCEPT.to_owned());
                self.bindings.push(binding);
            }
        }
    }

    fn namespace(&self, prefix: &str) -> String {
        let mut bindings = self.bindings.iter().rev();
        match bindings.find(|(bound, _)| bound == prefix) {
            Some((_, namespace)) => namespace.clone(),
            None if prefix == "xml" => XML.to_owned(),
            None => String::new(),
        }
    }
}

/// Whether `namespace` is a content namespace of stanzas.
pub(crate) fn is_content(namespace: &str) -> bool {
    matches!(
        namespace,
        COMPONENT_ACCEPT | "jabber:client" | "jabber:server"
    )
}
