//! `bulkhead account rewind --at` and `bulkhead account undo-log`.

use super::{
    CliError, Connection, Output,
    operation::Wait,
    output::{facts, table, time},
    question::Yes,
    timers,
    who::Who,
};
use crate::{
    endpoints::{accounts, rewind},
    limits::{CHANGES_SHOWN, REWIND_WATCH_PAUSE},
    progress::{Amount, Progress},
};
use bulkhead_control_plane::http::periods::{exact, past_moment};
use bulkhead_model::{
    api::cell::{
        AskRewindPlan, BeginRewind, CancelRewind, Effect, PlannedChange, RewindCounts, RewindPlan, RewindStatus,
        RewindTarget, SetUndoDays, UndoLog,
    },
    text::{bytes, count, duration},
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
    yes: Yes,
    #[command(flatten)]
    wait: Wait,
}

/// Everything that a rewind would change.
#[derive(Debug, Default, Serialize)]
struct Preview {
    /// By kind and effect.
    counts: BTreeMap<String, BTreeMap<Effect, u64>>,
    /// The first changes of each kind and effect.
    examples: Vec<PlannedChange>,
    compared: u64,
}

impl RewindOptions {
    /// Returns `None` if neither `--at` nor `--cancel` is specified.
    pub async fn run(self, api: &Connection, account: &Who) -> Result<Option<Output>, CliError> {
        if self.cancel {
            return cancel(api, account).await.map(Some);
        }
        let (Self { at: Some(at), bucket, prefix, show, yes, wait, .. }, env) = (self, Env::system()) else {
            return Ok(None);
        };
        let at = past_moment("--at", &at, env.clock.wall()).map_err(CliError::Refused)?;
        let target = RewindTarget { at, bucket, prefix };
        if show || yes.asks() {
            let preview = preview(api, account, &target).await?;
            if show {
                return Ok(Some(Output::new(preview_text(&preview, &target), &preview)));
            }
            yes.ask(&preview_text(&preview, &target))?;
        }
        let id = u32::try_from(env.rng.u64() >> 32).unwrap_or_default();
        let mut log = api.send(rewind::BEGIN.of(account), &BeginRewind { target, id }).await?;
        let deadline = env.clock.now() + Duration::from_secs(wait.wait);
        let mut progress = Progress::start();
        loop {
            let Some(rewind) = log.rewind.filter(|rewind| rewind.id == id) else {
                let why = "has moved or is being rewound again, so the result of this rewind is not known";
                return Err(CliError::Refused(format!("account {account} {why}; check it with --show")));
            };
            if rewind.ended.is_some() || env.clock.now() >= deadline {
                let is_incomplete = rewind.counts.failed > 0 || rewind.ended.is_none() && wait.wait > 0;
                return Ok(Some(report(api, account, &rewind).await.ending_with(is_incomplete.into())));
            }
            let compared = count(rewind.counts.compared, "key");
            progress.update(&format!("Rewinding {account}: {compared} compared"), Amount::Unknown);
            tokio::time::sleep(REWIND_WATCH_PAUSE).await;
            log = api.call(rewind::UNDO_LOG.of(account)).await.map_err(|error| {
                CliError::Refused(format!(
                    "the rewind has started, but its result is not known: {error}\nCheck it with `bulkhead account undo-log {account}`."
                ))
            })?;
        }
    }
}

async fn cancel(api: &Connection, account: &Who) -> Result<Output, CliError> {
    let log = api.call(rewind::UNDO_LOG.of(&account)).await?;
    let Some(last) = log.rewind else {
        return Err(CliError::Refused(format!("account {account} has no rewind to cancel")));
    };
    let rewind = api.send(rewind::CANCEL.of(&account), &CancelRewind { id: last.id }).await?;
    let output = report(api, account, &rewind).await;
    if rewind.cancelled {
        return Ok(output);
    }
    Ok(output.and("Nothing was cancelled because the rewind had already finished.\n").ending_with(1))
}

/// What a rewind has done, and the timers that it has paused or restarted.
async fn report(api: &Connection, account: &Who, rewind: &RewindStatus) -> Output {
    let timers = match api.call(accounts::SHOW.of(&account)).await {
        Ok(known) => timers::notice(api, vec![known.account_id]).await,
        Err(error) => {
            format!("Could not list paused lifecycle rules: {error}. Run `bulkhead account timers {account}`.\n")
        }
    };
    Output::new(facts(&rewind_facts(rewind, account)) + &timers, rewind)
}

async fn preview(api: &Connection, account: &Who, target: &RewindTarget) -> Result<Preview, CliError> {
    let mut preview = Preview::default();
    let mut asked = AskRewindPlan { target: target.clone(), from: None };
    loop {
        let RewindPlan { changes, compared, next } = api.send(rewind::PLAN.of(account), &asked).await?;
        preview.compared += compared;
        for change in changes {
            let count = preview.counts.entry(change.kind.clone()).or_default().entry(change.effect).or_default();
            *count += 1;
            preview.examples.extend((*count <= CHANGES_SHOWN).then_some(change));
        }
        asked.from = next;
        if asked.from.is_none() {
            return Ok(preview);
        }
    }
}

fn preview_text(preview: &Preview, target: &RewindTarget) -> String {
    let mut rows = Vec::new();
    for (kind, effects) in &preview.counts {
        for (effect, count) in effects {
            let verb = match effect {
                Effect::BringBack => "restore",
                Effect::Revert => "revert",
                Effect::Delete => "delete",
            };
            let examples = preview.examples.iter().filter(|one| (&one.kind, one.effect) == (kind, *effect));
            // Tenants choose these names, so control characters are escaped.
            let names: Vec<_> = examples.map(|one| one.name.escape_debug().to_string()).collect();
            let more = if *count > CHANGES_SHOWN { ", …" } else { "" };
            rows.push([verb.to_owned(), kind.clone(), count.to_string(), names.join(", ") + more]);
        }
    }
    let changes = table(["action", "kind", "count", "names"], rows, "Nothing would change.");
    let deletes_users = preview.counts.get("user").is_some_and(|effects| effects.contains_key(&Effect::Delete));
    let warning =
        if deletes_users { "The access keys of deleted users are lost, even if you undo the rewind.\n" } else { "" };
    format!("Rewind to {} ({} compared):\n{changes}{warning}", time(target.at), count(preview.compared, "key"))
}

fn rewind_facts(rewind: &RewindStatus, account: &Who) -> Vec<(&'static str, String)> {
    let RewindStatus { target: RewindTarget { at, bucket, prefix }, began, ended, counts, failures, .. } = rewind;
    let RewindCounts { compared, restored, deleted, buckets, identities, failed } = counts;
    let option =
        |name, value: &Option<String>| value.as_ref().map(|value| format!(" --{name} {value:?}")).unwrap_or_default();
    let part = option("bucket", bucket) + &option("prefix", prefix);
    let state = match ended {
        Some(ended) => {
            let how = if rewind.cancelled { "cancelled" } else { "finished" };
            format!("{how} after {}", duration(Duration::from_millis(ended.0.saturating_sub(began.0))))
        }
        None => format!(
            "running; check it with `bulkhead account undo-log {account}`, or stop it with `bulkhead account rewind {account} --cancel`"
        ),
    };
    let mut lines = vec![
        ("rewind", format!("to {}{part}, {state}", time(*at))),
        ("objects", format!("{restored} restored, {deleted} deleted ({} compared)", count(compared, "key"))),
        ("bucket settings", format!("{} changed", count(buckets, "bucket"))),
        ("identities", format!("{identities} changed (users, groups, roles and policies)")),
    ];
    lines.extend(failures.iter().map(|why| ("not rewound", why.clone())));
    let untold = failed.saturating_sub(failures.len() as u64);
    lines.extend((untold > 0).then(|| ("not rewound", format!("{untold} more"))));
    lines.extend(
        (*identities > 0).then(|| ("irreversible", "any user that the rewind deleted has lost its access keys".into())),
    );
    lines.push(("to undo it", format!("bulkhead account rewind {account} --at {}{part}", exact(*began))));
    lines
}

/// Shows an account's undo log, after setting its retention if `days` is specified.
pub async fn undo_log(
    api: &Connection,
    account: &Who,
    days: Option<SetUndoDays>,
    yes: Yes,
) -> Result<Output, CliError> {
    let mut log = api.call(rewind::UNDO_LOG.of(account)).await?;
    if let Some(wanted) = days {
        if log.records > 0 && wanted.days.is_none_or(|days| days < log.days) {
            yes.ask(&format!(
                "{}\nThis permanently deletes records that are older than the new retention period.",
                log_text(&log, account)
            ))?;
        }
        log = api.send(rewind::SET_UNDO_DAYS.of(account), &wanted).await?;
    }
    Ok(Output::new(log_text(&log, account), &log))
}

/// The value of `--days`.
pub fn days(text: &str) -> Result<SetUndoDays, &'static str> {
    let days = (text != "default").then(|| text.parse()).transpose();
    days.map(|days| SetUndoDays { days }).map_err(|_| "expected a number of days, or `default`")
}

fn log_text(log: &UndoLog, account: &Who) -> String {
    let whose = if log.is_default { " (default from the setting cell.undo-days)" } else { "" };
    let mut lines = vec![
        ("retention", format!("{}{whose}", count(log.days, "day"))),
        ("earliest rewind", log.earliest.map_or_else(|| "none (the undo log is disabled)".into(), exact)),
        (
            "size",
            format!("{} of overwritten and deleted objects in {}", bytes(log.bytes), count(log.records, "record")),
        ),
    ];
    lines.extend(log.shortened_at.map(|at| ("last shortened", format!("{}, because the cell was full", time(at)))));
    lines.extend(log.rewind.iter().flat_map(|rewind| rewind_facts(rewind, account)));
    facts(&lines)
}
