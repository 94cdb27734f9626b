//! The calls of this subject, as the server and the command line share them.

use crate::http::endpoint::Endpoint;
use bulkhead_model::api::{
    audit::FoundChanges,
    control_plane::{AuditEntry, CreateToken, CreatedToken, Token},
};

pub const REQUESTS: Endpoint<(), FoundChanges> =
    Endpoint::get("/v1/audit/requests", "The newest requests of tenants that changed something.").query(&[
        ("who", "a part of the caller's ARN, its access key id, or its address"),
        ("what", "only actions with this in their name"),
        ("account", "only changes in this account"),
        ("bucket", "only changes of this bucket and its objects"),
        ("object", "only changes of the object with exactly this key"),
        ("from", "date or time in UTC"),
        ("to", "date or time in UTC, not included"),
    ]);
pub const AUDIT: Endpoint<(), Vec<AuditEntry>> = Endpoint::get("/v1/audit", "The audit log, oldest entry first.")
    .query(&[
        ("after", "only entries after this sequence number"),
        ("who", "only changes by this token, or by `control-plane`"),
        ("what", "only changes with this in their name"),
        ("account", "only changes of this account and what it has"),
        ("from", "date or time in UTC"),
        ("to", "date or time in UTC, not included"),
    ]);
pub const CREATE_TOKEN: Endpoint<CreateToken, CreatedToken> =
    Endpoint::post("/v1/tokens", "Create a token. It is shown only once.").admin().status(201);
pub const LIST_TOKENS: Endpoint<(), Vec<Token>> = Endpoint::get("/v1/tokens", "All tokens by name and role.").admin();
pub const REVOKE_TOKEN: Endpoint<(), (), 1> = Endpoint::delete("/v1/tokens/{token}", "Revoke a token.").admin();
