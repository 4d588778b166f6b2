//! Who may send to the components of a listener (contract L2): MongooseIM's access rules and
//! classes, decided without I/O.

mod canonical;
mod matcher;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use crate::xmpp::jid::PreparedJid;
use crate::xmpp::{Domain, jid};

pub use matcher::{JidPart, PartTest, RegexpError};

/// A rule of `[access]`: clauses in order, the first whose class the sender belongs to decides. If
/// none does, the sender is denied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessRule {
    clauses: Vec<AccessClause>,
}

/// One clause of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessClause {
    /// Whom it is about.
    pub class: AccessClass,
    /// What it says about them.
    pub decision: Decision,
}

/// What a rule says about a sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Decision {
    /// What it sends is delivered.
    Allow,
    /// What it sends is answered with `not-allowed`.
    Deny,
}

// === impl AccessRule ===

impl AccessRule {
    /// A rule of these clauses, in this order.
    #[must_use]
    pub fn new(clauses: Vec<AccessClause>) -> Self {
        Self { clauses }
    }

    /// The built-in rule `all`: everybody is allowed.
    #[must_use]
    pub fn all() -> Self {
        Self::new(vec![AccessClause {
            class: AccessClass::All,
            decision: Decision::Allow,
        }])
    }

    /// The built-in rule `none`: everybody is denied.
    #[must_use]
    pub fn none() -> Self {
        Self::new(Vec::new())
    }

    /// True if the rule allows everybody, whoever asks: no stanza need be looked at.
    #[must_use]
    pub fn admits_all(&self) -> bool {
        let first = self.clauses.first();
        first.is_some_and(|first| {
            first.class == AccessClass::All && first.decision == Decision::Allow
        })
    }

    /// What the rule says about the sender whose JID is `from`, the value of an attribute as
    /// written. What is no JID is denied.
    #[must_use]
    pub fn decide(&self, from: &[u8]) -> Decision {
        let parts = jid::split(from);
        let Ok(sender) = PreparedJid::prepare(&parts) else {
            return Decision::Deny;
        };
        let clause = self
            .clauses
            .iter()
            .find(|clause| clause.class.contains(&sender));
        clause.map_or(Decision::Deny, |clause| clause.decision)
    }
}

impl Default for AccessRule {
    /// The rule `all`.
    fn default() -> Self {
        Self::all()
    }
}

/// A class of `[acl]`: a set of JIDs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessClass {
    /// The built-in class `all`.
    All,
    /// The built-in class `none`.
    None,
    /// Whoever matches one of the patterns.
    Patterns(Arc<[AccessPattern]>),
}

/// One pattern of a class: a JID matches if it is in scope and passes every test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessPattern {
    pub(super) scope: AccessScope,
    pub(super) tests: Vec<(JidPart, PartTest)>,
}

/// What the option `match` of a pattern says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessScope {
    /// `all`, and `current_domain` too: MongooseIM checks the rule of a component listener with the
    /// sender's own domain as the current one, so that every sender is in it.
    All,
    /// `any_hosted_domain`: senders at one of these, the router's own domains (`general.hosts`).
    Hosted(Arc<[Domain]>),
    /// `none`
    None,
}

// === impl AccessClass ===

impl AccessClass {
    /// Whether `jid` belongs to it.
    pub(super) fn contains(&self, jid: &PreparedJid<'_>) -> bool {
        match self {
            Self::All => true,
            Self::None => false,
            Self::Patterns(patterns) => patterns.iter().any(|pattern| pattern.matches(jid)),
        }
    }
}

// === impl AccessPattern ===

impl AccessPattern {
    /// What matches if all of `tests` do, within `scope`.
    #[must_use]
    pub fn new(scope: AccessScope, tests: Vec<(JidPart, PartTest)>) -> Self {
        Self { scope, tests }
    }

    fn matches(&self, jid: &PreparedJid<'_>) -> bool {
        self.scope.contains(jid.domain())
            && self
                .tests
                .iter()
                .all(|(part, test)| test.matches_part(part.of(jid)))
    }
}

// === impl AccessScope ===

impl AccessScope {
    fn contains(&self, domain: &str) -> bool {
        match self {
            Self::All => true,
            Self::Hosted(hosts) => hosts.iter().any(|host| host.as_str() == domain),
            Self::None => false,
        }
    }
}
