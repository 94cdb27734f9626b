//! `bulkhead account rewind --at` and `bulkhead account undo-log`.
//!
//! A rewind returns an account, bucket or prefix to an earlier time. It uses the undo log, which stores the previous
//! values of recently changed objects, settings and identities.

use super::{
    CliError, Connection, Output,
    account_ref::AccountRef,
    operation::WaitOption,
    output::{format_time, key_value_lines, render_table},
    paused_actions,
    prompt::Confirmation,
};
use crate::{
    endpoints::{accounts, rewind},
    limits::{REWIND_POLL_INTERVAL, REWIND_PREVIEW_EXAMPLES_MAX},
    progress::{Progress, ProgressAmount},
};
use bulkhead_api::periods::{format_with_millis, parse_past_time};
use bulkhead_model::{
    api::cell::{
        BeginRewind, BucketHistoryStatus, CancelRewind, PlannedChange, RewindCounts, RewindEffect, RewindPlan,
        RewindPlanRequest, RewindStatus, RewindTarget, SetBucketUndoDays, SetUndoDays, UndoLogStatus,
    },
    text::{format_bytes, format_count, format_duration},
};
use bulkhead_service::Env;
use clap::Args;
use serde::Serialize;
use std::{collections::BTreeMap, time::Duration};

#[derive(Debug, Args)]
pub struct RewindOptions {
    /// Time to rewind to, such as "2026-12-27 08:47" (UTC).
    ///
    /// For another time zone, add an offset: 2026-12-27T09:47+01:00. A time of day such as 14:05 means the most recent
    /// 14:05 UTC.
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Rewind only this bucket. Users and their policies are not changed.
    #[arg(long, requires = "at")]
    bucket: Option<String>,
    /// Rewind only objects whose keys start with this prefix. Bucket settings are not changed.
    #[arg(long, requires = "bucket")]
    prefix: Option<String>,
    /// Preview the changes without making them.
    #[arg(long, requires = "at")]
    show: bool,
    /// Stop the running rewind. Changes that it has already made are kept.
    #[arg(long, conflicts_with = "at")]
    cancel: bool,
    #[command(flatten)]
    yes: Confirmation,
    #[command(flatten)]
    wait: WaitOption,
}

/// Everything that a rewind would change.
#[derive(Debug, Default, Serialize)]
struct Preview {
    /// The number of changes, by kind of resource (such as `user`) and by what the rewind would do to it.
    counts: BTreeMap<String, BTreeMap<RewindEffect, u64>>,
    /// The first few changes of each entry in `counts`.
    examples: Vec<PlannedChange>,
    #[serde(rename = "compared")]
    compared_keys: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    without_history: Vec<String>,
}

impl RewindOptions {
    /// Previews, starts or cancels a rewind.
    pub async fn run(self, api: &Connection, account: &AccountRef) -> Result<Output, CliError> {
        let Self { at: Some(time_text), cancel: false, bucket, prefix, show, yes: confirmation, wait } = self else {
            return cancel(api, account).await;
        };
        let env = Env::system();

        let target_time = parse_past_time("--at", &time_text, env.clock.wall_time()).map_err(CliError::Failed)?;
        let target = RewindTarget { at: target_time, bucket, prefix };
        if show || confirmation.will_prompt() {
            let preview = preview(api, account, &target).await?;
            if show {
                return Ok(Output::new(format_preview(&preview, &target), &preview));
            }
            confirmation.confirm(&format_preview(&preview, &target))?;
        }

        let rewind_id = u32::try_from(env.rng.u64() >> 32).unwrap_or_default();
        let mut undo_log_status =
            api.call_with_body(rewind::START.with_ids(account), &BeginRewind { target, id: rewind_id }).await?;
        let deadline = env.clock.now() + Duration::from_secs(wait.wait);
        let mut progress = Progress::start();
        loop {
            let Some(rewind) = undo_log_status.rewind.filter(|rewind| rewind.id == rewind_id) else {
                let reason = "has moved or is being rewound again, so the result of this rewind is not known";
                return Err(CliError::Failed(format!("account {account} {reason}; check it with --show")));
            };

            if rewind.finished_at.is_some() || env.clock.now() >= deadline {
                let is_incomplete = rewind.counts.failed > 0 || rewind.finished_at.is_none() && wait.wait > 0;
                return Ok(report_rewind(api, account, &rewind).await.with_exit_status(is_incomplete.into()));
            }

            let compared_keys = format_count(rewind.counts.compared, "key");
            progress.update(&format!("Rewinding {account}: {compared_keys} compared"), ProgressAmount::Unknown);
            tokio::time::sleep(REWIND_POLL_INTERVAL).await;
            undo_log_status = api.call(rewind::UNDO_LOG.with_ids(account)).await.map_err(|error| {
                CliError::Failed(format!(
                    "the rewind has started, but its result is not known: {error}\nCheck it with `bulkhead account \
                     undo-log {account}`."
                ))
            })?;
        }
    }
}

async fn cancel(api: &Connection, account: &AccountRef) -> Result<Output, CliError> {
    let undo_log_status = api.call(rewind::UNDO_LOG.with_ids(&account)).await?;
    let Some(last_rewind) = undo_log_status.rewind else {
        return Err(CliError::Failed(format!("account {account} has no rewind to cancel")));
    };
    let rewind = api.call_with_body(rewind::CANCEL.with_ids(&account), &CancelRewind { id: last_rewind.id }).await?;
    let output = report_rewind(api, account, &rewind).await;
    if rewind.cancelled {
        return Ok(output);
    }
    Ok(output.append_text("Nothing was cancelled because the rewind had already finished.\n").with_exit_status(1))
}

/// Reports the changes that a rewind has made, and the lifecycle rules and scheduled KMS key deletions that it has
/// paused or restarted.
async fn report_rewind(api: &Connection, account: &AccountRef, rewind: &RewindStatus) -> Output {
    let paused_actions_text = match api.call(accounts::SHOW.with_ids(&account)).await {
        Ok(details) => paused_actions::paused_actions_notice(api, vec![details.account_id]).await,
        Err(error) => {
            format!("Could not list paused lifecycle rules: {error}. Run `bulkhead account timers {account}`.\n")
        }
    };
    Output::new(key_value_lines(&rewind_summary_rows(rewind, account)) + &paused_actions_text, rewind)
}

async fn preview(api: &Connection, account: &AccountRef, target: &RewindTarget) -> Result<Preview, CliError> {
    let mut preview = Preview::default();
    let mut request = RewindPlanRequest { target: target.clone(), from: None };
    loop {
        let RewindPlan { changes, compared, next, without_history } =
            api.call_with_body(rewind::PLAN.with_ids(account), &request).await?;
        preview.compared_keys += compared;
        preview.without_history.extend(without_history);
        for change in changes {
            let count = preview.counts.entry(change.kind.clone()).or_default().entry(change.effect).or_default();
            *count += 1;
            preview.examples.extend((*count <= REWIND_PREVIEW_EXAMPLES_MAX).then_some(change));
        }

        request.from = next;
        if request.from.is_none() {
            return Ok(preview);
        }
    }
}

fn format_preview(preview: &Preview, target: &RewindTarget) -> String {
    preview.examples.iter().for_each(|change| crate::wording::keep(&change.name));
    let mut rows = Vec::new();
    for (kind, effects) in &preview.counts {
        for (effect, count) in effects {
            let verb = match effect {
                RewindEffect::Recreate => "restore",
                RewindEffect::Revert => "revert",
                RewindEffect::Delete => "delete",
            };

            let examples = preview.examples.iter().filter(|change| (&change.kind, change.effect) == (kind, *effect));
            // Tenants choose these names, so escape them to keep control characters from reaching the operator's
            // terminal.
            let names: Vec<_> = examples.map(|change| change.name.escape_debug().to_string()).collect();
            let ellipsis = if *count > REWIND_PREVIEW_EXAMPLES_MAX { ", …" } else { "" };
            rows.push([verb.to_owned(), kind.clone(), count.to_string(), names.join(", ") + ellipsis]);
        }
    }

    let changes = render_table(["action", "kind", "count", "names"], rows, "Nothing would change.");
    let deletes_users = preview.counts.get("user").is_some_and(|effects| effects.contains_key(&RewindEffect::Delete));
    let warning =
        if deletes_users { "The access keys of deleted users are lost, even if you undo the rewind.\n" } else { "" };
    let gaps = preview.without_history.iter().fold(String::new(), |text, gap| text + "Would not rewind " + gap + ".\n");
    format!(
        "Rewind to {} ({} compared):\n{changes}{gaps}{warning}",
        format_time(target.at),
        format_count(preview.compared_keys, "key")
    )
}

fn rewind_summary_rows(rewind: &RewindStatus, account: &AccountRef) -> Vec<(&'static str, String)> {
    let RewindStatus {
        target: RewindTarget { at: target_time, bucket, prefix },
        started_at,
        finished_at,
        counts,
        failures,
        ..
    } = rewind;

    let RewindCounts { compared, restored, deleted, buckets, identities, failed } = counts;
    let format_flag =
        |name, value: &Option<String>| value.as_ref().map(|value| format!(" --{name} {value:?}")).unwrap_or_default();
    let scope_flags = format_flag("bucket", bucket) + &format_flag("prefix", prefix);
    let state = match finished_at {
        Some(finished_at) => {
            let outcome = if rewind.cancelled { "cancelled" } else { "finished" };
            format!(
                "{outcome} after {}",
                format_duration(Duration::from_millis(finished_at.0.saturating_sub(started_at.0)))
            )
        }
        None => format!(
            "running; check it with `bulkhead account undo-log {account}`, or stop it with `bulkhead account rewind \
             {account} --cancel`"
        ),
    };

    let mut lines = vec![
        ("rewind", format!("to {}{scope_flags}, {state}", format_time(*target_time))),
        ("objects", format!("{restored} restored, {deleted} deleted ({} compared)", format_count(compared, "key"))),
        ("bucket settings", format!("{} changed", format_count(buckets, "bucket"))),
        ("identities", format!("{identities} changed (users, groups, roles and policies)")),
    ];

    lines.extend(failures.iter().map(|reason| ("not rewound", reason.clone())));
    let unlisted_failures = failed.saturating_sub(failures.len() as u64);
    lines.extend((unlisted_failures > 0).then(|| ("not rewound", format!("{unlisted_failures} more"))));
    lines.extend(
        (*identities > 0).then(|| ("irreversible", "any user that the rewind deleted has lost its access keys".into())),
    );

    lines.push((
        "to undo it",
        format!("bulkhead account rewind {account} --at {}{scope_flags}", format_with_millis(*started_at)),
    ));
    lines
}

/// Shows an account's undo log, after setting its retention, or that of `bucket`, if `retention_request` is specified.
pub async fn undo_log(
    api: &Connection,
    account: &AccountRef,
    retention_request: Option<SetUndoDays>,
    bucket: Option<String>,
    confirmation: Confirmation,
) -> Result<Output, CliError> {
    let mut undo_log_status = api.call(rewind::UNDO_LOG.with_ids(account)).await?;
    if let Some(request) = retention_request {
        let may_shorten = request.days.map_or(bucket.is_none(), |days| days < undo_log_status.days);
        if undo_log_status.records > 0 && may_shorten {
            confirmation.confirm(&format!(
                "{}\nThis permanently deletes records that are older than the new retention period.",
                format_undo_log(&undo_log_status, account)
            ))?;
        }
        undo_log_status = match bucket {
            Some(bucket) => {
                let request = SetBucketUndoDays { bucket, days: request.days };
                api.call_with_body(rewind::SET_BUCKET_UNDO_DAYS.with_ids(account), &request).await?
            }
            None => api.call_with_body(rewind::SET_UNDO_DAYS.with_ids(account), &request).await?,
        };
    }

    Ok(Output::new(format_undo_log(&undo_log_status, account), &undo_log_status))
}

/// Parses the value of `--days`.
pub fn parse_days(text: &str) -> Result<SetUndoDays, &'static str> {
    let days = (text != "default").then(|| text.parse()).transpose();
    days.map(|days| SetUndoDays { days }).map_err(|_| "expected a number of days, or `default`")
}

fn format_undo_log(undo_log_status: &UndoLogStatus, account: &AccountRef) -> String {
    let default_note = if undo_log_status.is_default { " (default from the setting cell.undo-days)" } else { "" };
    let mut lines = vec![
        ("retention", format!("{}{default_note}", format_count(undo_log_status.days, "day"))),
        (
            "earliest rewind",
            undo_log_status.earliest.map_or_else(|| "none (the undo log is disabled)".into(), format_with_millis),
        ),
        (
            "size",
            format!(
                "{} of overwritten and deleted objects in {}",
                format_bytes(undo_log_status.bytes),
                format_count(undo_log_status.records, "record")
            ),
        ),
    ];

    lines.extend(undo_log_status.shortened_at.map(|shortened_at| {
        let effect = if undo_log_status.is_shortened { "; it covers less than its retention period" } else { "" };
        ("last shortened", format!("{}, for lack of space{effect}", format_time(shortened_at)))
    }));

    lines.extend(undo_log_status.buckets.iter().map(|status| ("bucket", format_bucket_history(status))));
    lines.extend(undo_log_status.rewind.iter().flat_map(|rewind| rewind_summary_rows(rewind, account)));
    key_value_lines(&lines)
}

fn format_bucket_history(status: &BucketHistoryStatus) -> String {
    let details = [
        status.days.map(|days| format!("keeps {}", format_count(days, "day"))),
        (status.erasures > 0).then(|| format_count(status.erasures, "erasure")),
        status.is_deleting.then(|| "records are being deleted".to_owned()),
    ];
    format!("{}: {}", status.bucket, details.into_iter().flatten().collect::<Vec<_>>().join(", "))
}
