//! Authentication and authorisation: tokens, roles, and the caller's name for the audit log.

use super::{
    error::Failure,
    idempotency,
    sessions::{self, Sessions, sso::PERSON},
};
use crate::directory::{
    Directory,
    caller::{self, Caller, FIRST_TOKEN},
    read,
};
use axum::{
    extract::{Request, State},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use bulkhead_api::{CreatedSession, Role};
use bulkhead_model::{FleetId, headers};
use bulkhead_service::auth::{self, Token};
use http::{HeaderMap, HeaderValue, header};
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

/// Caller name of routers and cells.
const MACHINES: &str = "machine";
/// Caller name of transfer workers.
pub const WORKERS: &str = "a transfer worker";
/// The caller name of a host is this and its name.
pub const HOST: &str = "host ";
const REMOVED_HOST: &str = "a removed host";

/// What a call requires of its caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Access {
    pub role: Role,
    /// Whether routers and cells may make the call too.
    pub machines: bool,
    /// Whether the workers' token is accepted too.
    pub workers: bool,
    /// Whether the call is for hosts only.
    pub hosts: bool,
    /// Whether the call can change something, and so may carry an idempotency key.
    pub changes: bool,
    /// Whether a session may make the call. Calls with which a session could renew itself require a permanent token.
    pub sessions: bool,
    /// Whether authentication is left to the handler.
    pub anonymous: bool,
}

impl Access {
    /// Allows every operator.
    pub const READ: Self = Self {
        role: Role::ReadOnly,
        machines: false,
        workers: false,
        hosts: false,
        changes: false,
        sessions: true,
        anonymous: false,
    };
}

/// The tokens from the configuration.
pub struct Tokens {
    /// May make every call.
    pub admin: Token,
    /// For routers and cells: routing, buckets, settings and status.
    pub machine: Token,
    /// The file with the token of transfer workers. The file need not exist.
    pub worker_file: std::path::PathBuf,
    /// Issues and checks the tokens of sessions.
    pub sessions: Sessions,
}

/// Authenticates callers by the tokens of the configuration and of the directory.
pub struct Gatekeeper {
    pub tokens: Tokens,
    pub directory: Directory,
}

impl Gatekeeper {
    /// The own fleet, if it is known. Refuses a router or cell that names another: it would take this fleet's names, or give its own away.
    fn fleet(&self, sent: &HeaderMap) -> Result<Option<FleetId>, Failure> {
        let own = read::fleet(&self.directory.local_view()).map_err(crate::directory::DirectoryError::from)?;
        let named = sent.get(headers::FLEET).map(|value| value.to_str().ok().and_then(|text| text.parse().ok()));
        match (own.map(|own| own.id), named) {
            (Some(own), Some(named)) if named != Some(own) => Err(Failure::other_fleet(own)),
            (own, _) => Ok(own),
        }
    }

    /// Whether the request has the token of an operator, with any role.
    pub fn knows(&self, headers: &HeaderMap) -> bool {
        self.caller(headers, Access::READ).is_ok()
    }

    /// Issues a session in exchange for the request's permanent operator token.
    pub fn exchange_token(&self, headers: &HeaderMap) -> Result<CreatedSession, Failure> {
        let caller = self.caller(headers, Access { sessions: false, ..Access::READ })?;
        Ok(self.tokens.sessions.for_token(caller, &digest(bearer(headers)?.as_bytes())))
    }

    /// A host's token begins with its name.
    fn host(&self, headers: &HeaderMap) -> Result<Caller, Failure> {
        let token = bearer(headers)?;
        let named = token.split_once('.').and_then(|(name, _)| Some((name.parse().ok()?, digest(token.as_bytes()))));
        let (name, digest) = named.ok_or_else(Failure::unauthorized)?;
        let view = self.directory.local_view();
        let name = match read::hosts::host(&view, &name)? {
            Some(_) if read::is_revoked(&view, &digest)? => REMOVED_HOST.into(),
            Some(host) if auth::equal(host.token_digest.as_bytes(), digest.as_bytes()) => format!("{HOST}{name}"),
            Some(_) | None => {
                read::hosts::removed(&view, &digest)?.map(|_| REMOVED_HOST.into()).ok_or_else(Failure::unauthorized)?
            }
        };
        Ok(Caller { name, role: Role::ReadOnly })
    }

    fn caller(&self, headers: &HeaderMap, access: Access) -> Result<Caller, Failure> {
        if access.hosts {
            return self.host(headers);
        }
        // Every token is compared in full, so that the response time reveals nothing about them.
        let admin = self.tokens.admin.is_presented(headers);
        let machine = self.tokens.machine.is_presented(headers);
        let caller = |name: &str, role| Caller { name: name.to_owned(), role };
        if admin {
            if read::is_revoked(&self.directory.local_view(), &digest(self.tokens.admin.as_bytes()))? {
                return Err(Failure::forbidden(
                    "the first admin token is revoked; specify another with --token-file, or write a new token to \
                     the control plane's token_file and restart the control plane",
                ));
            }
            return Ok(caller(FIRST_TOKEN, Role::Admin));
        }
        if machine {
            return if access.machines { Ok(caller(MACHINES, Role::ReadOnly)) } else { Err(Failure::unauthorized()) };
        }
        // A fleet without workers has no such file.
        if access.workers
            && bulkhead_service::config::read_token(&self.tokens.worker_file)
                .is_ok_and(|token| token.is_presented(headers))
        {
            return Ok(caller(WORKERS, Role::ReadOnly));
        }
        let token = bearer(headers)?;
        let found =
            if token.starts_with(sessions::PREFIX) { self.session(token, access)? } else { self.stored_token(token)? };
        if found.role < access.role {
            let Caller { name, role } = found;
            let kind = if name.starts_with(PERSON) { "user" } else { "token" };
            return Err(Failure::forbidden(format!(
                "this request requires role {}, but {kind} {name} has role {role}",
                access.role
            )));
        }
        Ok(found)
    }

    fn stored_token(&self, token: &str) -> Result<Caller, Failure> {
        let digest = digest(token.as_bytes());
        let found = read::tokens(&self.directory.local_view())?.into_iter().fold(None, |found, (name, record)| {
            let is_it = auth::equal(record.digest.as_bytes(), digest.as_bytes());
            if is_it { Some(Caller { name, role: record.role }) } else { found }
        });
        found.ok_or_else(Failure::unauthorized)
    }

    fn session(&self, token: &str, access: Access) -> Result<Caller, Failure> {
        let revocations = read::restrictions(&self.directory.local_view(), None)?;
        let caller = self.tokens.sessions.caller(token, &revocations, |name| self.digest_of(name))?;
        if !access.sessions {
            return Err(Failure::forbidden("a session cannot create tokens or other sessions; use a permanent token"));
        }
        Ok(caller)
    }

    /// The digest of the token with this name, unless it is revoked.
    fn digest_of(&self, name: &str) -> Result<Option<String>, Failure> {
        let view = self.directory.local_view();
        if name == FIRST_TOKEN {
            let digest = digest(self.tokens.admin.as_bytes());
            return Ok((!read::is_revoked(&view, &digest)?).then_some(digest));
        }
        Ok(read::token(&view, name)?.map(|record| record.digest))
    }
}

pub fn bearer(headers: &HeaderMap) -> Result<&str, Failure> {
    let token = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    token.ok_or_else(Failure::unauthorized)
}

/// The stored form of a token: hex SHA-256.
pub fn digest(token: &[u8]) -> String {
    hex::encode(Sha256::digest(token))
}

/// Middleware: rejects callers without permission, runs the request in the caller's name, and executes a write with an idempotency key once.
pub async fn guard(
    State((gatekeeper, access)): State<(Arc<Gatekeeper>, Access)>,
    request: Request,
    next: Next,
) -> Response {
    if access.anonymous {
        return next.run(request).await;
    }
    let known = gatekeeper.caller(request.headers(), access);
    let (caller, fleet) = match known.and_then(|caller| Ok((caller, gatekeeper.fleet(request.headers())?))) {
        Ok(known) => known,
        Err(failure) => return failure.into_response(),
    };
    let mut response = caller::scope(caller.clone(), async {
        if access.changes {
            idempotency::once(&gatekeeper.directory, &caller, request, next).await
        } else {
            next.run(request).await
        }
    })
    .await;
    if let Some(fleet) = fleet {
        response.headers_mut().insert(headers::FLEET, HeaderValue::try_from(fleet.to_string()).expect("hex digits"));
    }
    response
}
