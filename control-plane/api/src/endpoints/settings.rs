//! API endpoints for settings.

use crate::{RollBackSetting, SetSetting, Setting};
use bulkhead_model::api::{control_plane::ProcessSettings, typed_endpoint::Endpoint};

pub const LIST: Endpoint<(), Vec<Setting>> =
    Endpoint::get("/v1/settings", "List settings with their values and rollouts.");
pub const SHOW: Endpoint<(), Setting, 1> = Endpoint::get("/v1/settings/{setting}", "Get a setting.");
pub const SET: Endpoint<SetSetting, Setting, 1> =
    Endpoint::put("/v1/settings/{setting}", "Change a setting and roll it out in waves.").with_status(202);
pub const ROLL_BACK: Endpoint<RollBackSetting, Setting, 1> = Endpoint::post(
    "/v1/settings/{setting}/rollback",
    "Roll back the running rollout, or the last change if none is running.",
);
pub const GET_FOR_PROCESS: Endpoint<(), ProcessSettings> =
    Endpoint::get("/v1/settings/for", "Get the settings for a router or a cell's nodes.")
        .allow_machine_token()
        .with_query_params(&[
            ("known", "the version that the caller already has; the response omits the rules if it is current"),
            ("cell", "the caller's cell; routers omit it"),
            ("wait", "true to wait up to 20 seconds for a change"),
        ]);
