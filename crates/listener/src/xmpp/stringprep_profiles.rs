//! Stringprep (RFC 3454), with which RFC 3920 prepared addresses. RFC 7622 replaced it, but most
//! servers and libraries still use it.
//!
//! These libraries know Unicode 3.2 and disagree about later characters. [`nameprep`] (RFC 3491),
//! [`nodeprep`] and [`resourceprep`] reject whatever they disagree about, because an address must
//! mean the same to everybody (contract G2, `docs/reference/limits.md`). [`fold`] instead allows
//! unassigned code points, as Prosody does for routed addresses.

use std::borrow::Cow;

use stringprep::tables;
use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::{canonical_combining_class, compose};

/// A character that makes some libraries reject the text, or prepare it differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Unreadable(pub(crate) char);

type PrepFn = fn(&str) -> Result<Cow<'_, str>, stringprep::Error>;

/// Applies nameprep to a domain as written. Punycode labels and non-ASCII dots are kept.
///
/// # Errors
///
/// When libraries reject the domain or disagree about it.
pub(crate) fn nameprep(domain: &str) -> Result<Cow<'_, str>, Unreadable> {
    check_case(domain)?;
    read(domain, stringprep::nameprep)
}

/// Applies nodeprep to a localpart.
///
/// # Errors
///
/// When libraries reject the localpart or disagree about it.
pub(crate) fn nodeprep(local: &str) -> Result<Cow<'_, str>, Unreadable> {
    check_case(local)?;
    read(local, stringprep::nodeprep)
}

/// Applies resourceprep to a resourcepart. The result may be empty.
///
/// # Errors
///
/// When libraries reject the resourcepart or disagree about it.
pub(crate) fn resourceprep(resource: &str) -> Result<Cow<'_, str>, Unreadable> {
    read(resource, stringprep::resourceprep)
}

/// The first character that stringprep libraries drop or replace in `name`, which is in lower case
/// and normalised. For example, ß becomes ss, ς becomes σ, and a joiner is dropped.
#[must_use]
pub(crate) fn replaced(name: &str) -> Option<char> {
    let is_replaced =
        |&c: &char| tables::commonly_mapped_to_nothing(c) || !tables::case_fold_for_nfkc(c).eq([c]);
    let replaced = name.chars().find(is_replaced);
    replaced.or_else(|| composed_across_marks(name))
}

fn read(text: &str, profile: PrepFn) -> Result<Cow<'_, str>, Unreadable> {
    if let Some(newer) = text.chars().find(|&c| is_newer(c)) {
        return Err(Unreadable(newer));
    }
    let read = profile(text).map_err(|_| Unreadable(culprit(text, profile)))?;
    match composed_across_marks(&read) {
        Some(composed) => Err(Unreadable(composed)),
        None => Ok(read),
    }
}

/// Whether `c` is unassigned in Unicode 3.2, or has been treated differently since.
fn is_newer(c: char) -> bool {
    tables::unassigned_code_point(c)
        // libidn for Java, which Whack uses, supports only the Basic Multilingual Plane.
        || c > '\u{FFFF}'
        // Invisible letters, which current IDNA drops.
        || matches!(c, '\u{115F}' | '\u{1160}' | '\u{17B4}' | '\u{17B5}' | '\u{3164}' | '\u{FFA0}')
}

/// Rejects capitals whose lower-case form is newer than Unicode 3.2. Only some libraries fold them.
fn check_case(text: &str) -> Result<(), Unreadable> {
    let is_unsettled = |&c: &char| !c.is_ascii() && c.to_lowercase().any(is_newer);
    text.chars()
        .find(is_unsettled)
        .map_or(Ok(()), |c| Err(Unreadable(c)))
}

/// A character that libidn composes with an earlier one across combining marks. Unicode allowed
/// that reading until Corrigendum 5 (Public Review Issue 29).
fn composed_across_marks(normalised: &str) -> Option<char> {
    let mut base = None;
    let mut has_marks = false;
    for c in normalised.chars() {
        if canonical_combining_class(c) != 0 {
            has_marks = true;
            continue;
        }
        if has_marks && base.is_some_and(|base| compose(base, c).is_some()) {
            return Some(c);
        }
        base = Some(c);
        has_marks = false;
    }
    None
}

/// The character to blame when `profile` rejects `text`: a right-to-left letter if there is one, or
/// else a prohibited character.
fn culprit(text: &str, profile: PrepFn) -> char {
    let rtl = text.chars().find(|&c| tables::bidi_r_or_al(c));
    let is_forbidden = |c: &char| profile(c.encode_utf8(&mut [0; 4])).is_err();
    let culprit = rtl.or_else(|| text.chars().find(is_forbidden));
    culprit.unwrap_or(char::REPLACEMENT_CHARACTER)
}

/// Maps and normalises `text`, so that equivalent spellings are equal. Characters newer than
/// Unicode 3.2 stay unchanged: servers treat `ᵃdmin` and `admin` as two accounts.
pub(crate) fn fold(text: &str, ignore_case: bool) -> String {
    let mut folded = String::with_capacity(text.len());
    for run in text.split_inclusive(tables::unassigned_code_point) {
        let assigned = run.trim_end_matches(tables::unassigned_code_point);
        let kept = assigned
            .chars()
            .filter(|&c| !tables::commonly_mapped_to_nothing(c));
        if ignore_case {
            folded.extend(kept.flat_map(tables::case_fold_for_nfkc).nfkc());
        } else {
            folded.extend(kept.nfkc());
        }
        folded.push_str(&run[assigned.len()..]);
    }
    folded
}

/// Whether stringprep prohibits `c` in every part of an address.
pub(super) fn is_prohibited(c: char) -> bool {
    tables::ascii_control_character(c)
        || tables::non_ascii_space_character(c)
        || tables::non_ascii_control_character(c)
        || tables::private_use(c)
        || tables::non_character_code_point(c)
        || tables::inappropriate_for_plain_text(c)
        || tables::inappropriate_for_canonical_representation(c)
        || tables::change_display_properties_or_deprecated(c)
        || tables::tagging_character(c)
}

/// RFC 3454 §6: right-to-left text starts and ends with a right-to-left letter and has no
/// left-to-right letter.
pub(super) fn is_valid_bidi(text: &str) -> bool {
    !text.contains(tables::bidi_r_or_al)
        || text.starts_with(tables::bidi_r_or_al)
            && text.ends_with(tables::bidi_r_or_al)
            && !text.contains(tables::bidi_l)
}
