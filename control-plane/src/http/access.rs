//! Authentication and authorisation: tokens, roles, and the caller's name for the audit log.

use super::{
    error::HttpError,
    idempotency, machines,
    sessions::{self, Sessions, sso::SSO_CALLER_PREFIX},
};
use crate::directory::{
    Directory,
    caller::{self, Caller, INITIAL_TOKEN_NAME},
    read,
};
use axum::{
    extract::{Request, State},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use bulkhead_api::{CreatedSession, Role};
use bulkhead_model::{FleetId, api::access::AccessRequirements, headers};
use bulkhead_service::{
    access::MachineCaller,
    auth::{self, Token},
    http::ClientAddress,
};
use http::{HeaderMap, HeaderValue, header};
use sha2::{Digest as _, Sha256};
use std::{net::IpAddr, sync::Arc};

/// Caller name of routers and cells.
const MACHINE_CALLER: &str = "machine";
/// Caller name of transfer workers.
pub const WORKER_CALLER: &str = "a transfer worker";
/// The prefix of a host's caller name. The host's name follows it.
pub const HOST_CALLER_PREFIX: &str = "host ";
const REMOVED_HOST_CALLER: &str = "a removed host";

/// The tokens from the configuration.
pub struct ConfiguredTokens {
    /// The admin token, which authorises every call.
    pub admin: Token,
    /// The token of routers and cells. It authorises the calls for routing, buckets, settings and status.
    pub machine: Token,
    /// The file with the token of transfer workers. The file need not exist.
    pub worker_token_file: std::path::PathBuf,
    /// Issues and checks the tokens of sessions.
    pub sessions: Sessions,
    /// The token from which the key that signs delegations is derived.
    pub delegation_token: Token,
}

/// Authenticates callers by the tokens of the configuration and of the directory.
pub struct Authenticator {
    pub tokens: ConfiguredTokens,
    pub directory: Directory,
    /// Is told the address of each caller that needed the machine token.
    pub on_machine_token_use: Box<dyn Fn(IpAddr) + Send + Sync>,
}

impl Authenticator {
    /// Returns this fleet's id, if it is known. Rejects a router or cell that sends another fleet's id, because the two
    /// fleets could otherwise claim each other's bucket names.
    fn check_caller_fleet(&self, request_headers: &HeaderMap) -> Result<Option<FleetId>, HttpError> {
        let own_fleet = read::fleet(&self.directory.local_view()).map_err(crate::directory::DirectoryError::from)?;
        let caller_fleet =
            request_headers.get(headers::FLEET).map(|value| value.to_str().ok().and_then(|text| text.parse().ok()));
        match (own_fleet.map(|own_fleet| own_fleet.id), caller_fleet) {
            (Some(own_fleet), Some(caller_fleet)) if caller_fleet != Some(own_fleet) => {
                Err(HttpError::other_fleet(own_fleet))
            }
            (own_fleet, _) => Ok(own_fleet),
        }
    }

    /// Returns the digest of the current value of the admin token in the configuration.
    pub fn initial_token_digest(&self) -> String {
        token_digest(&self.tokens.admin.current_value())
    }

    /// Whether the request has the token of an operator, with any role.
    pub fn is_operator(&self, headers: &HeaderMap) -> bool {
        self.authenticate(headers, AccessRequirements::READ).is_ok()
    }

    /// Issues an operator session in exchange for the request's permanent API token.
    pub fn exchange_token_for_session(
        &self,
        headers: &HeaderMap,
        revocations: &bulkhead_model::restrictions::Restrictions,
    ) -> Result<CreatedSession, HttpError> {
        let caller =
            self.authenticate(headers, AccessRequirements { allows_sessions: false, ..AccessRequirements::READ })?;
        Ok(self.tokens.sessions.issue_for_api_token(
            caller,
            &token_digest(bearer_token(headers)?.as_bytes()),
            revocations,
        ))
    }

    /// Authenticates a host. A host's token starts with the host's name.
    fn authenticate_host(&self, headers: &HeaderMap) -> Result<Caller, HttpError> {
        let token = bearer_token(headers)?;
        let parsed =
            token.split_once('.').and_then(|(name, _)| Some((name.parse().ok()?, token_digest(token.as_bytes()))));
        let (name, digest) = parsed.ok_or_else(HttpError::unauthorized)?;
        let view = self.directory.local_view();
        let name = match read::hosts::host(&view, &name)? {
            _ if read::hosts::is_revoked(&view, &digest)? => REMOVED_HOST_CALLER.into(),
            Some(host) if auth::constant_time_eq(host.token_digest.as_bytes(), digest.as_bytes()) => {
                format!("{HOST_CALLER_PREFIX}{name}")
            }
            Some(_) | None => return Err(HttpError::unauthorized()),
        };

        Ok(Caller { name, role: Role::ReadOnly })
    }

    fn authenticate(&self, headers: &HeaderMap, access: AccessRequirements) -> Result<Caller, HttpError> {
        if access.is_hosts_only {
            return self.authenticate_host(headers);
        }

        // Both configured tokens are compared in full, so that the response time reveals nothing about them.
        let is_admin = self.tokens.admin.is_presented_in(headers);
        let is_machine = self.tokens.machine.is_presented_in(headers);
        let caller = |name: &str, role| Caller { name: name.to_owned(), role };
        let is_revoked = || -> Result<bool, HttpError> {
            Ok(read::is_token_revoked(&self.directory.local_view(), &token_digest(bearer_token(headers)?.as_bytes()))?)
        };
        if is_admin {
            if is_revoked()? {
                return Err(HttpError::forbidden(
                    "the first admin token is revoked; specify another with --token-file, or write a new token to the \
                     control plane's token_file and restart the control plane",
                ));
            }
            return Ok(caller(INITIAL_TOKEN_NAME, Role::Admin));
        }

        if is_machine {
            return if access.allows_machine_token && !is_revoked()? {
                Ok(caller(MACHINE_CALLER, Role::ReadOnly))
            } else {
                Err(HttpError::unauthorized())
            };
        }

        // The file of the worker token does not exist in a fleet without workers, so a read error only means that the
        // token does not match.
        if access.allows_workers
            && bulkhead_service::config::read_token(&self.tokens.worker_token_file)
                .is_ok_and(|token| token.is_presented_in(headers))
        {
            return Ok(caller(WORKER_CALLER, Role::ReadOnly));
        }

        let token = bearer_token(headers)?;
        let authenticated = if token.starts_with(sessions::TOKEN_PREFIX) {
            self.authenticate_session(token, access)?
        } else {
            self.authenticate_stored_token(token)?
        };

        if authenticated.role < access.role {
            let Caller { name, role } = authenticated;
            let kind = if name.starts_with(SSO_CALLER_PREFIX) { "user" } else { "token" };
            return Err(HttpError::forbidden(format!(
                "this request requires role {}, but {kind} {name} has role {role}",
                access.role
            )));
        }

        Ok(authenticated)
    }

    fn authenticate_stored_token(&self, token: &str) -> Result<Caller, HttpError> {
        let digest = token_digest(token.as_bytes());
        let matched = read::tokens(&self.directory.local_view())?.into_iter().fold(None, |matched, (name, record)| {
            let is_match = auth::constant_time_eq(record.digest.as_bytes(), digest.as_bytes());
            if is_match { Some(Caller { name, role: record.role }) } else { matched }
        });
        matched.ok_or_else(HttpError::unauthorized)
    }

    fn authenticate_session(&self, token: &str, access: AccessRequirements) -> Result<Caller, HttpError> {
        let revocations = read::restrictions(&self.directory.local_view(), None)?;
        let caller =
            self.tokens.sessions.authenticate(token, &revocations, |name| self.unrevoked_token_digest(name))?;
        if !access.allows_sessions {
            return Err(HttpError::forbidden(
                "a session cannot create tokens or other sessions; use a permanent token",
            ));
        }
        Ok(caller)
    }

    /// Returns the digest of the API token with this name, unless the token is revoked.
    fn unrevoked_token_digest(&self, name: &str) -> Result<Option<String>, HttpError> {
        let view = self.directory.local_view();
        if name == INITIAL_TOKEN_NAME {
            let digest = self.initial_token_digest();
            return Ok((!read::is_token_revoked(&view, &digest)?).then_some(digest));
        }
        Ok(read::token(&view, name)?.map(|record| record.digest))
    }
}

pub fn bearer_token(headers: &HeaderMap) -> Result<&str, HttpError> {
    let token = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    token.ok_or_else(HttpError::unauthorized)
}

/// The stored form of a token: hex SHA-256.
pub fn token_digest(token: &[u8]) -> String {
    hex::encode(Sha256::digest(token))
}

/// Middleware that rejects callers without permission, runs the request on behalf of the caller, and executes a write
/// with an idempotency key only once.
pub async fn authorize_request(
    State((authenticator, access)): State<(Arc<Authenticator>, AccessRequirements)>,
    request: Request,
    next: Next,
) -> Response {
    if access.allows_anonymous {
        return next.run(request).await;
    }

    let machine = request.extensions().get::<MachineCaller>().filter(|_| access.allows_machine_token);
    let role = machine.map(|MachineCaller(identity)| identity.role.clone());
    let authenticated = match &role {
        Some(role) => machines::check_cell_exists(&authenticator.directory.local_view(), role, request.uri().path())
            .map(|()| Caller { name: MACHINE_CALLER.to_owned(), role: Role::ReadOnly }),
        None => authenticator.authenticate(request.headers(), access),
    };
    let (caller, fleet) =
        match authenticated.and_then(|caller| Ok((caller, authenticator.check_caller_fleet(request.headers())?))) {
            Ok(authenticated) => authenticated,
            Err(failure) => return failure.into_response(),
        };

    if let Some(ClientAddress(address)) = request.extensions().get()
        && role.is_none()
        && authenticator.tokens.machine.is_presented_in(request.headers())
    {
        (authenticator.on_machine_token_use)(address.ip());
    }

    let work = caller::run_as(caller.clone(), async {
        if access.mutates {
            idempotency::run_once(&authenticator.directory, &caller, request, next).await
        } else {
            next.run(request).await
        }
    });
    let mut response = machines::run_as(role, work).await;

    if let Some(fleet) = fleet {
        response.headers_mut().insert(headers::FLEET, HeaderValue::try_from(fleet.to_string()).expect("hex digits"));
    }
    response
}
