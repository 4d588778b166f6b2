//! `[access]` and `[acl]`: access rules, and the classes of JIDs that they refer to.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use strum::{EnumString, VariantNames};
use switchyard_listener::{
    AccessClass, AccessClause, AccessPattern, AccessRule, AccessScope, Decision, Domain, JidPart,
    PartTest,
};
use toml::de::DeValue;

use crate::config::parser::{
    ConfigValue, Diagnostics, Parsed, Section, nearest, one_of, string, suggestion, text,
};

/// `[access]`: rules by name (contract L2).
///
/// A rule is fully validated only when a component listener uses it. Other rules may belong to
/// other parts of MongooseIM, so their values need not be decisions and their classes need not be
/// defined. MongooseIM's own sample file has such rules.
#[derive(Debug)]
pub(crate) struct AccessRules<'a> {
    rules: BTreeMap<&'a str, Vec<Clause>>,
    acl: &'a Acl<'a>,
    diagnostics: &'a Diagnostics,
}

/// One clause as written.
#[derive(Debug)]
struct Clause {
    /// Byte offset of the class's name.
    acl_at: usize,
    acl: String,
    /// Byte offset of the value.
    value_at: usize,
    /// `None` if the value is not `allow` or `deny`, such as a number or the name of a shaper.
    decision: Option<Decision>,
    /// The value, if it is a string.
    text: Option<String>,
}

impl<'a> AccessRules<'a> {
    /// Reads the section, if there is one.
    pub(crate) fn read(
        section: Option<Section<'a>>,
        acl: &'a Acl<'a>,
        diagnostics: &'a Diagnostics,
    ) -> Self {
        let mut rules = BTreeMap::new();
        if let Some(mut section) = section {
            for name in section.keys() {
                let clauses = section.sections(name);
                let clauses = clauses.into_iter().filter_map(Clause::read).collect();
                if BUILT_IN.contains(&name) {
                    section.warn_at_key(name, "is built in: what is defined here has no effect");
                } else {
                    rules.insert(name, clauses);
                }
            }
            section.finish();
        }
        Self {
            rules,
            acl,
            diagnostics,
        }
    }

    /// Resolves the rule that a component listener names. Errors inside the rule are reported at
    /// its definition.
    pub(crate) fn rule(&self, name: ConfigValue<'_>) -> Parsed<AccessRule> {
        let given = string(name)?;
        if given == "all" {
            return Ok(AccessRule::all());
        }
        if given == "none" {
            return Ok(AccessRule::none());
        }
        let Some(clauses) = self.rules.get(given) else {
            let names = BUILT_IN.into_iter().chain(self.rules.keys().copied());
            let nearest = suggestion(given, names);
            return name.reject(format_args!("[access] has no such rule: {nearest}"));
        };
        let clauses = clauses
            .iter()
            .filter_map(|clause| self.clause(given, clause));
        Ok(AccessRule::new(clauses.collect()))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.rules.keys().copied()
    }

    /// The values that the rule `name` can give, in order, and whether its last one applies to
    /// every remaining peer. A number is given as an empty string.
    pub(super) fn values(&self, name: &str) -> Option<(Vec<&str>, bool)> {
        let mut values = Vec::new();
        for clause in self.rules.get(name)? {
            let is_catch_all = clause.acl == "all";
            if is_catch_all || self.acl.get(&clause.acl).is_some() {
                values.push(clause.text.as_deref().unwrap_or_default());
            } else if clause.acl != "none" {
                self.undefined(name, clause);
            }
            if is_catch_all {
                return Some((values, true));
            }
        }
        Some((values, false))
    }

    /// Describes the rule `name` for `check-config`: `helpdesk (staff allow, otherwise deny)`.
    pub(crate) fn describe(&self, name: &str) -> String {
        let Some(clauses) = self.rules.get(name) else {
            return name.to_owned();
        };
        let describe_clause = |clause: &Clause| match clause.decision {
            Some(Decision::Allow) => format!("{} allow, ", clause.acl),
            _ => format!("{} deny, ", clause.acl),
        };
        let clauses: String = clauses.iter().map(describe_clause).collect();
        format!("{name} ({clauses}otherwise deny)")
    }

    fn clause(&self, rule: &str, clause: &Clause) -> Option<AccessClause> {
        let class = self.class(rule, clause);
        if clause.decision.is_none() {
            let message = format!(
                "\"access.{rule}.value\": a component listener uses this rule: the value must be \
                 \"allow\" or \"deny\""
            );
            self.diagnostics.error(Some(clause.value_at), message);
        }
        Some(AccessClause {
            class: class?,
            decision: clause.decision?,
        })
    }

    fn class(&self, rule: &str, clause: &Clause) -> Option<AccessClass> {
        match &*clause.acl {
            "all" => return Some(AccessClass::All),
            "none" => return Some(AccessClass::None),
            _ => {}
        }
        let Some(found) = self.acl.get(&clause.acl) else {
            return self.undefined(rule, clause);
        };
        found.reject_unsupported_regexps(self.diagnostics);
        if found.has_current_domain_alone {
            let message = format!(
                "every sender is in class \"{}\": as in MongooseIM, \"current_domain\" restricts \
                 nothing in the rule of a component listener; set match = \"all\" if that is \
                 intended, otherwise match = \"any_hosted_domain\" or server",
                clause.acl
            );
            self.diagnostics.warning(Some(clause.acl_at), message);
        }
        Some(found.class.clone())
    }

    /// Handles a clause with an undefined class. As in MongooseIM, whose sample file has one, it
    /// matches no sender. A likely misspelling of a defined class is an error.
    fn undefined(&self, rule: &str, clause: &Clause) -> Option<AccessClass> {
        let at = Some(clause.acl_at);
        if let Some(name) = nearest(&clause.acl, self.acl.names()) {
            let message = format!(
                "\"access.{rule}.acl\": [acl] has no such class: did you mean \"{name}\"? (A class without members is \
                 written [].)"
            );
            self.diagnostics.error(at, message);
            return None;
        }
        let message = format!(
            "the class \"{}\" is not defined: as in MongooseIM, it matches no sender",
            clause.acl
        );
        self.diagnostics.warning(at, message);
        Some(AccessClass::None)
    }
}

impl Clause {
    fn read(mut section: Section<'_>) -> Option<Self> {
        let acl = section.required("acl", |value| Ok((value.at(), text(value)?)));
        let value = section.required("value", |value| Ok((value.at(), decision(value)?)));
        let text = section.value("value").and_then(|value| text(value).ok());
        section.finish();
        let ((acl_at, acl), (value_at, decision)) = (acl?, value?);
        Some(Self {
            acl_at,
            acl,
            value_at,
            decision,
            text,
        })
    }
}

fn decision(value: ConfigValue<'_>) -> Parsed<Option<Decision>> {
    match value.get() {
        DeValue::Integer(_) => Ok(None),
        DeValue::String(_) => Ok(match string(value)? {
            "allow" => Some(Decision::Allow),
            "deny" => Some(Decision::Deny),
            _ => None,
        }),
        _ => value.expected("a string or an integer"),
    }
}

/// `[acl]`: classes of JIDs, by name (contract L2).
#[derive(Debug)]
pub(crate) struct Acl<'a> {
    classes: BTreeMap<&'a str, Class>,
}

/// A class defined in `[acl]`.
#[derive(Debug)]
struct Class {
    class: AccessClass,
    /// One of its patterns has no condition but `current_domain`.
    has_current_domain_alone: bool,
    /// Its regular expressions that use unsupported features.
    unsupported: Vec<UnsupportedRegexp>,
    /// Whether a rule of a component listener refers to it.
    is_used: Cell<bool>,
}

/// A regular expression that cannot be compiled. This is an error only if its class is used.
#[derive(Debug)]
struct UnsupportedRegexp {
    /// Byte offset of the expression.
    at: usize,
    /// The key and the cause.
    reason: String,
}

/// The advice for an unsupported regular expression.
const REMEDY: &str = "write it without that, as several patterns, or as a glob";

/// The classes that need no definition.
const BUILT_IN: [&str; 2] = ["all", "none"];

/// The values of `match`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, EnumString, VariantNames)]
#[strum(serialize_all = "snake_case")]
enum Match {
    All,
    AnyHostedDomain,
    CurrentDomain,
    None,
}

/// The conditions on one part of a JID.
struct PartKeys {
    part: JidPart,
    is: &'static str,
    regexp: &'static str,
    glob: &'static str,
}

const PARTS: [PartKeys; 3] = [
    PartKeys {
        part: JidPart::User,
        is: "user",
        regexp: "user_regexp",
        glob: "user_glob",
    },
    PartKeys {
        part: JidPart::Server,
        is: "server",
        regexp: "server_regexp",
        glob: "server_glob",
    },
    PartKeys {
        part: JidPart::Resource,
        is: "resource",
        regexp: "resource_regexp",
        glob: "resource_glob",
    },
];

impl<'a> Acl<'a> {
    /// Reads the section, if there is one. `hosts` are the served hosts, for `any_hosted_domain`.
    pub(crate) fn read(section: Option<Section<'a>>, hosts: &[Domain]) -> Self {
        // Sorted, so that equivalent rules compare equal in any order of `general.hosts`.
        let mut hosts = hosts.to_vec();
        hosts.sort();
        let hosts: Arc<[Domain]> = hosts.into();
        let mut classes = BTreeMap::new();
        let Some(mut section) = section else {
            return Self { classes };
        };
        for name in section.keys() {
            let patterns = section.sections(name);
            let class = Class::read(patterns, &hosts);
            if BUILT_IN.contains(&name) {
                section.warn_at_key(name, "is built in: what is defined here has no effect");
            } else {
                classes.insert(name, class);
            }
        }
        section.finish();
        Self { classes }
    }

    /// The class called `name`, if the file defines it.
    fn get(&self, name: &str) -> Option<&Class> {
        self.classes.get(name)
    }

    /// Warns about unsupported regular expressions in the classes that no component listener uses.
    pub(crate) fn warn_unsupported_regexps(&self, diagnostics: &Diagnostics) {
        let unused = self.classes.values().filter(|class| !class.is_used.get());
        for UnsupportedRegexp { at, reason } in unused.flat_map(|class| &class.unsupported) {
            let message = format!("{reason}; no component listener uses this class");
            diagnostics.warning(Some(*at), message);
        }
    }

    /// All class names, including the built-in ones.
    fn names(&self) -> impl Iterator<Item = &str> {
        BUILT_IN.into_iter().chain(self.classes.keys().copied())
    }
}

impl Class {
    fn read(patterns: Vec<Section<'_>>, hosts: &Arc<[Domain]>) -> Self {
        let mut has_current_domain_alone = false;
        let mut unsupported = Vec::new();
        let mut class = Vec::with_capacity(patterns.len());
        for mut section in patterns {
            let scope = section
                .optional("match", one_of)
                .unwrap_or(Match::CurrentDomain);
            let mut tests = Vec::new();
            for keys in &PARTS {
                tests.extend(keys.read(&mut section, &mut unsupported));
            }
            section.finish();
            has_current_domain_alone |= scope == Match::CurrentDomain && tests.is_empty();
            class.push(AccessPattern::new(scope.to_scope(hosts), tests));
        }
        Self {
            class: AccessClass::Patterns(class.into()),
            has_current_domain_alone,
            unsupported,
            is_used: Cell::new(false),
        }
    }

    /// Marks the class as used, and reports its unsupported regular expressions as errors.
    fn reject_unsupported_regexps(&self, diagnostics: &Diagnostics) {
        self.is_used.set(true);
        for UnsupportedRegexp { at, reason } in &self.unsupported {
            let message = format!("{reason}; a component listener uses this class: {REMEDY}");
            diagnostics.error(Some(*at), message);
        }
    }
}

impl PartKeys {
    fn read(
        &self,
        section: &mut Section<'_>,
        unsupported: &mut Vec<UnsupportedRegexp>,
    ) -> Vec<(JidPart, PartTest)> {
        let part = self.part;
        let is = section.optional(self.is, |value| {
            or_reject(value, PartTest::is(part, string(value)?))
        });
        let regexp = section.optional(self.regexp, |value| {
            Ok((value.at(), PartTest::regexp(string(value)?)))
        });
        let glob = section.optional(self.glob, |value| {
            or_reject(value, PartTest::glob(part, string(value)?))
        });
        let regexp = regexp.and_then(|(at, test)| match test {
            Ok(test) => Some(test),
            Err(error) => {
                let reason = section.keyed_message(self.regexp, &error);
                unsupported.push(UnsupportedRegexp { at, reason });
                None
            }
        });
        let tests = [is, regexp, glob].into_iter().flatten();
        tests.map(|test| (part, test)).collect()
    }
}

fn or_reject<T>(value: ConfigValue<'_>, test: Result<T, impl std::error::Error>) -> Parsed<T> {
    test.or_else(|error| value.reject(error))
}

impl Match {
    fn to_scope(self, hosts: &Arc<[Domain]>) -> AccessScope {
        match self {
            Self::All | Self::CurrentDomain => AccessScope::All,
            Self::AnyHostedDomain => AccessScope::Hosted(Arc::clone(hosts)),
            Self::None => AccessScope::None,
        }
    }
}
