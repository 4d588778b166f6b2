//! The text by which nodes compare access rules. Released nodes compare its digest, so its form
//! must not change.

use super::{AccessClass, AccessClause, AccessPattern, AccessRule, AccessScope, JidPart, PartTest};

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Decision, Domain};

    #[test]
    fn contract_a6_the_text_is_that_of_the_releases() {
        let hosts = ["a.example", "b.example"].map(|it| Domain::prepare(it).unwrap());
        let tests = vec![
            (JidPart::User, PartTest::is(JidPart::User, "Bö").unwrap()),
            (JidPart::Server, PartTest::regexp(r#"^a\."$"#).unwrap()),
            (JidPart::Resource, PartTest::regexp("").unwrap()),
        ];
        let patterns = [
            AccessPattern::new(AccessScope::Hosted(hosts.into()), tests),
            AccessPattern::new(AccessScope::All, Vec::new()),
            AccessPattern::new(AccessScope::None, Vec::new()),
        ];
        let clauses = [
            (AccessClass::Patterns(patterns.into()), Decision::Deny),
            (AccessClass::None, Decision::Deny),
            (AccessClass::All, Decision::Allow),
        ];
        let clauses = clauses.map(|(class, decision)| AccessClause { class, decision });
        let released = concat!(
            r#"AccessRule { clauses: [AccessClause { class: Patterns([AccessPattern { scope: "#,
            r#"Hosted(["a.example", "b.example"]), tests: [(User, Is("bö")), "#,
            r#"(Server, Regexp(Regex("^a\\.\"$"))), (Resource, Regexp(Regex("")))] }, "#,
            r#"AccessPattern { scope: All, tests: [] }, AccessPattern { scope: None, tests: [] }]), "#,
            r#"decision: Deny }, AccessClause { class: None, decision: Deny }, "#,
            r#"AccessClause { class: All, decision: Allow }] }"#,
        );
        let rule = AccessRule::new(clauses.into());
        assert_eq!(rule.canonical_text(), released);
    }
}
