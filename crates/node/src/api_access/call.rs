use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, HeaderValue};
use switchyard_registry::Caller;

use super::rules::{BEARER, Denial};
use super::{ApiAccess, Role};

/// Who calls what.
pub(super) struct Call {
    authorization: Option<HeaderValue>,
    pub(super) caller: Caller,
    pub(super) path: String,
}

impl Call {
    pub(super) fn of(request: &Request) -> Self {
        let caller = request.extensions().get::<Caller>().cloned();
        Self {
            authorization: request.headers().get(AUTHORIZATION).cloned(),
            caller: caller.unwrap_or_default(),
            path: request.uri().path().to_owned(),
        }
    }

    /// What comes behind the scheme.
    pub(super) fn token(&self) -> Option<&[u8]> {
        self.authorization.as_ref()?.as_bytes().get(BEARER.len()..)
    }

    /// The role of a caller whom these rules let in.
    pub(super) fn role(&self, access: &ApiAccess) -> Role {
        let authorization = self.authorization.as_ref().map(HeaderValue::as_bytes);
        access.role(authorization, &self.caller).unwrap_or_default()
    }

    /// Whether these rules allow it.
    pub(super) fn check(&self, access: &ApiAccess) -> Result<(), Denial> {
        let authorization = self.authorization.as_ref();
        let authorization = authorization.map(HeaderValue::as_bytes);
        access.check(authorization, &self.caller, &self.path)
    }
}
