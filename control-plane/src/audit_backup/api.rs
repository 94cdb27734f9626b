//! `/v1/audit/files`: reads and decrypts the files of the audit log's backup.

use super::record::AuditFileRecord;
use crate::{
    access::api::audit::{AuditQuery, Filter},
    context::Context,
    http::{
        error::ApiResult,
        extract::QueryParams,
        routes::{AuditCommands, Routes},
    },
    limits::backups::AUDIT_FILES_PER_RESPONSE,
    transfers::backups::plan::{open_repository, target},
};
use axum::{Extension, Json, extract::State};
use bulkhead_api::{AuditFile, AuditFileContents, AuditFilePage, endpoints::audit_backup as endpoints};
use futures::future::try_join_all;

pub fn routes(routes: Routes) -> Routes {
    routes.add(endpoints::LIST_FILES, list_files)
}

async fn list_files(
    State(cx): State<Context>,
    Extension(commands): Extension<AuditCommands>,
    QueryParams(query): QueryParams<AuditQuery>,
) -> ApiResult<AuditFilePage> {
    let after = query.after;
    let filter = Filter::from_query(query, &cx, commands)?;
    let repository = open_repository(&cx).await?;
    let fleet = target::fleet_id(&cx.directory.local_view())?;

    let mut numbers = repository.audit_files_after(after).await?;
    numbers.truncate(AUDIT_FILES_PER_RESPONSE);
    let raw_files = try_join_all(numbers.iter().map(|number| repository.read_audit_file(*number))).await?;

    let mut files = Vec::new();
    for (number, raw_file) in numbers.into_iter().zip(raw_files) {
        let record = AuditFileRecord::decode(&raw_file);
        let is_disowned = repository.is_disowned(record.as_ref().and_then(|record| record.claim)).await?;
        let contents = record.map(|record| to_contents(record, is_disowned, &filter));
        files.push(AuditFile { number, contents, digest: raw_file.digest });
    }
    Ok(Json(AuditFilePage { fleet, now: cx.env.clock.wall_time(), files }))
}

fn to_contents(record: AuditFileRecord, is_disowned: bool, filter: &Filter) -> AuditFileContents {
    let last_sequence = record.last_sequence();
    let AuditFileRecord { fleet, written_at, previous_digest, first_sequence, entries, .. } = record;
    let matching_entries = (first_sequence..).zip(entries).filter(|(_, entry)| filter.matches(entry));
    let entries = matching_entries.map(|(sequence, entry)| filter.to_entry(sequence, entry)).collect();
    AuditFileContents { fleet, written_at, previous_digest, first_sequence, last_sequence, entries, is_disowned }
}
