//! Domainparts and their preparation (RFC 7622 §3.2).

use std::borrow::{Borrow, Cow};
use std::fmt;
use std::sync::Arc;

use idna::AsciiDenyList;
use idna::uts46::{DnsLength, Hyphens, Uts46};

use super::stringprep_profiles;
use super::stringprep_profiles::Unreadable;

/// Longest domainpart in octets (RFC 7622 §3.2).
const MAX_DOMAIN_LEN: usize = 1023;

/// Longest DNS name in octets, in ASCII and without the trailing dot (RFC 1035 §2.3.4). Several
/// libraries reject a longer one in a JID.
const MAX_DNS_LEN: usize = 253;

/// A prepared domainpart: all spellings of one domain compare equal (RFC 7622 §3.2).
///
/// Case and width are folded, and one trailing dot is removed. An internationalised label is kept
/// in Unicode (a U-label) if all common libraries accept it in any position, and otherwise in ASCII
/// (`xn--`). A name that some libraries map to a different one is rejected (contract G2,
/// `docs/reference/limits.md`).
///
/// Cloning increments a reference count.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Domain(Arc<str>);

/// Why a string is not a domainpart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DomainError {
    /// The name is empty, or only a dot.
    #[error("the domain is empty")]
    Empty,
    /// The name exceeds the DNS limit.
    #[error("the domain is longer than {MAX_DNS_LEN} octets")]
    TooLong,
    /// A label is empty, too long, or has hyphens at an end or in positions three and four (RFC
    /// 5891 §4.2.3.1); or a character is forbidden.
    #[error("the domain has an empty, malformed or overlong label, or a forbidden character")]
    Malformed,
    /// Some libraries replace or drop this character, which yields a different name.
    #[error(
        "many programs take the domain for another one, since they replace or drop U+{:04X}: \
         use a name without it", u32::from(*.0)
    )]
    Ambiguous(char),
    /// Some libraries reject the name as written because of this character.
    #[error(
        "many programs cannot read U+{:04X} in the domain: write the name in ASCII (xn--)",
        u32::from(*.0)
    )]
    Unreadable(char),
}

/// Which domains are accepted. Both rules reject look-alikes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DomainRules {
    /// Names that every library can parse.
    Name,
    /// Also names that only servers parse: hyphens anywhere, and characters newer than Unicode 3.2.
    Address,
}

impl Domain {
    /// Prepares `input` as a domainpart.
    ///
    /// # Errors
    ///
    /// When `input` is not a valid domainpart.
    pub fn prepare(input: &str) -> Result<Self, DomainError> {
        Self::prepare_by(input, DomainRules::Name)
    }

    /// Prepares the domain of a routed address, see [`DomainRules::Address`].
    pub(crate) fn prepare_address(input: &str) -> Result<Self, DomainError> {
        Self::prepare_by(input, DomainRules::Address)
    }

    fn prepare_by(input: &str, rules: DomainRules) -> Result<Self, DomainError> {
        let name = input.strip_suffix('.').unwrap_or(input);
        if name.is_empty() {
            return Err(DomainError::Empty);
        }
        if name.len() > MAX_DOMAIN_LEN {
            return Err(DomainError::TooLong);
        }
        if Self::is_plainly_prepared(name) {
            return Ok(Self(name.into()));
        }
        // An IP literal may not have a trailing dot, so this parses `input`.
        if let Some(literal) = ipv6_literal(input) {
            return Ok(Self(literal.into()));
        }
        prepare_idna(name, rules)
    }

    /// A placeholder that matches no address.
    pub(crate) fn placeholder() -> Self {
        Self("".into())
    }

    /// Joins `self` as a prefix to `host` (contract R4). Returns `None` if the result is invalid:
    /// too long, or with an IP literal.
    pub(crate) fn under(&self, host: &Self) -> Option<Self> {
        Self::prepare(&format!("{self}.{host}")).ok()
    }

    /// Whether `name` is a lower-case ASCII name that needs no preparation. The hot path compares
    /// such names byte by byte. False does not mean that `name` is invalid.
    #[must_use]
    pub fn is_plainly_prepared(name: &str) -> bool {
        name.len() <= MAX_DNS_LEN && name.split('.').all(is_prepared_ascii)
    }

    /// The prepared name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Whether `label` has 1 to 63 lower-case letters, digits, underscores and inner hyphens, and no
/// `--` in the position that marks Punycode.
fn is_prepared_ascii(label: &str) -> bool {
    let is_plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'-' | b'_');
    (1..=63).contains(&label.len())
        && !label.starts_with('-')
        && !label.ends_with('-')
        && label.get(2..4) != Some("--")
        && label.bytes().all(is_plain)
}

/// `[IPv6]` in its canonical spelling.
fn ipv6_literal(name: &str) -> Option<String> {
    let inner = name.strip_prefix('[')?.strip_suffix(']')?;
    let address: std::net::Ipv6Addr = inner.parse().ok()?;
    Some(format!("[{address}]"))
}

// STD3 forbids the underscore, which internal service names use. This list follows the URL rules
// instead: it denies what could be mistaken for a JID delimiter or for markup.
const DENIED: AsciiDenyList = AsciiDenyList::new(true, "\"#%&'()*+,/:;<=>?@[\\]^`{|}~!$");

fn prepare_idna(name: &str, rules: DomainRules) -> Result<Domain, DomainError> {
    let hyphens = match rules {
        DomainRules::Name => Hyphens::Check,
        DomainRules::Address => Hyphens::Allow,
    };
    let ascii = to_ascii(name, hyphens)?;
    if ascii.len() > MAX_DNS_LEN {
        return Err(DomainError::TooLong);
    }
    let labels: Result<Vec<_>, _> = ascii.split('.').map(prepare_label).collect();
    let prepared = labels?.join(".");
    // Stringprep libraries must also accept the original spelling. That is already known for ASCII
    // and prepared names.
    if !name.is_ascii()
        && name != prepared
        && !(rules == DomainRules::Address && is_unambiguous(name))
    {
        stringprep_profiles::nameprep(name).map_err(|Unreadable(c)| DomainError::Unreadable(c))?;
    }
    Ok(Domain(prepared.into()))
}

/// Whether nameprep and UTS 46 read `name` as the same domain.
fn is_unambiguous(name: &str) -> bool {
    let (unicode, _) = Uts46::new().to_unicode(name.as_bytes(), DENIED, Hyphens::Allow);
    stringprep_profiles::fold(name, true) == unicode && stringprep_profiles::is_valid_bidi(&unicode)
}

fn to_ascii(name: &str, hyphens: Hyphens) -> Result<Cow<'_, str>, DomainError> {
    let ascii = Uts46::new()
        .to_ascii(name.as_bytes(), DENIED, hyphens, DnsLength::Ignore)
        .map_err(|_| DomainError::Malformed)?;
    let has_room = |label: &str| (1..=63).contains(&label.len());
    match ascii.split('.').all(has_room) {
        true => Ok(ascii),
        false => Err(DomainError::Malformed),
    }
}

/// Prepares an ASCII label, which may be Punycode.
fn prepare_label(ascii: &str) -> Result<Cow<'_, str>, DomainError> {
    if !ascii.starts_with("xn--") {
        return Ok(Cow::Borrowed(ascii));
    }
    let (unicode, outcome) = Uts46::new().to_unicode(ascii.as_bytes(), DENIED, Hyphens::Check);
    outcome.map_err(|_| DomainError::Malformed)?;
    // A doubly encoded label does not decode to a U-label (RFC 5890 §2.3.2.1), and its preparation
    // would not be idempotent.
    if unicode.starts_with("xn--") {
        return Err(DomainError::Malformed);
    }
    // The ASCII form is ambiguous too, because some libraries decode it first.
    if let Some(replaced) = stringprep_profiles::replaced(&unicode) {
        return Err(DomainError::Ambiguous(replaced));
    }
    // Some libraries apply the bidi rule to the whole name, not to each label.
    let beside_another = format!("a.{unicode}");
    match stringprep_profiles::nameprep(&beside_another) {
        Ok(_) => Ok(unicode),
        Err(_) => Ok(Cow::Borrowed(ascii)),
    }
}

impl Borrow<str> for Domain {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl AsRef<str> for Domain {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

/// Shares the prepared name without copying it.
impl From<Domain> for Arc<str> {
    fn from(domain: Domain) -> Self {
        domain.0
    }
}

impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl std::str::FromStr for Domain {
    type Err = DomainError;

    fn from_str(input: &str) -> Result<Self, DomainError> {
        Self::prepare(input)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prepared(input: &str) -> Result<String, DomainError> {
        Domain::prepare(input).map(|domain| domain.as_str().to_owned())
    }

    #[test]
    fn contract_v4_spellings_of_one_domain_are_equal() {
        for spelling in [
            "bücher.example",
            "BÜCHER.Example",
            "xn--bcher-kva.example.",
            "bücher。example",
        ] {
            assert_eq!(
                prepared(spelling).as_deref(),
                Ok("bücher.example"),
                "{spelling}"
            );
        }
        assert_eq!(prepared("A.Example.").as_deref(), Ok("a.example"));
        assert_eq!(prepared("my_bot.example").as_deref(), Ok("my_bot.example"));
        assert_eq!(prepared("My_bot.example").as_deref(), Ok("my_bot.example"));
        assert_eq!(prepared("[0:0::1]").as_deref(), Ok("[::1]"));
    }

    #[test]
    fn invalid_domains_are_rejected() {
        assert_eq!(prepared(""), Err(DomainError::Empty));
        assert_eq!(prepared("."), Err(DomainError::Empty));
        assert_eq!(prepared(&"a".repeat(1024)), Err(DomainError::TooLong));
        let long_label = "a".repeat(64);
        for bad in [
            "a..b",
            ".a",
            "a b",
            "a@b",
            "a/b",
            "a<b",
            "a'b",
            "a&b",
            "a\"b",
            "xn--xn--ezn--xn-ple",
            "-a.example",
            "a-.example",
            "ab--c.example",
            "[::1].",
            &long_label,
        ] {
            assert_eq!(prepared(bad), Err(DomainError::Malformed), "{bad}");
        }
    }

    #[test]
    fn contract_g2_ambiguous_names_are_rejected() {
        for (name, replaced) in [
            ("ba\u{1806}nk.example", '\u{1806}'),
            ("Straße.example", 'ß'),
            ("xn--strae-oqa.example", 'ß'),
            ("πας.example", 'ς'),
            ("\u{915}\u{94D}\u{200C}\u{937}.example", '\u{200C}'),
            // libidn composes U+0B47 and U+0B3E to U+0B4B.
            ("\u{B15}\u{B47}\u{300}\u{B3E}.example", '\u{B3E}'),
        ] {
            assert_eq!(prepared(name), Err(DomainError::Ambiguous(replaced)));
        }
    }

    #[test]
    fn contract_g2_labels_that_some_libraries_reject_stay_in_ascii() {
        for (unicode, unreadable, ascii) in [
            ("😀.example", '😀', "xn--e28h.example"),
            ("שלום.example", 'ש', "xn--9dbne9b.example"),
        ] {
            assert_eq!(prepared(unicode), Err(DomainError::Unreadable(unreadable)));
            assert_eq!(prepared(ascii).as_deref(), Ok(ascii));
        }
        // Current IDNA drops this character; nameprep does not.
        let invisible = Err(DomainError::Unreadable('\u{115F}'));
        assert_eq!(prepared("a\u{115F}b.example"), invisible);
        // All libraries accept this name, but none would after a Latin label.
        assert_eq!(
            prepared("שלום.קום").as_deref(),
            Ok("xn--9dbne9b.xn--9dbq2a")
        );
    }

    #[test]
    fn preparation_is_idempotent() {
        for input in ["Bücher.example", "ὈΔΥΣΣΕΎΣ.example", "日本語.EXAMPLE"] {
            let once = Domain::prepare(input).unwrap();
            assert_eq!(Domain::prepare(once.as_str()).unwrap(), once);
        }
    }
}
