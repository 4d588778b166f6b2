//! Shell patterns as MongooseIM has them.

use std::iter::{self, Peekable};
use std::str::Chars;

/// The regular expression that matches what `pattern` does: all of a text. `fold` prepares its literal text.
pub(super) fn expression(pattern: &str, fold: fn(&str) -> String) -> String {
    let mut expression = "(?s)^".to_owned();
    let mut rest = pattern.chars().peekable();
    while let Some(character) = rest.next() {
        match character {
            '*' => expression.push_str(".*"),
            '?' => expression.push('.'),
            '[' => push_set(&mut rest, fold, &mut expression),
            first => {
                let mut literal = String::from(first);
                literal.extend(iter::from_fn(|| rest.next_if(|c| !"*?[".contains(*c))));
                expression.push_str(&regex::escape(&fold(&literal)));
            }
        }
    }
    expression.push('$');
    expression
}

/// Adds a set, which is read from behind its `[` to its `]`. One that is not closed stays so, which is an
/// error in either syntax.
fn push_set(rest: &mut Peekable<Chars<'_>>, fold: fn(&str) -> String, expression: &mut String) {
    let start = expression.len();
    // Members that fold to several characters, such as ß.
    let mut sequences = Vec::new();
    let single = |member: char| fold(&member.to_string()).parse().unwrap_or(member);
    let is_negated = rest.peek() == Some(&'!');
    expression.push('[');
    expression.extend(rest.next_if_eq(&'!').map(|_| '^'));
    let mut is_first = true;
    while let Some(character) = rest.next() {
        if character == ']' && !is_first {
            expression.push(']');
            if !is_negated && !sequences.is_empty() {
                expression.insert_str(start, &format!("(?:{}|", sequences.join("|")));
                expression.push(')');
            }
            return;
        }
        is_first = false;
        let folded = fold(&character.to_string());
        if folded.chars().count() > 1 {
            sequences.push(regex::escape(&folded));
        }
        push_literal(single(character), expression);
        let mut ahead = rest.clone();
        if ahead.next() == Some('-')
            && let Some(last) = ahead.next().filter(|last| *last != ']')
        {
            expression.push('-');
            push_literal(single(last), expression);
            *rest = ahead;
        }
    }
}

fn push_literal(character: char, expression: &mut String) {
    expression.push_str(&regex::escape(character.encode_utf8(&mut [0; 4])));
}
