use quick_xml::XmlVersion;
use quick_xml::events::{BytesStart, Event};
use quick_xml::name::ResolveResult;
use quick_xml::reader::NsReader;

use super::bidi::escape_bidi;

/// An element read as a whole, with what is in it: for the few and small ones by which two sides agree on a stream.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tree {
    name: String,
    /// Empty: that of the stream.
    namespace: String,
    attributes: Vec<(String, String)>,
    /// Its text, references resolved, CDATA sections included, without that of its children.
    pub text: String,
    /// What it contains besides.
    pub children: Vec<Self>,
}

impl Tree {
    /// Reads `element`, which is well-formed and declares every prefix that it uses.
    pub fn read(element: &[u8]) -> Option<Self> {
        let mut reader = NsReader::from_str(std::str::from_utf8(element).ok()?);
        let mut open: Vec<Self> = Vec::new();
        loop {
            let complete = match reader.read_resolved_event().ok()? {
                (namespace, Event::Start(tag)) => {
                    open.push(Self::of_tag(&namespace, &tag)?);
                    continue;
                }
                (namespace, Event::Empty(tag)) => Self::of_tag(&namespace, &tag)?,
                (_, Event::End(_)) => open.pop()?,
                (_, Event::Text(text)) => {
                    open.last_mut()?.text.push_str(&text);
                    continue;
                }
                (_, Event::CData(text)) => {
                    open.last_mut()?.text.push_str(&text);
                    continue;
                }
                (_, Event::GeneralRef(reference)) => {
                    let text = &mut open.last_mut()?.text;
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
            match open.last_mut() {
                Some(parent) => parent.children.push(complete),
                None => return Some(complete),
            }
        }
    }

    /// Whether it has this name in this namespace.
    pub fn is(&self, name: &str, namespace: &str) -> bool {
        self.name == name && self.namespace == namespace
    }

    /// Its local name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its namespace; empty: that of the stream.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// The value of an attribute without a namespace.
    pub fn attribute(&self, name: &str) -> Option<&str> {
        let mut attributes = self.attributes.iter();
        let found = attributes.find(|(key, _)| key == name);
        found.map(|(_, value)| &**value)
    }

    /// Its attributes by their names as written, namespace declarations included.
    pub(crate) fn attributes(&self) -> impl Iterator<Item = &(String, String)> {
        self.attributes.iter()
    }

    /// The first child of this name.
    pub fn child(&self, name: &str, namespace: &str) -> Option<&Self> {
        self.children.iter().find(|child| child.is(name, namespace))
    }

    /// The condition and the text of an error, or of the one in a stanza, for people. What the other side says is cut.
    pub fn error_words(&self) -> String {
        const MOST: usize = 200;
        let error = self.child("error", "").unwrap_or(self);
        let texts = error.children.iter().filter(|child| child.name() == "text");
        let text = texts
            .map(|text| text.text.trim())
            .find(|text| !text.is_empty());
        let mut conditions = error.children.iter().map(Self::name);
        let condition = conditions.find(|name| *name != "text").unwrap_or("error");
        let words = match text {
            Some(text) => format!("{condition}: {text}"),
            None => condition.to_owned(),
        };
        // They go into log lines.
        let plain = words
            .chars()
            .map(|it| if it.is_control() { ' ' } else { it });
        escape_bidi(&plain.take(MOST).collect::<String>()).into_owned()
    }

    fn of_tag(namespace: &ResolveResult<'_>, tag: &BytesStart<'_>) -> Option<Self> {
        let mut attributes = Vec::new();
        for attribute in tag.attributes() {
            let attribute = attribute.ok()?;
            let value = attribute.normalized_value(XmlVersion::Implicit1_0).ok()?;
            attributes.push((attribute.key.as_ref().to_owned(), value.into_owned()));
        }
        Some(Self {
            name: tag.local_name().as_ref().to_owned(),
            namespace: match namespace {
                ResolveResult::Bound(namespace) => namespace.0.to_owned(),
                ResolveResult::Unbound => String::new(),
                ResolveResult::Unknown(_) => return None,
            },
            attributes,
            ..Self::default()
        })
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
}
