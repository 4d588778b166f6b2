//! MongooseIM's access rules and classes, which decide who may send to the components of a listener
//! (contract L2).
//!
//! The text by which nodes compare access rules. Two releases compare its digest, so its form
//! must not change.

mod matcher;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use crate::xmpp::jid::PreparedJid;
use crate::xmpp::{Domain, jid};

pub use matcher::{JidPart, PartTest, RegexpError};

/// A rule of `[access]`. The first clause whose class contains the sender decides. If none does,
/// the sender is denied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessRule {
    clauses: Vec<AccessClause>,
}

/// One clause of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessClause {
    /// The senders that the clause applies to.
    pub class: AccessClass,
    /// The decision for those senders.
    pub decision: Decision,
}

/// The result of a rule for one sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Decision {
    /// Its stanzas are delivered.
    Allow,
    /// Its stanzas are bounced with `not-allowed`.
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

    /// Whether the rule allows every sender, so that stanzas need no check.
    #[must_use]
    pub fn admits_all(&self) -> bool {
        let first = self.clauses.first();
        first.is_some_and(|first| {
            first.class == AccessClass::All && first.decision == Decision::Allow
        })
    }

    /// Evaluates the rule for `from`, the raw attribute value. An invalid JID is denied.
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
    /// JIDs that match any of the patterns.
    Patterns(Arc<[AccessPattern]>),
}

/// One pattern of a class: a JID matches if it is in scope and passes every test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessPattern {
    pub(super) scope: AccessScope,
    pub(super) tests: Vec<(JidPart, PartTest)>,
}

/// The `match` option of a pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessScope {
    /// `all` or `current_domain`. MongooseIM evaluates a component listener's rule with the
    /// sender's domain as the current one, so both match every sender.
    All,
    /// `any_hosted_domain`: senders at one of the served hosts (`general.hosts`).
    Hosted(Arc<[Domain]>),
    /// `none`
    None,
}

// === impl AccessClass ===

impl AccessClass {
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
    /// A pattern that matches JIDs in `scope` that pass all `tests`.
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

impl AccessRule {
    /// A text that is the same for equal rules in every release.
    #[must_use]
    pub fn canonical_text(&self) -> String {
        format!("AccessRule {{ clauses: {} }}", list(&self.clauses, clause))
    }
}

fn clause(AccessClause { class, decision }: &AccessClause) -> String {
    let class = match class {
        AccessClass::All => "All".to_owned(),
        AccessClass::None => "None".to_owned(),
        AccessClass::Patterns(all) => format!("Patterns({})", list(all, pattern)),
    };
    format!("AccessClause {{ class: {class}, decision: {decision:?} }}")
}

fn pattern(AccessPattern { scope, tests }: &AccessPattern) -> String {
    let scope = match scope {
        AccessScope::All => "All".to_owned(),
        AccessScope::None => "None".to_owned(),
        AccessScope::Hosted(all) => {
            format!("Hosted({})", list(all, |it| format!("{:?}", it.as_str())))
        }
    };
    let tests = list(tests, test);
    format!("AccessPattern {{ scope: {scope}, tests: {tests} }}")
}

fn test((part, test): &(JidPart, PartTest)) -> String {
    match test {
        PartTest::Is(value) => format!("({part:?}, Is({value:?}))"),
        PartTest::Regexp(it) => format!("({part:?}, Regexp(Regex({:?})))", it.as_str()),
    }
}

fn list<T>(items: &[T], text: fn(&T) -> String) -> String {
    let texts: Vec<_> = items.iter().map(text).collect();
    format!("[{}]", texts.join(", "))
}
