//! `bulkhead audit --verify` and `--from-backup`, which read the audit log's backup.

use super::{Audit, is_internal};
use crate::{
    CliError, Connection, Output,
    endpoints::{access, audit_backup},
    output::format_time,
    server_code::{ChainChecker, LogChecker},
};
use bulkhead_api::{
    AuditEntry, AuditFileContents, AuditFinding, AuditVerification, BackedUpAuditEntries,
    limits::HISTORY_ENTRIES_PER_RESPONSE, periods::parse_time,
};
use bulkhead_model::{FleetId, Timestamp};

pub async fn verify(audit: &Audit, api: &Connection) -> Result<Output, CliError> {
    let from = start_time(audit)?;
    let mut log_checker = LogChecker::new(fetch_whole_log(api).await?);
    let (mut findings, now) = read_files(api, &[], from, |file, this_fleet| {
        if file.fleet == this_fleet {
            log_checker.add(&file);
        }
    })
    .await?;

    let newest = access::AUDIT_LOG.without_ids().with_query("newest_first", Some(true)).with_query("limit", Some(1));
    let newest_sequence = api.call(newest).await?.first().map_or(0, |entry| entry.sequence);
    let mut verification = log_checker.finish(newest_sequence, now);
    findings.append(&mut verification.findings);
    verification.findings = findings;

    Ok(Output::formatted(verification_text, &verification).with_exit_status((!verification.findings.is_empty()).into()))
}

pub async fn search(audit: &Audit, api: &Connection, show_internal: bool) -> Result<Output, CliError> {
    let mut entries = Vec::new();
    let mut hidden_count = 0;
    let (findings, _) = read_files(api, &audit.query_parameters(), start_time(audit)?, |file, _| {
        for entry in file.entries {
            if show_internal || !is_internal(&entry) {
                entries.push(entry);
            } else {
                hidden_count += 1;
            }
        }
    })
    .await?;

    let text = audit.entries_text(api, &entries, hidden_count).await + &findings_text(&findings);
    let exit_status = (!findings.is_empty()).into();
    Ok(Output::new(text, &BackedUpAuditEntries { entries, findings }).with_exit_status(exit_status))
}

fn start_time(audit: &Audit) -> Result<Timestamp, CliError> {
    audit.from.as_ref().map_or(Ok(Timestamp(0)), |text| parse_time("--from", text).map_err(CliError::Failed))
}

async fn fetch_whole_log(api: &Connection) -> Result<Vec<AuditEntry>, CliError> {
    let mut entries: Vec<AuditEntry> = Vec::new();
    loop {
        let after = entries.last().map(|entry| entry.sequence);
        let page = api.call(access::AUDIT_LOG.without_ids().with_query("after", after)).await?;
        let is_last_page = page.len() < HISTORY_ENTRIES_PER_RESPONSE;
        entries.extend(page);
        if is_last_page {
            return Ok(entries);
        }
    }
}

/// Passes each intact file to `visit`, with the id of this fleet. Returns the chain's findings since `from`, and the
/// control plane's time.
async fn read_files(
    api: &Connection,
    filters: &[(&str, Option<String>)],
    from: Timestamp,
    mut visit: impl FnMut(AuditFileContents, FleetId),
) -> Result<(Vec<AuditFinding>, Timestamp), CliError> {
    let mut chain_checker = ChainChecker::default();
    let mut after = 0;
    loop {
        let request = audit_backup::LIST_FILES.without_ids().with_query("after", Some(after)).with_queries(filters);
        let page = api.call(request).await?;
        if page.files.is_empty() {
            let mut findings = chain_checker.finish(page.now);
            findings.retain(|finding| finding.at >= from);
            return Ok((findings, page.now));
        }

        for file in page.files {
            after = file.number;
            chain_checker.add(&file);
            if let Some(contents) = file.contents.filter(|contents| !contents.is_disowned) {
                visit(contents, page.fleet);
            }
        }
    }
}

fn findings_text(findings: &[AuditFinding]) -> String {
    findings.iter().map(|finding| format!("FINDING  {}  {}\n", format_time(finding.at), finding.description)).collect()
}

fn verification_text(verification: &AuditVerification) -> String {
    let AuditVerification { findings, verified_entries, entries_with_other_fields, pending_entries } = verification;
    let mut text = findings_text(findings);
    if findings.is_empty() {
        text.push_str("Found no gaps and no tampering.\n");
    }

    text.push_str(&format!("Entries that agree with their backup: {verified_entries}\n"));
    if *entries_with_other_fields > 0 {
        text.push_str(&format!(
            "Of those, entries with fields on only one side, as after an upgrade: {entries_with_other_fields}\n"
        ));
    }
    if *pending_entries > 0 {
        text.push_str(&format!("Entries that are newer than the backup: {pending_entries}\n"));
    }
    text
}
