/// Why there is no stream to another server.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    /// The connection broke, or no XMPP server is at the other end.
    #[error("no connection: {0}")]
    Lost(String),
    /// TLS was not agreed on, or the certificate proves another domain.
    #[error("TLS with the server failed: {0}")]
    Tls(String),
    /// The server does not believe who dials, or does not want him.
    #[error("the server refused the stream: {0}")]
    Refused(String),
    /// It took too long.
    #[error("timed out waiting for the server")]
    TimedOut,
}
