//! The configuration that the package installs, read as its systemd unit reads it.

use std::collections::BTreeMap;
use std::path::Path;

use super::load::{LoadError, Loaded, load_with_defaults};

/// The file that `switchyard.service` serves.
pub(crate) const FILE: &str = "/etc/switchyard/switchyard.toml";

/// The unit's `User`.
pub(crate) const USER: &str = "switchyard";

/// The unit's `EnvironmentFile`, which is optional.
const ENVIRONMENT_FILE: &str = "/etc/default/switchyard";

/// The variables that the unit sets.
pub(crate) struct UnitVariables(BTreeMap<String, String>);

impl UnitVariables {
    pub(crate) fn read() -> Self {
        let text = std::fs::read(ENVIRONMENT_FILE).unwrap_or_default();
        let mut variables = assignments(&String::from_utf8_lossy(&text));
        let state = variables.entry("STATE_DIRECTORY".to_owned());
        state.or_insert_with(|| "/var/lib/switchyard".to_owned());
        Self(variables)
    }
}

/// Reads and validates [`FILE`]. The environment of this process overrides `variables`.
pub(crate) fn load(variables: UnitVariables) -> Result<Loaded, LoadError> {
    load_with_defaults(Path::new(FILE), None, variables.0)
}

/// Parses an `EnvironmentFile`, as systemd.exec(5) defines it.
fn assignments(mut text: &str) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    while !text.is_empty() {
        let (line, next) = text.split_once('\n').unwrap_or((text, ""));
        text = match line.split_once('=') {
            Some((name, _)) if !name.trim_start().starts_with(['#', ';']) => {
                let mut rest = text[name.len() + 1..].chars();
                variables.insert(name.trim().to_owned(), value(&mut rest));
                rest.as_str()
            }
            _ => next,
        };
    }
    variables
}

/// Consumes a value and its line ending. Quotes have no meaning after unquoted text.
fn value(chars: &mut impl Iterator<Item = char>) -> String {
    let (mut value, mut trimmed_len) = (String::new(), 0);
    let (mut quote, mut is_unquoted) = (None, false);
    while let Some(char) = chars.next() {
        match (quote, char) {
            (None, '\n' | '\r') => break,
            (None, ' ' | '\t') => {
                value.extend(is_unquoted.then_some(char));
                continue;
            }
            (None, '"' | '\'') if !is_unquoted => quote = Some(char),
            (Some(open), _) if open == char => quote = None,
            (None | Some('"'), '\\') => match chars.next() {
                None | Some('\n') => {}
                Some(next) if quote.is_none() || "\"\\`$".contains(next) => value.push(next),
                Some(next) => value.extend(['\\', next]),
            },
            _ => {
                is_unquoted = quote.is_none();
                value.push(char);
            }
        }
        trimmed_len = value.len();
    }
    value.truncate(trimmed_len);
    value
}

#[cfg(test)]
mod tests {
    use super::assignments;

    #[test]
    fn an_environment_file_is_read_by_the_rules_of_systemd() {
        for (text, expected) in [
            ("A=old\n#A='comment\n ;A=too\nno assignment\nA=new", "new"),
            ("  A = two words \r\nB=1\r\n", "two words"),
            ("A=\" a \\\"b\\\" \\n \"\n", " a \"b\" \\n "),
            ("A='a\\\nb'\n", "a\\\nb"),
            ("A=a\\\nb\n", "ab"),
            ("A=it's=é # kept\nB=1", "it's=é # kept"),
            ("A=\nB=1", ""),
        ] {
            assert_eq!(assignments(text)["A"], expected, "{text:?}");
        }
    }
}
