//! Token, session and audit endpoints.

use crate::{AuditEntry, CreateSession, CreateToken, CreatedSession, CreatedToken, TokenInfo};
use bulkhead_model::api::{audit::AuditQueryResult, typed_endpoint::Endpoint};

pub const LIST_TENANT_CHANGES: Endpoint<(), AuditQueryResult> =
    Endpoint::get("/v1/audit/requests", "List the most recent changes made by tenants.").with_query_params(&[
        ("who", "a part of the caller's ARN, its access key id, or its address"),
        ("what", "only actions whose name contains this text"),
        ("account", "only changes in this account"),
        ("bucket", "only changes to this bucket and its objects"),
        ("object", "only changes to the object with exactly this key"),
        ("from", "start date or time in UTC"),
        ("to", "end date or time in UTC (exclusive)"),
    ]);
pub const AUDIT_LOG: Endpoint<(), Vec<AuditEntry>> = Endpoint::get("/v1/audit", "The audit log, oldest entry first.")
    .with_query_params(&[
        ("after", "only entries after this sequence number"),
        ("before", "only entries before this sequence number"),
        ("newest_first", "if true, start with the newest entry"),
        ("limit", "maximum number of entries, up to the default of 500"),
        ("who", "only changes by this token or person (`sso:NAME`), or by `control-plane`"),
        ("what", "only changes whose name contains this text"),
        ("account", "only changes to this account and its resources"),
        ("from", "start date or time in UTC"),
        ("to", "end date or time in UTC (exclusive)"),
    ]);
pub const CREATE_SESSION: Endpoint<CreateSession, CreatedSession> =
    Endpoint::post_with_read_access("/v1/sessions", "Exchange a token or an ID token for a short-lived session.")
        .allow_anonymous()
        .with_status(201);
pub const SIGN_OUT: Endpoint<(), ()> =
    Endpoint::post_with_read_access("/v1/sessions/sign-out", "Revoke the session that makes this call.");
pub const CREATE_TOKEN: Endpoint<CreateToken, CreatedToken> =
    Endpoint::post("/v1/tokens", "Create a token. It is shown only once.")
        .require_admin()
        .require_permanent_token()
        .with_status(201);
pub const LIST_TOKENS: Endpoint<(), Vec<TokenInfo>> =
    Endpoint::get("/v1/tokens", "List the names and roles of all tokens.").require_admin();
pub const REVOKE_TOKEN: Endpoint<(), (), 1> =
    Endpoint::delete("/v1/tokens/{token}", "Revoke a token, or the sessions of a person (`sso:NAME`).").require_admin();
