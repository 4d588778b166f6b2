//! Authorisation and quotas for the API (contract A2): readers query, and administrators can also
//! change the cluster.
//!
//! Owns the access rules, the roles and the limits on concurrent calls. Calls no other folder.
//! Start at [`Gate`] in `gate.rs`.

mod gate;
mod quota;
mod rules;

pub(crate) use gate::{Gate, guard};
pub(crate) use quota::CALLS_OF_CONNECTION;
pub(crate) use rules::{ApiAccess, BEARER, CertificateRoles, Role};
