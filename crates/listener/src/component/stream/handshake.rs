//! Verifies the XEP-0114 handshake (§3), with which a component proves that it knows the secret.

use subtle::{Choice, ConstantTimeEq};

use super::header::check_allowed;
use crate::client::digest;
use crate::guard::Secret;
use crate::settings::{Candidates, ListenerConfig};
use crate::xmpp::xml::COMPONENT_ACCEPT;
use crate::xmpp::{Component, Tree, XmppStreamId};

/// Length of a digest in hexadecimal.
const DIGEST_LEN: usize = 40;

/// A component whose handshake was valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Authenticated {
    /// The name to register.
    pub component: Component,
    /// The secret that it proved.
    pub secret: Secret,
}

impl Authenticated {
    /// Whether the connection may stay open after a reload has installed `config` (contract A4).
    pub(crate) fn is_valid_under(&self, config: &ListenerConfig) -> bool {
        let candidates = config
            .secrets
            .candidates_for(&self.component, &config.hosts);
        let has_secret = match config.disconnect_revoked {
            true => candidates.contains(&self.secret),
            false => !candidates.is_empty(),
        };
        let Component {
            domain,
            is_subdomain,
            ..
        } = &self.component;
        let allowed = config.domains.as_ref();
        has_secret && check_allowed(domain.clone(), *is_subdomain, &config.hosts, allowed).is_ok()
    }
}

/// The result of verifying a handshake's digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DigestCheck {
    /// The digest matches this secret.
    Valid(Secret),
    /// The digest has upper-case letters. It may or may not be correct otherwise.
    NotLowerCase,
    Wrong,
}

/// Verifies `text`, the content of a `<handshake/>` on the stream `id`.
///
/// Does the same work for two, one or no secrets, so that timing does not reveal which names are
/// configured.
pub(super) fn verify(id: &XmppStreamId, candidates: &Candidates, text: &str) -> DigestCheck {
    const NO_SECRET: &str = "0123456789abcdef";
    let given = text.trim_matches([' ', '\t', '\r', '\n']);
    let mut proven = None;
    for secret in candidates.slots() {
        let expected = digest(id.as_str(), secret.map_or(NO_SECRET, Secret::expose));
        let is_secret = Choice::from(u8::from(secret.is_some()));
        if bool::from(is_secret & given.as_bytes().ct_eq(expected.as_bytes())) {
            proven = secret;
        }
    }
    if let Some(secret) = proven {
        DigestCheck::Valid(secret.clone())
    } else if given.len() == DIGEST_LEN && given.bytes().any(|b| b.is_ascii_uppercase()) {
        DigestCheck::NotLowerCase
    } else {
        DigestCheck::Wrong
    }
}

/// The one of `secrets` that `text` proves. Does the same work whichever it is.
pub(super) fn proven<'a>(
    id: &XmppStreamId,
    secrets: &'a [Secret],
    text: &str,
) -> Option<&'a Secret> {
    secrets.iter().fold(None, |found, secret| {
        let expected = digest(id.as_str(), secret.expose());
        let is_proven = text.trim().as_bytes().ct_eq(expected.as_bytes());
        bool::from(is_proven).then_some(secret).or(found)
    })
}

/// The text of a `<handshake/>`, with references resolved and CDATA sections included. `None` for
/// any other element, or one with children. `element` must be well-formed and declare every prefix
/// that it uses.
pub(super) fn text_of_handshake(element: &[u8]) -> Option<String> {
    let tree = Tree::read(element)?;
    let is_handshake = tree.is("handshake", "") || tree.is("handshake", COMPONENT_ACCEPT);
    (is_handshake && tree.children.is_empty()).then_some(tree.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Verifies against a primary and a secondary secret.
    fn verify(id: &str, secrets: [Option<&str>; 2], text: &str) -> DigestCheck {
        let candidates = Candidates::from(secrets.map(|secret| secret.map(Secret::new)));
        super::verify(&XmppStreamId(id.to_owned()), &candidates, text)
    }

    #[test]
    fn contract_s5_the_digest_is_sha1_of_id_and_secret_in_lower_case() {
        const VALID: &str = "aaee83c26aeeafcbabeabfcbcd50df997e0a2a1e";
        let verify_test = |text: &str| verify("3BF96D32", [Some("test"), None], text);
        let valid = || DigestCheck::Valid(Secret::new("test"));
        assert_eq!(verify_test(VALID), valid());
        assert_eq!(verify_test(&format!(" \r\n\t{VALID} ")), valid());
        assert_eq!(
            verify_test(&VALID.to_uppercase()),
            DigestCheck::NotLowerCase
        );
        for length in 0..VALID.len() {
            assert_eq!(verify_test(&VALID[..length]), DigestCheck::Wrong);
        }
        assert_eq!(verify_test(&VALID.replace('e', "f")), DigestCheck::Wrong);
        assert_eq!(verify_test(&VALID.repeat(2)), DigestCheck::Wrong);
        let utf8 = "b0869f7e51f90cc3abde55df4a5ba43589c61a7e";
        let proof = verify("3BF96D32", [Some("пароль"), None], utf8);
        assert_eq!(proof, DigestCheck::Valid(Secret::new("пароль")));
    }

    #[test]
    fn contract_s5_any_of_the_secrets_is_proven_and_none_without_a_secret() {
        let digest = |secret| digest("id", secret);
        let both = [Some("new"), Some("old")];
        for secret in ["new", "old"] {
            let proof = verify("id", both, &digest(secret));
            assert_eq!(proof, DigestCheck::Valid(Secret::new(secret)));
            // An empty slot matches no digest.
            let proof = verify("id", [None, None], &digest(secret));
            assert_eq!(proof, DigestCheck::Wrong);
        }
        let placeholder = digest("0123456789abcdef");
        assert_eq!(
            verify("id", [None, Some("old")], &placeholder),
            DigestCheck::Wrong
        );
        assert_eq!(verify("id", [None, None], &placeholder), DigestCheck::Wrong);
    }

    #[test]
    fn contract_s5_forms_of_a_valid_handshake() {
        for (element, text) in [
            ("<handshake>ab</handshake>", "ab"),
            ("<handshake/>", ""),
            ("<handshake></handshake>", ""),
            (
                "<handshake xmlns='jabber:component:accept'>ab</handshake>",
                "ab",
            ),
            (
                "<c:handshake xmlns:c='jabber:component:accept'>ab</c:handshake >",
                "ab",
            ),
            ("<handshake>\n ab\t</handshake>", "\n ab\t"),
            ("<handshake><![CDATA[a]]>b</handshake>", "ab"),
            ("<handshake>&#x61;&#98;&lt;</handshake>", "ab<"),
        ] {
            assert_eq!(
                text_of_handshake(element.as_bytes()).as_deref(),
                Some(text),
                "{element}"
            );
        }
        for element in [
            "<message>ab</message>",
            "<handshake xmlns='jabber:client'>ab</handshake>",
            "<h:handshake xmlns:h='urn:x'>ab</h:handshake>",
            "<handshake><a/>ab</handshake>",
        ] {
            assert_eq!(text_of_handshake(element.as_bytes()), None, "{element}");
        }
    }
}
