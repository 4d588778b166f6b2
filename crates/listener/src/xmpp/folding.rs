//! Stringprep (RFC 3454) with unassigned code points allowed, as Prosody applies it to routed addresses.

use stringprep::tables;
use unicode_normalization::UnicodeNormalization;

/// Maps and normalises `text`, so that equivalent spellings are equal. Characters newer than Unicode 3.2 stay
/// unchanged: servers treat `ᵃdmin` and `admin` as two accounts.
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

/// RFC 3454 §6: right-to-left text starts and ends with a right-to-left letter and has no left-to-right letter.
pub(super) fn is_valid_bidi(text: &str) -> bool {
    !text.contains(tables::bidi_r_or_al)
        || text.starts_with(tables::bidi_r_or_al)
            && text.ends_with(tables::bidi_r_or_al)
            && !text.contains(tables::bidi_l)
}
