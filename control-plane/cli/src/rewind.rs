//! `bulkhead account rewind --at` and `bulkhead account undo-log`.

use bulkhead_model::text::bytes;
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
};
use bulkhead_control_plane::{
    http::periods::{exact, past_moment},
};
use bulkhead_model::api::cell::{
    AskRewindPlan, BeginRewind, CancelRewind, Effect, PlannedChange, RewindCounts, RewindPlan, RewindStatus,
    RewindTarget, SetUndoDays, UndoLog,
};
use bulkhead_service::Env;
use clap::Args;
use serde::Serialize;
use std::{collections::BTreeMap, time::Duration};

#[derive(Debug, Args)]
pub struct RewindOptions {
    /// Take the account back to this moment: 2026-12-01T14:05Z, 2026-12-01T15:05+01:00, or 14:05 for the last time that it was so late in UTC.
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Only this bucket, and no users or policies.
    #[arg(long, requires = "at")]
    bucket: Option<String>,
    /// Only objects whose keys begin with this, and no settings.
    #[arg(long, requires = "bucket")]
    prefix: Option<String>,
    /// Show what would change, and change nothing.
    #[arg(long, requires = "at")]
    show: bool,
    /// Stop the running rewind, and report what it has changed. Those changes stay.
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
    /// `None` if no moment is given.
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
        loop {
            let Some(rewind) = log.rewind.filter(|rewind| rewind.id == id) else {
                let why = "has moved or is being rewound again, so the end of this rewind is not known";
                return Err(CliError::Refused(format!("account {account} {why}: repeat the command with --show")));
            };
            if rewind.ended.is_some() || env.clock.now() >= deadline {
                let is_incomplete = rewind.counts.failed > 0 || rewind.ended.is_none() && wait.wait > 0;
                return Ok(Some(report(api, account, &rewind).await.ending_with(is_incomplete.into())));
            }
            tokio::time::sleep(REWIND_WATCH_PAUSE).await;
            log = api.call(rewind::UNDO_LOG.of(account)).await.map_err(|error| {
                CliError::Refused(format!(
                    "the rewind has started, but its result is not known: {error}\n`bulkhead account undo-log {account}` shows it."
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
    Ok(output.and("Nothing was cancelled, because the rewind had already ended.\n").ending_with(1))
}

/// What a rewind has done, and the timers that it has paused or restarted.
async fn report(api: &Connection, account: &Who, rewind: &RewindStatus) -> Output {
    let timers = match api.call(accounts::SHOW.of(&account)).await {
        Ok(known) => timers::notice(api, vec![known.account_id]).await,
        Err(error) => {
            format!("Paused lifecycle rules are not known ({error}). Run `bulkhead account timers {account}`.\n")
        }
    };
    Output::new(facts(&rewind_facts(rewind, account)) + &timers, rewind)
}

async fn preview(api: &Connection, account: &Who, target: &RewindTarget) -> Result<Preview, CliError> {
    let (mut preview, mut asked) = (Preview::default(), AskRewindPlan { target: target.clone(), from: None });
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
                Effect::BringBack => "bring back",
                Effect::Revert => "revert",
                Effect::Delete => "delete",
            };
            let examples = preview.examples.iter().filter(|one| (&one.kind, one.effect) == (kind, *effect));
            // Tenants choose these names, and a terminal must not obey them.
            let names: Vec<_> = examples.map(|one| one.name.escape_debug().to_string()).collect();
            let more = if *count > CHANGES_SHOWN { ", …" } else { "" };
            rows.push([verb.to_owned(), kind.clone(), count.to_string(), names.join(", ") + more]);
        }
    }
    let changes = table(["would", "kind", "count", "names"], rows, "Nothing would change.");
    format!("Back to {}; {} keys compared.\n{changes}", time(target.at), preview.compared)
}

fn rewind_facts(rewind: &RewindStatus, account: &Who) -> Vec<(&'static str, String)> {
    let RewindStatus { target: RewindTarget { at, bucket, prefix }, began, ended, counts, failures, .. } = rewind;
    let RewindCounts { compared, restored, deleted, buckets, identities, failed } = counts;
    let option =
        |name, value: &Option<String>| value.as_ref().map(|value| format!(" --{name} {value:?}")).unwrap_or_default();
    let part = option("bucket", bucket) + &option("prefix", prefix);
    let state = match ended {
        Some(ended) => {
            let how = if rewind.cancelled { "cancelled" } else { "ended" };
            format!("{how} after {:.1} s", Duration::from_millis(ended.0.saturating_sub(began.0)).as_secs_f64())
        }
        None => format!(
            "running; `bulkhead account undo-log {account}` shows how far it is, and `bulkhead account rewind {account} --cancel` stops it"
        ),
    };
    let mut lines = vec![
        ("rewind", format!("to {}{part}, {state}", time(*at))),
        ("objects", format!("{restored} brought back and {deleted} deleted, of {compared} keys")),
        ("settings", format!("{buckets} buckets; {identities} users, groups, roles and policies")),
    ];
    lines.extend(failures.iter().map(|why| ("not rewound", why.clone())));
    let untold = failed.saturating_sub(failures.len() as u64);
    lines.extend((untold > 0).then(|| ("not rewound", format!("{untold} more"))));
    lines.push(("to undo it", format!("bulkhead account rewind {account} --at {}{part}", exact(*began))));
    lines
}

/// Shows an account's undo log, after setting its days if they are given.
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
                "{}\nRecords that are older than the new days are deleted for good.",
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
    let whose = if log.is_default { ", from the setting cell.undo-days" } else { "" };
    let mut lines = vec![
        ("days", format!("{}{whose}", log.days)),
        ("reaches back to", log.earliest.map_or_else(|| "nothing: it is switched off".into(), exact)),
        ("keeps", format!("{} of overwritten and deleted objects, in {} records", bytes(log.bytes), log.records)),
    ];
    lines.extend(log.shortened_at.map(|at| ("shortened", format!("last at {}, because the cell was full", time(at)))));
    lines.extend(log.rewind.iter().flat_map(|rewind| rewind_facts(rewind, account)));
    facts(&lines)
}
