//! Who may ask what of the API (contract A2): readers look, administrators change the cluster.

mod gate;
mod quota;
mod rules;

pub(crate) use gate::{Gate, guard};
pub(crate) use quota::CALLS_OF_CONNECTION;
pub(crate) use rules::{ApiAccess, BEARER, CertificateRoles, Role};
