//! Authorisation and quotas for the API (contract A2): readers query, and administrators can also
//! change the cluster.
//!
//! Owns the access rules, the roles and the limits on concurrent calls. Calls `tls`.
//! Start at [`ApiGate`] in `gate.rs`.

mod gate;
mod owner_token;
mod quota;
mod rules;

pub(crate) use gate::{ApiGate, guard};
pub(crate) use owner_token::OwnerToken;
pub(crate) use quota::MAX_CALLS_PER_CONNECTION;
pub(crate) use rules::{ApiAccess, ApiRole, BEARER, CertificateRoles};
