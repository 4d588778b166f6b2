//! The signature check that every certificate verifier needs: the peer must hold the key of its
//! certificate.

use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::crypto::{
    verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer};
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error};

use super::provider;
use super::x509::Certificate;

/// A peer's signature of the handshake.
#[derive(Debug)]
pub struct Signature<'a> {
    /// False for TLS 1.2.
    pub is_tls13: bool,
    /// What was signed.
    pub message: &'a [u8],
    /// The peer's own certificate.
    pub certificate: &'a CertificateDer<'a>,
    /// The scheme and the signature.
    pub signed: &'a DigitallySignedStruct,
}

/// Implements the three signature methods of `ServerCertVerifier` or `ClientCertVerifier`. The
/// optional argument is a function of the verifier and a [`Signature`].
#[macro_export]
macro_rules! signature_methods {
    () => {
        $crate::signature_methods!(|_, signature| signature.verify());
    };
    ($verify:expr) => {
        $crate::signature_methods!(verify_tls12_signature, false, $verify);
        $crate::signature_methods!(verify_tls13_signature, true, $verify);

        fn supported_verify_schemes(&self) -> Vec<$crate::tls::rustls::SignatureScheme> {
            let algorithms = &$crate::tls::provider().signature_verification_algorithms;
            algorithms.supported_schemes()
        }
    };
    ($name:ident, $is_tls13:literal, $verify:expr) => {
        fn $name(
            &self,
            message: &[u8],
            certificate: &$crate::tls::rustls::pki_types::CertificateDer<'_>,
            signed: &$crate::tls::rustls::DigitallySignedStruct,
        ) -> $crate::SignatureVerdict {
            let verify: fn(&Self, $crate::Signature<'_>) -> _ = $verify;
            let signature = $crate::Signature {
                is_tls13: $is_tls13,
                message,
                certificate,
                signed,
            };
            verify(self, signature)
        }
    };
}

/// The result of checking a [`Signature`].
pub type SignatureVerdict = Result<HandshakeSignatureValid, Error>;

impl Signature<'_> {
    /// Checks it with the certificate's key.
    pub fn verify(&self) -> SignatureVerdict {
        let verify = match self.is_tls13 {
            true => verify_tls13_signature,
            false => verify_tls12_signature,
        };
        let algorithms = &provider().signature_verification_algorithms;
        verify(self.message, self.certificate, self.signed, algorithms)
    }

    /// Also accepts a certificate that webpki cannot parse, such as one of X.509 version 1. It
    /// proves no domain, but it can encrypt a stream that dialback authenticates.
    pub(super) fn verify_leniently(&self) -> SignatureVerdict {
        let unparsed = webpki::EndEntityCert::try_from(self.certificate).err();
        let Some(certificate) = unparsed.and_then(|_| Certificate::parse(self.certificate)) else {
            return self.verify();
        };
        let key = SubjectPublicKeyInfoDer::from(certificate.public_key);
        let algorithms = &provider().signature_verification_algorithms;
        if self.is_tls13 {
            return verify_tls13_signature_with_raw_key(
                self.message,
                &key,
                self.signed,
                algorithms,
            );
        }
        // rustls has no such function for TLS 1.2, where a scheme does not name the curve and maps
        // to several algorithms.
        let key = webpki::RawPublicKeyEntity::try_from(&key);
        let key = key.map_err(|_| CertificateError::BadEncoding)?;
        let schemes = algorithms.mapping.iter();
        schemes
            .filter(|(scheme, _)| *scheme == self.signed.scheme)
            .flat_map(|(_, algorithms)| *algorithms)
            .map(|it| key.verify_signature(*it, self.message, self.signed.signature()))
            .find_map(|it| it.ok().map(|()| HandshakeSignatureValid::assertion()))
            .ok_or_else(|| CertificateError::BadSignature.into())
    }
}
