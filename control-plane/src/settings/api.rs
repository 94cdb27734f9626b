//! `/v1/settings`: reads and changes settings, and serves them to routers and cells.
//!
//! Values are validated here, against the settings of this build, because the control plane nodes that apply a change
//! may run other builds.

use super::{
    plan::cell_health,
    record::SettingRecord,
    rules::{self, next_step},
};
use crate::{
    context::Context,
    directory::{
        command::{self, Command},
        read,
    },
    http::{
        error::{ApiResult, HttpError},
        extract::{self, JsonBody, QueryParams},
        routes::Routes,
    },
    limits::{BAKE_SECONDS_DEFAULT, BAKE_SECONDS_MAX, BAKE_SECONDS_MIN, SETTINGS_LONG_POLL_CELLS_MIN},
    routing::publisher::RoutingPublisher,
};
use axum::{
    Extension, Json,
    extract::{Path, State},
};
use bulkhead_api::{RollBackSetting, SetSetting, Setting, SettingTarget, endpoints::settings as endpoints};
use bulkhead_model::{
    CellId,
    api::control_plane::ProcessSettings,
    settings::{self, ALL_SETTINGS, ScopedSettingValues, SettingReader, SettingValue},
};
use bulkhead_raft_store::View;
use bulkhead_service::limits::SETTINGS_LONG_POLL_WAIT;
use http::StatusCode;
use serde::Deserialize;
use std::sync::Arc;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::LIST, list)
        .add(endpoints::SHOW, show)
        .add(endpoints::SET, set)
        .add(endpoints::ROLL_BACK, roll_back)
        .add(endpoints::GET_FOR_PROCESS, settings_for_process)
}

pub async fn list(State(cx): State<Context>) -> ApiResult<Vec<Setting>> {
    let view = cx.directory.linearizable_view().await?;
    ALL_SETTINGS.into_iter().map(|setting| describe_setting(&cx, &view, setting)).collect::<Result<_, _>>().map(Json)
}

pub async fn show(State(cx): State<Context>, Path(name): Path<String>) -> ApiResult<Setting> {
    let setting = find_setting(&name)?;
    describe_setting(&cx, &cx.directory.linearizable_view().await?, setting).map(Json)
}

pub async fn set(
    State(cx): State<Context>,
    Extension(publisher): Extension<Arc<RoutingPublisher>>,
    Path(name): Path<String>,
    JsonBody(request): JsonBody<SetSetting>,
) -> Result<(StatusCode, Json<Setting>), HttpError> {
    let setting = find_setting(&name)?;
    let SetSetting { value, percent_overrides, target, expected_version, bake_seconds } = request;
    let new_value = match value {
        Some(value) => Some(SettingValue { value, percent_overrides }),
        None if percent_overrides.is_empty() => None,
        None => {
            return Err(HttpError::bad_request(format!(
                "setting {name} for a share of accounts also requires a value for all other accounts"
            )));
        }
    };

    if let Some(value) = &new_value {
        setting.check(value).map_err(HttpError::bad_request)?;
    }
    if matches!(&target, SettingTarget::OrderedCells(cells) if cells.is_empty()) {
        return Err(HttpError::bad_request("a wave needs at least one cell"));
    }

    let bake_seconds = bake_seconds.unwrap_or(BAKE_SECONDS_DEFAULT);
    if bake_seconds != 0 && !(BAKE_SECONDS_MIN..=BAKE_SECONDS_MAX).contains(&bake_seconds) {
        return Err(HttpError::bad_request(format!(
            "bake_seconds is {bake_seconds}, but must be {BAKE_SECONDS_MIN} to {BAKE_SECONDS_MAX}, or 0 to change all \
             at once"
        )));
    }

    if setting.requires_expected_version && expected_version.is_none() {
        let version =
            super::read::setting(&cx.directory.linearizable_view().await?, &name)?.unwrap_or_default().version;
        return Err(HttpError::unprocessable(format!(
            "{name} is critical, so the change requires --expected-version (expected_version in the API); it is at \
             version {version}"
        )));
    }

    let change = command::SetSetting { setting: name, target, to: new_value, expected_version, bake_seconds };
    publisher.ensure_generation_started(&cx.directory).await?;
    cx.directory.propose(Command::SetSetting(change)).await?;
    Ok((StatusCode::ACCEPTED, wake_controllers_and_describe(&cx, setting).await?))
}

pub async fn roll_back(
    State(cx): State<Context>,
    Extension(publisher): Extension<Arc<RoutingPublisher>>,
    Path(name): Path<String>,
    JsonBody(RollBackSetting { expected_version }): JsonBody<RollBackSetting>,
) -> ApiResult<Setting> {
    let setting = find_setting(&name)?;
    publisher.ensure_generation_started(&cx.directory).await?;
    cx.directory.propose(Command::RollBackSetting { setting: name, expected_version, reason: None }).await?;
    wake_controllers_and_describe(&cx, setting).await
}

/// Wakes the controllers, and returns the current state of the setting.
async fn wake_controllers_and_describe(cx: &Context, setting: &settings::Setting) -> ApiResult<Setting> {
    cx.controller_wakeup.notify_waiters();
    describe_setting(cx, &cx.directory.linearizable_view().await?, setting).map(Json)
}

fn find_setting(name: &str) -> Result<&'static settings::Setting, HttpError> {
    settings::find_setting(name).ok_or_else(|| {
        let names: Vec<&str> = ALL_SETTINGS.into_iter().map(|setting| setting.name).collect();
        HttpError::not_found(format!("setting {name:?} not found; available settings: {}", names.join(", ")))
    })
}

fn describe_setting(cx: &Context, view: &View, setting: &settings::Setting) -> Result<Setting, HttpError> {
    let record = super::read::setting(view, setting.name)?.unwrap_or_default();
    let SettingRecord { version, configured, rollout, history, last_change_description: change_description } = record;
    let next_step_text = match &rollout {
        None => "nothing".to_owned(),
        Some(rollout) => {
            let cells: std::collections::HashMap<CellId, _> = read::cells(view)?.into_iter().collect();
            next_step(rollout, cx.env.clock.wall_time(), |id| cell_health(cells.get(id), id, &cx.cell_monitor))
                .to_string()
        }
    };

    Ok(Setting {
        name: setting.name.to_owned(),
        description: setting.description.to_owned(),
        allowed_values: setting.kind.to_string(),
        default: setting.kind.default_value(),
        critical: setting.requires_expected_version,
        version,
        values: configured,
        rollout,
        history,
        last_change_description: change_description,
        next_step: next_step_text,
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SettingsQuery {
    #[serde(rename = "known")]
    known_version: u64,
    cell: Option<String>,
    #[serde(default)]
    wait: bool,
}

/// Returns the settings for a router or a cell. Reads this node's local state, which may be stale, so callers reject
/// versions older than the one they have.
pub async fn settings_for_process(
    State(cx): State<Context>,
    Extension(publisher): Extension<Arc<RoutingPublisher>>,
    QueryParams(SettingsQuery { known_version, cell, wait }): QueryParams<SettingsQuery>,
) -> ApiResult<ProcessSettings> {
    let cell: Option<CellId> = cell.as_deref().map(extract::parse_id).transpose()?;
    cell.iter().try_for_each(crate::http::machines::require_cell)?;
    if wait {
        let stop_token = cx.env.tasks.stop_token();
        stop_token
            .run_until_cancelled(tokio::time::timeout(
                SETTINGS_LONG_POLL_WAIT,
                publisher.wait_for_settings_change(known_version),
            ))
            .await;
    }

    let view = cx.directory.local_view();
    let long_poll = read::meta(&view)?.cell_count >= SETTINGS_LONG_POLL_CELLS_MIN;
    let version = read::version_generation(&view)?.published_version(read::settings_version(&view)?);
    let response_without_values = ProcessSettings { version, long_poll, ..ProcessSettings::default() };

    // During a recovery of the directory, a cell receives the settings in `values_during_recovery` instead of
    // `scoped_values`, and then applies only some of them. The recovery restores `cell.undo-days` only at its end, and
    // until then the directory's value could make a cell delete undo logs.
    let is_cell_during_recovery = cell.is_some() && read::is_on_hold(&view)?;
    let has_update = if is_cell_during_recovery {
        cx.directory_verification.routing_blocker(&cx.directory)?.is_none()
    } else {
        version != known_version
    };
    if !has_update {
        return Ok(Json(response_without_values));
    }

    // A cell also receives the settings that routers read, because they apply to its cell endpoint too.
    let is_relevant = |name: &str| {
        settings::find_setting(name).is_some_and(|setting| cell.is_some() || setting.read_by == SettingReader::Routers)
    };
    let records = super::read::settings(&view)?.into_iter().filter(|(name, _)| is_relevant(name));

    let values_for_caller = |record: &SettingRecord| match &cell {
        Some(cell) => ScopedSettingValues {
            fleet: rules::value_for_cell(&record.configured, record.rollout.as_ref(), cell),
            ..ScopedSettingValues::default()
        },
        None => rules::values_for_routers(&record.configured, record.rollout.as_ref()),
    };

    let values_by_setting = Some(records.map(|(name, record)| (name, values_for_caller(&record))).collect());
    Ok(Json(if is_cell_during_recovery {
        ProcessSettings { values_during_recovery: values_by_setting, ..response_without_values }
    } else {
        ProcessSettings { scoped_values: values_by_setting, ..response_without_values }
    }))
}
