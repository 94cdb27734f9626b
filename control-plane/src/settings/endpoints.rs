//! The calls of this subject, as the server and the command line share them.

use crate::http::endpoint::Endpoint;
use bulkhead_model::api::control_plane::{RollBackSetting, SetSetting, Setting, SettingsFor};

pub const LIST: Endpoint<(), Vec<Setting>> =
    Endpoint::get("/v1/settings", "All settings with their values and rollouts.");
pub const SHOW: Endpoint<(), Setting, 1> = Endpoint::get("/v1/settings/{setting}", "One setting.");
pub const SET: Endpoint<SetSetting, Setting, 1> =
    Endpoint::put("/v1/settings/{setting}", "Roll out a change of a setting, in waves.").status(202);
pub const ROLL_BACK: Endpoint<RollBackSetting, Setting, 1> =
    Endpoint::post("/v1/settings/{setting}/rollback", "Roll back the current rollout, or else the last change.");
pub const FOR_MACHINES: Endpoint<(), SettingsFor> =
    Endpoint::get("/v1/settings/for", "The settings for a router or the nodes of a cell.").machines().query(&[
        ("known", "the known version; the response has no rules while it is the latest"),
        ("cell", "the cell; left out by routers"),
    ]);
