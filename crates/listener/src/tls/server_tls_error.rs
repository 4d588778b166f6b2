/// Why a port cannot speak TLS as it is configured.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServerTlsError {
    /// The verification of clients cannot be set up.
    #[error("clients cannot be verified: {0}")]
    Clients(String),
    /// No cipher suite is left for the versions and the kind of key.
    #[error(
        "none of the cipher suites can be used with the certificate's key ({0}) in the enabled TLS versions"
    )]
    NoUsableCipher(String),
    /// rustls refuses it.
    #[error("{0}")]
    Refused(String),
}
