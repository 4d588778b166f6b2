//! A small DOM, for the few elements that are interpreted and not just routed.

use std::sync::Arc;

use quick_xml::events::{BytesStart, Event};
use quick_xml::name::PrefixDeclaration;
use quick_xml::{Reader, XmlVersion};

use super::bidi::escape_bidi;

/// Bounds the cost of a prefix lookup. The framer allows 128 in a stanza and 64 on its stream
/// header.
const MAX_PREFIXES: usize = 256;

/// The start tag of a stream header, with its attributes as written.
pub(crate) fn start_tag(header: &[u8]) -> Option<BytesStart<'_>> {
    let mut reader = Reader::from_str(std::str::from_utf8(header).ok()?);
    loop {
        match reader.read_event().ok()? {
            Event::Start(tag) | Event::Empty(tag) => return Some(tag),
            Event::Eof => return None,
            _ => {}
        }
    }
}

/// A parsed element with its descendants. Reading one takes time and memory in proportion to its
/// length.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tree {
    name: Box<str>,
    /// Empty for the stream's namespace. Elements that use the same declaration share the text.
    namespace: Arc<str>,
    attributes: Box<[(Box<str>, Box<str>)]>,
    /// Its own text, including CDATA sections, with references resolved.
    pub text: String,
    /// Its child elements.
    pub children: Vec<Self>,
}

/// The elements whose end tag has not been read, and the prefixes that they declare.
#[derive(Default)]
struct TreeBuilder {
    open: Vec<OpenElement>,
    prefixes: Vec<(Box<str>, Arc<str>)>,
}

struct OpenElement {
    tree: Tree,
    default_namespace: Arc<str>,
    /// The number of prefixes that its ancestors declare.
    inherited: usize,
}

impl TreeBuilder {
    fn start(&mut self, tag: &BytesStart<'_>) -> Option<()> {
        let parent = self.open.last();
        let mut default_namespace =
            parent.map_or_else(Arc::default, |it| Arc::clone(&it.default_namespace));
        let (inherited, mut attributes) = (self.prefixes.len(), Vec::new());
        for attribute in tag.attributes() {
            let attribute = attribute.ok()?;
            let value = attribute.normalized_value(XmlVersion::Implicit1_0).ok()?;
            match attribute.key.as_namespace_binding() {
                Some(PrefixDeclaration::Default) => default_namespace = Arc::from(&*value),
                Some(PrefixDeclaration::Named(_)) if self.prefixes.len() == MAX_PREFIXES => {
                    return None;
                }
                Some(PrefixDeclaration::Named(prefix)) => {
                    self.prefixes.push((prefix.into(), Arc::from(&*value)));
                }
                None => {}
            }
            attributes.push((attribute.key.as_ref().into(), value.into()));
        }
        let (name, prefix) = tag.name().decompose();
        let namespace = match prefix.as_ref().map(AsRef::as_ref) {
            None => Arc::clone(&default_namespace),
            Some("xml") => super::xml::XML.into(),
            Some(prefix) => Arc::clone(&self.prefixes.iter().rfind(|it| &*it.0 == prefix)?.1),
        };
        self.open.push(OpenElement {
            tree: Tree {
                name: name.as_ref().into(),
                namespace,
                attributes: attributes.into(),
                text: String::new(),
                children: Vec::new(),
            },
            default_namespace,
            inherited,
        });
        Some(())
    }

    fn end(&mut self) -> Option<Tree> {
        let mut element = self.open.pop()?;
        self.prefixes.truncate(element.inherited);
        element.tree.children.shrink_to_fit();
        Some(element.tree)
    }

    fn current(&mut self) -> Option<&mut Tree> {
        Some(&mut self.open.last_mut()?.tree)
    }
}

impl Tree {
    /// Reads `element`, which is well-formed and declares every prefix that it uses.
    pub fn read(element: &[u8]) -> Option<Self> {
        let mut reader = Reader::from_str(std::str::from_utf8(element).ok()?);
        let mut builder = TreeBuilder::default();
        loop {
            let complete = match reader.read_event().ok()? {
                Event::Start(tag) => {
                    builder.start(&tag)?;
                    continue;
                }
                Event::Empty(tag) => {
                    builder.start(&tag)?;
                    builder.end()?
                }
                Event::End(_) => builder.end()?,
                Event::Text(text) => {
                    builder.current()?.text.push_str(&text);
                    continue;
                }
                Event::CData(text) => {
                    builder.current()?.text.push_str(&text);
                    continue;
                }
                Event::GeneralRef(reference) => {
                    let text = &mut builder.current()?.text;
                    match reference.resolve_char_ref().ok()? {
                        Some(character) => text.push(character),
                        None => {
                            text.push_str(quick_xml::escape::resolve_predefined_entity(
                                &reference,
                            )?);
                        }
                    }
                    continue;
                }
                _ => return None,
            };
            match builder.current() {
                Some(parent) => parent.children.push(complete),
                None => return Some(complete),
            }
        }
    }

    /// Whether it has this name in this namespace.
    pub fn is(&self, name: &str, namespace: &str) -> bool {
        self.name() == name && self.namespace() == namespace
    }

    /// Its local name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its namespace, or an empty string for that of the stream.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// The value of an attribute without a namespace.
    pub fn attribute(&self, name: &str) -> Option<&str> {
        let mut attributes = self.attributes.iter();
        let found = attributes.find(|(key, _)| &**key == name);
        found.map(|(_, value)| &**value)
    }

    /// Its attributes by their names as written, namespace declarations included.
    pub(crate) fn attributes(&self) -> impl Iterator<Item = &(Box<str>, Box<str>)> {
        self.attributes.iter()
    }

    /// The first child of this name.
    pub fn child(&self, name: &str, namespace: &str) -> Option<&Self> {
        self.children.iter().find(|child| child.is(name, namespace))
    }

    /// The condition and text of an error element, or of the error in a stanza, truncated and safe
    /// to log.
    pub fn error_summary(&self) -> String {
        const MAX_CHARS: usize = 200;
        let error = self.child("error", "").unwrap_or(self);
        let texts = error.children.iter().filter(|child| child.name() == "text");
        let text = texts
            .map(|text| text.text.trim())
            .find(|text| !text.is_empty());
        let mut conditions = error.children.iter().map(Self::name);
        let condition = conditions.find(|name| *name != "text").unwrap_or("error");
        let summary = match text {
            Some(text) => format!("{condition}: {text}"),
            None => condition.to_owned(),
        };
        // The text is peer-controlled and goes into log lines.
        let plain = summary
            .chars()
            .map(|it| if it.is_control() { ' ' } else { it });
        escape_bidi(&plain.take(MAX_CHARS).collect::<String>()).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_element_is_read_with_its_namespaces_and_references() {
        let tree = Tree::read(
            b"<a xmlns='urn:a' x='1&amp;2' y=\"'\">t&#x61;&lt;<b:c xmlns:b='urn:b'><d/>inner</b:c><![CDATA[<]]></a>",
        );
        let tree = tree.unwrap();
        assert!(tree.is("a", "urn:a"));
        assert_eq!(tree.attribute("x"), Some("1&2"));
        assert_eq!(tree.attribute("y"), Some("'"));
        assert_eq!(tree.text, "ta<<");
        let child = tree.child("c", "urn:b").unwrap();
        assert_eq!((&*child.text, child.children.len()), ("inner", 1));
        assert!(child.child("d", "urn:a").is_some());
        assert_eq!(Tree::read(b"<a:b/>"), None);
    }

    #[test]
    fn a_declaration_ends_with_its_element() {
        let xml = "<p:a xmlns:p='urn:1'><b xmlns='urn:2' xmlns:p='urn:3'><p:c/><d xmlns=''/></b><p:e/><f/></p:a>";
        let tree = Tree::read(xml.as_bytes()).unwrap();
        let inner = tree.child("b", "urn:2").unwrap();
        assert!(inner.child("c", "urn:3").is_some() && inner.child("d", "").is_some());
        assert!(tree.child("e", "urn:1").is_some() && tree.child("f", "").is_some());
        assert_eq!(Tree::read(b"<a><b xmlns:p='urn:1'/><p:c/></a>"), None);
        let nested = "<a xmlns='urn:1'>".repeat(500) + &"</a>".repeat(500);
        assert!(Tree::read(nested.as_bytes()).is_some());
    }

    #[test]
    fn contract_g3_a_namespace_is_stored_once() {
        let tree = Tree::read(b"<a xmlns='urn:1' xmlns:p='urn:2'><b/><p:c/><p:d/></a>").unwrap();
        let [b, c, d] = [0, 1, 2].map(|it| tree.children[it].namespace());
        assert!(std::ptr::eq(tree.namespace(), b) && std::ptr::eq(c, d));
    }
}
