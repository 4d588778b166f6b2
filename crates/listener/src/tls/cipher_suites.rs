//! The supported cipher suites and TLS versions, and their names in the configuration.

use strum::{Display, EnumString, VariantNames};
use tokio_rustls::rustls::crypto::ring::cipher_suite as suite;
use tokio_rustls::rustls::{
    SignatureAlgorithm, SupportedCipherSuite, SupportedProtocolVersion, version,
};

/// Every supported suite, with its OpenSSL name and, if different, its IANA name.
const SUITES: [(&str, &str, SupportedCipherSuite); 9] = [
    (
        "TLS_AES_256_GCM_SHA384",
        "",
        suite::TLS13_AES_256_GCM_SHA384,
    ),
    (
        "TLS_AES_128_GCM_SHA256",
        "",
        suite::TLS13_AES_128_GCM_SHA256,
    ),
    (
        "TLS_CHACHA20_POLY1305_SHA256",
        "",
        suite::TLS13_CHACHA20_POLY1305_SHA256,
    ),
    (
        "ECDHE-ECDSA-AES256-GCM-SHA384",
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
        suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "ECDHE-ECDSA-AES128-GCM-SHA256",
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
        suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    ),
    (
        "ECDHE-ECDSA-CHACHA20-POLY1305",
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    (
        "ECDHE-RSA-AES256-GCM-SHA384",
        "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
        suite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "ECDHE-RSA-AES128-GCM-SHA256",
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    ),
    (
        "ECDHE-RSA-CHACHA20-POLY1305",
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
        suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
];

/// The enabled cipher suites, in order of preference.
#[derive(Debug, Clone, PartialEq)]
pub struct CipherSuites(Vec<SupportedCipherSuite>);

/// Why a list of cipher suites is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CipherError {
    /// No supported suite has this name.
    #[error("unknown cipher suite or keyword \"{0}\"; supported suites: {all}", all = names())]
    Unknown(String),
    /// The list selects no suite.
    #[error("the list selects no supported cipher suite; supported suites: {all}", all = names())]
    Empty,
}

// === impl CipherSuites ===

impl Default for CipherSuites {
    /// Every suite.
    fn default() -> Self {
        Self(SUITES.iter().map(|&(.., suite)| suite).collect())
    }
}

impl CipherSuites {
    /// Parses OpenSSL or IANA suite names, separated by colons, commas or spaces.
    ///
    /// # Errors
    ///
    /// Names the first unknown suite. Skipping it could drop the only one that the operator wanted.
    pub fn parse(list: &str) -> Result<Self, CipherError> {
        let mut suites = Vec::new();
        for name in list.split([':', ',', ' ']).filter(|name| !name.is_empty()) {
            let suite = find(name)?;
            if !suites.contains(&suite) {
                suites.push(suite);
            }
        }
        if suites.is_empty() {
            return Err(CipherError::Empty);
        }
        Ok(Self(suites))
    }

    /// Evaluates an OpenSSL cipher list such as `HIGH:!aNULL:!AES128` against the supported suites.
    /// Also returns the entries that select only suites which rustls lacks.
    ///
    /// # Errors
    ///
    /// When an entry is misspelt, or the list selects no supported suite.
    pub fn evaluate(list: &str) -> Result<(Self, Vec<&str>), CipherError> {
        let (mut selected, mut banned, mut unsupported) = (Vec::new(), Vec::new(), Vec::new());
        for entry in list
            .split([':', ',', ' '])
            .filter(|entry| !entry.is_empty())
        {
            // Every supported suite and key size meets these levels.
            if matches!(
                entry,
                "@STRENGTH" | "@SECLEVEL=0" | "@SECLEVEL=1" | "@SECLEVEL=2"
            ) {
                continue;
            }
            let mut suites = select(entry.strip_prefix(['!', '-', '+']).unwrap_or(entry))?;
            match entry.chars().next() {
                Some('!') => banned.extend(suites),
                Some('-') => selected.retain(|suite| !suites.contains(suite)),
                Some('+') => selected.sort_by_key(|suite| suites.contains(suite)),
                _ if suites.is_empty() => unsupported.push(entry),
                _ => {
                    suites.retain(|suite| !selected.contains(suite));
                    selected.extend(suites);
                }
            }
        }
        selected.retain(|suite| !banned.contains(suite));
        if selected.is_empty() {
            return Err(CipherError::Empty);
        }
        Ok((Self(selected), unsupported))
    }

    /// Whether `other` contains all of these suites.
    #[must_use]
    pub fn is_subset_of(&self, other: &Self) -> bool {
        self.0.iter().all(|suite| other.0.contains(suite))
    }

    /// Whether any suite belongs to `version`. A TLS 1.2 suite also needs the right key type, which
    /// this does not check.
    #[must_use]
    pub fn serve(&self, version: TlsVersion) -> bool {
        let mut suites = self.0.iter();
        suites.any(|suite| suite.version() == version.supported())
    }

    /// Whether any suite can be negotiated in `versions` with a key for `algorithm`.
    pub(super) fn is_usable_with(
        &self,
        versions: &[TlsVersion],
        algorithm: SignatureAlgorithm,
    ) -> bool {
        self.0.iter().any(|suite| {
            let is_enabled = |version: &TlsVersion| suite.version() == version.supported();
            versions.iter().any(is_enabled) && suite.usable_for_signature_algorithm(algorithm)
        })
    }

    pub(super) fn into_suites(self) -> Vec<SupportedCipherSuite> {
        self.0
    }
}

/// The supported suites that one suite name, or keywords joined by `+`, select.
fn select(entry: &str) -> Result<Vec<SupportedCipherSuite>, CipherError> {
    if let Ok(suite) = find(entry) {
        return Ok(vec![suite]);
    }
    if is_unsupported_suite(entry) {
        return Ok(Vec::new());
    }
    let mut suites = SUITES.to_vec();
    for keyword in entry.split('+') {
        let parts: &[&str] = match keyword {
            "ALL" | "DEFAULT" | "HIGH" | "ECDH" | "ECDHE" | "EECDH" | "kECDHE" | "kEECDH" => {
                continue;
            }
            "TLSv1.2" => &["ECDHE-"],
            "TLSv1.3" => &["TLS_"],
            "AES" | "AESGCM" | "FIPS" => &["AES"],
            "AES128" => &["AES128", "AES_128"],
            "AES256" => &["AES256", "AES_256"],
            "CHACHA20" => &["CHACHA20"],
            "ECDSA" | "aECDSA" => &["-ECDSA-"],
            "aRSA" => &["-RSA-"],
            _ if has_word(UNSUPPORTED_KEYWORDS, keyword) => &[],
            _ => return Err(CipherError::Unknown(entry.to_owned())),
        };
        suites.retain(|(name, ..)| parts.iter().any(|part| name.contains(part)));
    }
    Ok(suites.into_iter().map(|(.., suite)| suite).collect())
}

/// OpenSSL keywords that match no supported suite. `RSA` means RSA key exchange, and `SHA256` a
/// separate MAC.
const UNSUPPORTED_KEYWORDS: &str = "3DES ADH AECDH AESCCM AESCCM8 ARIA ARIA128 ARIA256 ARIAGCM CAMELLIA CAMELLIA128 \
    CAMELLIA256 CBC COMPLEMENTOFALL COMPLEMENTOFDEFAULT DES DH DHE DSS EDH EXP EXPORT EXPORT40 EXPORT56 IDEA KRB5 LOW \
    MD5 MEDIUM NULL PSK RC2 RC4 RSA SEED SHA SHA1 SHA256 SHA384 SRP SSLv2 SSLv3 TLSv1 TLSv1.0 TLSv1.1 aDH aDSS aECDH \
    aNULL aPSK eNULL kDH kDHE kECDH kEDH kPSK kRSA kSRP";

/// With the keywords above, the words that suite names consist of.
const NAME_PARTS: &str =
    "8 128 256 AES AES128 AES256 CBC3 CCM CCM8 CHACHA20 ECDH ECDHE ECDSA EDE GCM POLY1305 TLS WITH";

/// Whether `name` looks like a real suite, as opposed to a misspelling of a supported one.
fn is_unsupported_suite(name: &str) -> bool {
    let is_known = |part| has_word(NAME_PARTS, part) || has_word(UNSUPPORTED_KEYWORDS, part);
    name.contains(['-', '_']) && name.split(['-', '_']).all(is_known)
}

fn has_word(words: &str, word: &str) -> bool {
    words.split(' ').any(|known| known == word)
}

fn find(name: &str) -> Result<SupportedCipherSuite, CipherError> {
    let is = |(openssl, iana, _): &&(&str, &str, _)| name == *openssl || name == *iana;
    let found = SUITES.iter().find(is);
    found
        .map(|&(.., suite)| suite)
        .ok_or_else(|| CipherError::Unknown(name.to_owned()))
}

/// All suite names, for error messages.
fn names() -> String {
    SUITES.map(|(openssl, ..)| openssl).join(", ")
}

/// A supported TLS version; those before 1.2 are deprecated (RFC 8996). The names are those of
/// MongooseIM and Erlang.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display, EnumString, VariantNames)]
pub enum TlsVersion {
    /// TLS 1.2, RFC 5246
    #[strum(serialize = "tlsv1.2")]
    V1_2,
    /// TLS 1.3, RFC 8446
    #[strum(serialize = "tlsv1.3")]
    V1_3,
}

impl TlsVersion {
    /// Every version, the oldest first.
    pub const ALL: [Self; 2] = [Self::V1_2, Self::V1_3];

    pub(super) const fn supported(self) -> &'static SupportedProtocolVersion {
        match self {
            Self::V1_2 => &version::TLS12,
            Self::V1_3 => &version::TLS13,
        }
    }
}
