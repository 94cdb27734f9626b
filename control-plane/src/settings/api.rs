//! `/v1/settings`: reads and changes settings, and serves them to routers and cells.
//!
//! Values are validated here, against the settings of this build, because the replicas that apply a change may run other builds.

use super::{
    endpoints,
    plan::look,
    record::SettingRecord,
    rules::{self, next},
};
use crate::{
    context::Context,
    directory::{
        command::{self, Command},
        read,
    },
    http::{
        error::{Failure, Reply},
        extract::{self, Body, Params},
        routes::Routes,
    },
    limits::{BAKE_SECONDS, BAKE_SECONDS_MAX, BAKE_SECONDS_MIN, LONG_POLL_CELLS},
    routing::publisher::Publisher,
};
use axum::{
    Extension, Json,
    extract::{Path, State},
};
use bulkhead_api::{RollBackSetting, SetSetting, Setting, Target};
use bulkhead_model::{
    CellId,
    api::control_plane::SettingsFor,
    settings::{self, KNOWN, Reader, Rule, SettingValue},
};
use bulkhead_replica::View;
use bulkhead_service::limits::SETTINGS_WAIT;
use http::StatusCode;
use serde::Deserialize;
use std::sync::Arc;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::LIST, list)
        .add(endpoints::SHOW, show)
        .add(endpoints::SET, set)
        .add(endpoints::ROLL_BACK, roll_back)
        .add(endpoints::FOR_MACHINES, for_machines)
}

pub async fn list(State(cx): State<Context>) -> Reply<Vec<Setting>> {
    let view = cx.directory.view().await?;
    KNOWN.into_iter().map(|setting| one(&cx, &view, setting)).collect::<Result<_, _>>().map(Json)
}

pub async fn show(State(cx): State<Context>, Path(name): Path<String>) -> Reply<Setting> {
    let setting = known(&name)?;
    one(&cx, &cx.directory.view().await?, setting).map(Json)
}

pub async fn set(
    State(cx): State<Context>,
    Extension(publisher): Extension<Arc<Publisher>>,
    Path(name): Path<String>,
    Body(wanted): Body<SetSetting>,
) -> Result<(StatusCode, Json<Setting>), Failure> {
    let setting = known(&name)?;
    let SetSetting { value, shares, target, expected_version, bake_seconds } = wanted;
    let to = match value {
        Some(value) => Some(SettingValue { value, shares }),
        None if shares.is_empty() => None,
        None => {
            return Err(Failure::invalid(format!(
                "setting {name} for a share of accounts also requires a value for all other accounts"
            )));
        }
    };
    if let Some(held) = &to {
        setting.check(held).map_err(Failure::invalid)?;
    }
    if matches!(&target, Target::Wave(cells) if cells.is_empty()) {
        return Err(Failure::invalid("a wave needs at least one cell"));
    }
    let bake_seconds = bake_seconds.unwrap_or(BAKE_SECONDS);
    if bake_seconds != 0 && !(BAKE_SECONDS_MIN..=BAKE_SECONDS_MAX).contains(&bake_seconds) {
        return Err(Failure::invalid(format!(
            "bake_seconds is {bake_seconds}, but must be {BAKE_SECONDS_MIN} to {BAKE_SECONDS_MAX}, or 0 to change all at once"
        )));
    }
    if setting.critical && expected_version.is_none() {
        let version = super::read::setting(&cx.directory.view().await?, &name)?.unwrap_or_default().version;
        return Err(Failure::refused(format!(
            "{name} is critical, so the change requires --expected-version (expected_version in the API); it is at version {version}"
        )));
    }
    let change = command::SetSetting { setting: name, target, to, expected: expected_version, bake_seconds };
    publisher.begin_generation(&cx.directory).await?;
    cx.directory.propose(Command::SetSetting(change)).await?;
    Ok((StatusCode::ACCEPTED, done(&cx, setting).await?))
}

pub async fn roll_back(
    State(cx): State<Context>,
    Extension(publisher): Extension<Arc<Publisher>>,
    Path(name): Path<String>,
    Body(RollBackSetting { expected_version: expected }): Body<RollBackSetting>,
) -> Reply<Setting> {
    let setting = known(&name)?;
    publisher.begin_generation(&cx.directory).await?;
    cx.directory.propose(Command::RollBackSetting { setting: name, expected, why: None }).await?;
    done(&cx, setting).await
}

/// Wakes the controllers, and returns the setting.
async fn done(cx: &Context, setting: &settings::Setting) -> Reply<Setting> {
    cx.wake.notify_waiters();
    one(cx, &cx.directory.view().await?, setting).map(Json)
}

fn known(name: &str) -> Result<&'static settings::Setting, Failure> {
    settings::known(name).ok_or_else(|| {
        let names: Vec<&str> = KNOWN.into_iter().map(|setting| setting.name).collect();
        Failure::not_found(format!("setting {name:?} not found; available settings: {}", names.join(", ")))
    })
}

fn one(cx: &Context, view: &View, setting: &settings::Setting) -> Result<Setting, Failure> {
    let record = super::read::setting(view, setting.name)?.unwrap_or_default();
    let SettingRecord { version, said, rollout, history, note } = record;
    let next = match &rollout {
        None => "nothing".to_owned(),
        Some(rollout) => {
            let cells: std::collections::HashMap<CellId, _> = read::cells(view)?.into_iter().collect();
            next(rollout, cx.env.clock.wall(), |id| look(cells.get(id), id, &cx.watch)).to_string()
        }
    };
    Ok(Setting {
        name: setting.name.to_owned(),
        about: setting.about.to_owned(),
        allowed: setting.kind.to_string(),
        default: setting.kind.default(),
        critical: setting.critical,
        version,
        said,
        rollout,
        history,
        note,
        next,
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Asked {
    known: u64,
    cell: Option<String>,
    #[serde(default)]
    wait: bool,
}

/// Reads this node's own state, which may be stale: callers reject versions older than the one they have.
pub async fn for_machines(
    State(cx): State<Context>,
    Extension(publisher): Extension<Arc<Publisher>>,
    Params(Asked { known, cell, wait }): Params<Asked>,
) -> Reply<SettingsFor> {
    let cell: Option<CellId> = cell.as_deref().map(extract::id).transpose()?;
    if wait {
        let stopping = cx.env.tasks.stopping();
        stopping.run_until_cancelled(tokio::time::timeout(SETTINGS_WAIT, publisher.settings_changed(known))).await;
    }
    let view = cx.directory.local_view();
    let long_poll = read::meta(&view)?.cells >= LONG_POLL_CELLS;
    let version = read::generation(&view)?.published(read::settings_version(&view)?);
    let unchanged = SettingsFor { version, long_poll, ..SettingsFor::default() };
    // A recovery restores `cell.undo-days` only at its end. Until then, the directory's value could make a cell delete undo logs.
    let is_held_back = cell.is_some() && read::is_on_hold(&view)?;
    let has_news = if is_held_back { cx.trust.doubt(&cx.directory)?.is_none() } else { version != known };
    if !has_news {
        return Ok(Json(unchanged));
    }

    // Nodes also get the routers' settings, which apply to their cell endpoints.
    let is_read =
        |name: &str| settings::known(name).is_some_and(|setting| cell.is_some() || setting.reader == Reader::Routers);
    let records = super::read::settings(&view)?.into_iter().filter(|(name, _)| is_read(name));
    let rule = |record: &SettingRecord| match &cell {
        Some(cell) => Rule { fleet: rules::of_cell(&record.said, record.rollout.as_ref(), cell), ..Rule::default() },
        None => rules::of_fleet(&record.said, record.rollout.as_ref()),
    };
    let rules = Some(records.map(|(name, record)| (name, rule(&record))).collect());
    Ok(Json(if is_held_back {
        SettingsFor { held_back: rules, ..unchanged }
    } else {
        SettingsFor { rules, ..unchanged }
    }))
}
