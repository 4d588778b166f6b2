//! A stream error for a component: the connector's own, or one that a node sent.

use std::fmt::{self, Write};

use bytes::BytesMut;

use crate::component::RS;
use crate::guard::Printable;
use crate::xmpp::Tree;
use crate::xmpp::xml::escape;

/// The cause that a connector gives its node if the component may have crashed.
pub(super) const COMPONENT_DROPPED: &str =
    "it dropped its connection to the connector without closing the stream, as when it is killed";

const CONDITIONS: &str = "urn:ietf:params:xml:ns:xmpp-streams";

/// The condition is text, because a newer node may send one that this version does not know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StreamFailure {
    condition: String,
    text: String,
}

impl StreamFailure {
    pub(super) fn new(condition: &str, text: impl Into<String>) -> Self {
        Self {
            condition: condition.to_owned(),
            text: text.into(),
        }
    }

    /// No node serves the component.
    pub(super) fn no_node(text: impl Into<String>) -> Self {
        Self::new("remote-connection-failed", text)
    }

    /// A node has accepted a command's stream, but cannot make it resumable.
    pub(super) fn no_token() -> Self {
        Self::new("unsupported-feature", "A command needs a quorum")
    }

    /// Reads a `<stream:error/>`.
    pub(super) fn read(error: &Tree) -> Self {
        let mut names = error.children.iter().map(Tree::name);
        let condition = names.find(|name| *name != "text");
        let text = error.child("text", CONDITIONS).map(|it| it.text.clone());
        Self::new(
            condition.unwrap_or("undefined-condition"),
            text.unwrap_or_default(),
        )
    }

    /// Whether another node, or a later attempt, may accept the stream.
    pub(super) fn is_temporary(&self) -> bool {
        matches!(
            &*self.condition,
            "resource-constraint"
                | "system-shutdown"
                | "connection-timeout"
                | "internal-server-error"
        )
    }

    pub(super) fn is_wrong_secret(&self) -> bool {
        self.condition == "not-authorized"
    }

    /// On an open stream, this means that the node has ended an instance that is hung or does not
    /// read.
    pub(super) fn is_timeout(&self) -> bool {
        self.condition == "connection-timeout"
    }

    pub(super) fn is_conflict(&self) -> bool {
        self.condition == "conflict"
    }

    /// Whether the node has the name connected already, and takes no second copy. Nodes tell
    /// conflicts apart only by their text.
    pub(super) fn is_duplicate(&self) -> bool {
        self.is_conflict() && self.text.contains("is already connected to this node")
    }

    /// Whether the node's cluster has no instance to resume.
    pub(super) fn has_ended(&self) -> bool {
        self.is_conflict() && self.text.contains("cannot be resumed")
    }

    /// Whether a newer connection has kicked this one.
    pub(super) fn is_kick(&self) -> bool {
        self.is_conflict() && self.text == "Replaced by new connection"
    }

    /// Whether the instance was drained, or disconnected by an operator.
    pub(super) fn is_planned(&self) -> bool {
        self.condition == "policy-violation"
    }

    /// Tells a node that the instance ends with this error.
    pub(super) fn to_end_element(&self) -> BytesMut {
        let mut out = BytesMut::new();
        let _infallible = write!(out, "<end xmlns='{RS}' condition='{}'>", self.condition);
        self.write_text(&mut out);
        out.extend_from_slice(b"</end>");
        out
    }

    pub(super) fn to_xml(&self) -> BytesMut {
        let mut out = BytesMut::new();
        let _infallible = write!(
            out,
            "<stream:error><{} xmlns='{CONDITIONS}'/><text xmlns='{CONDITIONS}' xml:lang='en'>",
            self.condition
        );
        self.write_text(&mut out);
        out.extend_from_slice(b"</text></stream:error>");
        out
    }

    fn write_text(&self, out: &mut BytesMut) {
        let is_unprintable = |it: char| it.is_control() || matches!(it, '\u{fffe}' | '\u{ffff}');
        escape(&self.text.replace(is_unprintable, " "), out);
    }
}

impl fmt::Display for StreamFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (condition, text) = (Printable(&self.condition), Printable(&self.text));
        write!(f, "{condition}: {text}")
    }
}
