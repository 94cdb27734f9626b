//! The endpoint for the backup of the audit log.

use crate::AuditFilePage;
use bulkhead_model::api::typed_endpoint::Endpoint;

pub const LIST_FILES: Endpoint<(), AuditFilePage> =
    Endpoint::get("/v1/audit/files", "Read the files of the audit log's backup, oldest first.").with_query_params(&[
        ("after", "only files after this file number"),
        ("who", "only changes by this token or person (`sso:NAME`), or by `control-plane`"),
        ("what", "only changes whose name contains this text"),
        ("account", "only changes to this account and its resources"),
        ("from", "start date or time in UTC"),
        ("to", "end date or time in UTC (exclusive)"),
    ]);
