//! Maps tokens and client certificates to roles, and calls to the role that they require.

use std::path::PathBuf;

use strum::{EnumString, VariantNames};
use subtle::{Choice, ConstantTimeEq};
use switchyard_listener::Secret;
use switchyard_registry::{Caller, certificate_has_name};
use tonic::Status;

use super::OwnerToken;

/// The prefix of a token in the `authorization` header.
pub(crate) const BEARER: &str = "Bearer ";
/// The services that name no user. They need no credentials unless some are configured.
const PUBLIC_CALLS: &[&str] = &[
    "/grpc.health.v1.Health/",
    "/grpc.reflection.",
    "/switchyard.registry.v1.Registry/",
];
/// The further methods open to readers. Everything else requires an administrator, including calls
/// added later.
const READ_CALLS: &[&str] = &[
    "/switchyard.cluster.v1.Cluster/Status",
    "/switchyard.events.v1.Events/List",
    "/switchyard.traffic.v1.Traffic/Bounces",
    "/switchyard.status.v1.Status/Check",
    "/switchyard.status.v1.Status/Domains",
    "/switchyard.traffic.v1.Traffic/Connections",
    "/switchyard.traffic.v1.Traffic/Remotes",
    "/switchyard.traffic.v1.Traffic/Trace",
    "/switchyard.traffic.v1.Traffic/Waiting",
];

/// The access rules. The default allows only the public calls.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ApiAccess {
    /// `[[api.tokens]]`
    pub(crate) tokens: Vec<(Secret, ApiRole)>,
    /// The roles of client certificates. `None` if no certificate is requested.
    pub(crate) certificates: Option<CertificateRoles>,
    /// An administrator's token, if neither of the above is configured.
    pub(crate) owner: Option<OwnerToken>,
}

/// The roles granted to verified client certificates.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct CertificateRoles {
    /// `api.tls.client_role`: the role of any certificate.
    pub(crate) all: ApiRole,
    /// `api.tls.admins`: the DNS names that make a certificate an administrator's.
    pub(crate) admins: Vec<String>,
}

/// Why a call is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denial {
    #[error(
        "this needs the token in {}: run the command on the node's machine as that file's owner or \
         with sudo, or configure [[api.tokens]]",
        .0.display()
    )]
    NotOwner(PathBuf),
    #[error("from another machine, this needs a token: configure [[api.tokens]] on the node")]
    NotLocal,
    #[error(
        "the API of this node requires authentication: pass a token or a client certificate \
         (--token-file, or --cert and --key)"
    )]
    NoCredentials,
    #[error("the token is not valid on this node")]
    WrongToken,
    #[error("this needs the role \"admin\", and the caller has \"read\"")]
    NeedsAdmin,
}

impl ApiAccess {
    /// Whether the configuration names tokens or client certificates.
    pub(crate) fn has_credentials(&self) -> bool {
        !self.tokens.is_empty() || self.certificates.is_some()
    }

    /// The owner's token, if `caller` may be able to read its file.
    pub(super) fn owner_near(&self, caller: &Caller) -> Option<&OwnerToken> {
        self.owner.as_ref().filter(|owner| owner.is_near(caller))
    }

    /// Checks whether `caller` may call `path`. `authorization` is the request's header (RFC 6750
    /// §2.1).
    pub(crate) fn check(
        &self,
        authorization: Option<&[u8]>,
        caller: &Caller,
        path: &str,
    ) -> Result<(), Denial> {
        if !self.has_credentials() && is_among(PUBLIC_CALLS, path) {
            return Ok(());
        }
        match self.role(authorization, caller)? >= ApiRole::for_call(path) {
            true => Ok(()),
            false => Err(Denial::NeedsAdmin),
        }
    }

    pub(super) fn role(
        &self,
        authorization: Option<&[u8]>,
        caller: &Caller,
    ) -> Result<ApiRole, Denial> {
        if !self.has_credentials() {
            let role = authorization.and_then(|presented| self.role_of_token(presented));
            return role.ok_or_else(|| match self.owner_near(caller) {
                Some(owner) => Denial::NotOwner(owner.file.clone()),
                None => Denial::NotLocal,
            });
        }
        let by_token = match authorization {
            Some(presented) => Some(self.role_of_token(presented).ok_or(Denial::WrongToken)?),
            None => None,
        };
        let role = by_token.max(self.role_of_certificate(caller));
        role.ok_or(Denial::NoCredentials)
    }

    /// Compares in constant time for tokens of equal length.
    pub(super) fn role_of_token(&self, authorization: &[u8]) -> Option<ApiRole> {
        let (scheme, presented) = authorization.split_at_checked(BEARER.len())?;
        if !scheme.eq_ignore_ascii_case(BEARER.as_bytes()) {
            return None;
        }
        let mut role = None;
        let configured = self.tokens.iter().map(|(token, of)| (token, *of));
        let owner = self.owner.iter().map(|it| (&it.secret, ApiRole::Admin));
        for (token, of) in configured.chain(owner) {
            let is_match: Choice = token.expose().as_bytes().ct_eq(presented);
            if bool::from(is_match) {
                role = role.max(Some(of));
            }
        }
        role
    }

    fn role_of_certificate(&self, caller: &Caller) -> Option<ApiRole> {
        let CertificateRoles { all, admins } = self.certificates.as_ref()?;
        let names = caller.names.as_ref()?;
        let is_admin = admins
            .iter()
            .any(|admin| certificate_has_name(names, admin));
        Some(if is_admin { ApiRole::Admin } else { *all })
    }
}

impl From<Denial> for Status {
    fn from(denial: Denial) -> Self {
        match denial {
            Denial::NeedsAdmin => Self::permission_denied(denial.to_string()),
            _ => Self::unauthenticated(denial.to_string()),
        }
    }
}

/// What a caller may do over the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum ApiRole {
    /// `Lookup`, `List`, `Watch`, `Status`, events, connections, bounces, traces without payloads,
    /// health and reflection.
    #[default]
    Read,
    /// Every call, including those that change the cluster.
    Admin,
}

impl ApiRole {
    /// Returns the role required to call `path`, which is `/PACKAGE.SERVICE/METHOD`.
    pub(crate) fn for_call(path: &str) -> Self {
        match is_among(PUBLIC_CALLS, path) || is_among(READ_CALLS, path) {
            true => Self::Read,
            false => Self::Admin,
        }
    }
}

fn is_among(calls: &[&str], path: &str) -> bool {
    calls.iter().any(|call| match call.ends_with(['/', '.']) {
        true => path.starts_with(call),
        false => path == *call,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIST: &str = "/switchyard.registry.v1.Registry/List";
    const DRAIN: &str = "/switchyard.cluster.v1.Cluster/Drain";

    fn holder(name: &str) -> Caller {
        Caller {
            address: None,
            names: Some([name.to_owned()].into()),
        }
    }

    #[test]
    fn contract_a2_readers_query_and_administrators_modify() {
        let access = ApiAccess {
            tokens: vec![
                (Secret::new("the token of readers"), ApiRole::Read),
                (Secret::new("the token of admins"), ApiRole::Admin),
            ],
            certificates: Some(CertificateRoles {
                all: ApiRole::Read,
                admins: vec!["operator".to_owned()],
            }),
            owner: None,
        };
        let nobody = Caller::default();
        let node = holder("node1");
        let operator = holder("Operator");
        const OK: Result<(), Denial> = Ok(());
        const NEEDS_ADMIN: Result<(), Denial> = Err(Denial::NeedsAdmin);
        for (token, caller, list, drain) in [
            (
                None,
                &nobody,
                Err(Denial::NoCredentials),
                Err(Denial::NoCredentials),
            ),
            (
                Some("Bearer the token of readers"),
                &nobody,
                OK,
                NEEDS_ADMIN,
            ),
            (Some("bearer the token of admins"), &nobody, OK, OK),
            (None, &node, OK, NEEDS_ADMIN),
            (None, &operator, OK, OK),
            (Some("Bearer the token of admins"), &node, OK, OK),
            (
                Some("Bearer the token of nobody"),
                &operator,
                Err(Denial::WrongToken),
                Err(Denial::WrongToken),
            ),
            (
                Some("Bearer "),
                &nobody,
                Err(Denial::WrongToken),
                Err(Denial::WrongToken),
            ),
            (
                Some("the token of admins"),
                &nobody,
                Err(Denial::WrongToken),
                Err(Denial::WrongToken),
            ),
        ] {
            let check = |path| access.check(token.map(str::as_bytes), caller, path);
            assert_eq!(
                (check(LIST), check(DRAIN)),
                (list, drain),
                "{token:?} {caller:?}"
            );
        }
        let unconfigured = |path| ApiAccess::default().check(None, &nobody, path);
        assert_eq!([LIST, DRAIN].map(unconfigured), [OK, Err(Denial::NotLocal)]);
    }

    #[test]
    fn contract_a2_unlisted_calls_require_the_admin_role() {
        for (path, role) in [
            ("/switchyard.registry.v1.Registry/Watch", ApiRole::Read),
            ("/switchyard.cluster.v1.Cluster/Status", ApiRole::Read),
            ("/switchyard.traffic.v1.Traffic/Waiting", ApiRole::Read),
            ("/switchyard.traffic.v1.Traffic/Remotes", ApiRole::Read),
            ("/switchyard.traffic.v1.Traffic/Test", ApiRole::Admin),
            ("/grpc.health.v1.Health/Check", ApiRole::Read),
            (
                "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
                ApiRole::Read,
            ),
            ("/switchyard.cluster.v1.Cluster/StatusX", ApiRole::Admin),
            ("/switchyard.cluster.v1.Cluster/Add", ApiRole::Admin),
            ("/switchyard.cluster.v1.Cluster/Remove", ApiRole::Admin),
            ("/switchyard.cluster.v1.Cluster/Promote", ApiRole::Admin),
            ("/switchyard.new.v1.New/Anything", ApiRole::Admin),
            ("", ApiRole::Admin),
        ] {
            assert_eq!(ApiRole::for_call(path), role, "{path}");
        }
    }
}
