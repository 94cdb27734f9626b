//! Definitions of the API endpoints for hosts and supervisors.

use crate::hosts::{
    WorkerRole,
    protocol::{
        EnrolRequest, EnrolResponse, Host, HostReport, HostRoles, InviteResponse, JoinRequirements,
        JoinRequirementsRequest, RegisterServerRequest, RegisterServerResponse, ReportResponse, ServerDesiredState,
        ServerReport,
    },
};
use bulkhead_model::{Az, api::typed_endpoint::Endpoint};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const INVITE: Endpoint<InviteRequest, InviteResponse> =
    Endpoint::post("/v1/invitations", "Invite a machine to become a host. The token is shown only once.")
        .require_admin()
        .with_status(201);
pub const LIST: Endpoint<(), Vec<Host>> = Endpoint::get("/v1/hosts", "List hosts.");
pub const SHOW: Endpoint<(), Host, 1> = Endpoint::get("/v1/hosts/{host}", "Get a host.");
pub const REMOVE: Endpoint<(), (), 1> =
    Endpoint::delete("/v1/hosts/{host}", "Remove a host that runs no cell nodes.").require_admin();
pub const REPLACE: Endpoint<ReplaceHostRequest, InviteResponse, 1> = Endpoint::post(
    "/v1/hosts/{host}/replace",
    "Invite a machine to take over the host's roles and nodes. The token is shown only once.",
)
.require_admin()
.with_status(201);
pub const REVOKE: Endpoint<(), Host, 1> =
    Endpoint::post("/v1/hosts/{host}/revoke", "Make the fleet refuse the host's token and certificate permanently.")
        .require_admin()
        .with_query_params(&[("force", "if true, revoke the host even if a cell cannot do without it")]);
pub const REVOKE_MACHINE: Endpoint<(), (), 1> = Endpoint::post(
    "/v1/machines/{address}/revocation",
    "Make the fleet refuse the certificates of a machine that Terraform created.",
)
.require_admin()
.with_status(204)
.with_query_params(&[("force", "if true, revoke a node even if its cell cannot do without it")]);
pub const MACHINE_REVOCATION: Endpoint<(), RevocationProgress, 1> =
    Endpoint::get("/v1/machines/{address}/revocation", "List the other machines that may lack a revocation.");
pub const ADD_ROLE: Endpoint<(), Host, 2> =
    Endpoint::post("/v1/hosts/{host}/roles/{role}", "Give a host the role control-plane, router or worker.")
        .require_admin();
pub const REMOVE_ROLE: Endpoint<(), Host, 2> =
    Endpoint::delete("/v1/hosts/{host}/roles/{role}", "Remove a role from a host.").require_admin();
pub const DRAIN: Endpoint<(), Host, 1> = Endpoint::post(
    "/v1/hosts/{host}/drain",
    "Stop the host's processes as soon as it is safe. They start again after a reboot.",
);
pub const RESUME: Endpoint<(), Host, 1> =
    Endpoint::post("/v1/hosts/{host}/resume", "Return a drained host to service without a reboot.");
pub const REGISTER_SERVER: Endpoint<RegisterServerRequest, RegisterServerResponse> =
    Endpoint::put("/v1/standalone-server", "Register a standalone server. The server calls this whenever it starts.")
        .require_admin();
pub const REPORT: Endpoint<HostReport, ReportResponse> =
    Endpoint::post_with_read_access("/v1/host/report", "Report a host's status and get its desired state.")
        .hosts_only();
pub const DOWNLOAD_BUILD: Endpoint<(), (), 1> =
    Endpoint::get("/v1/host/builds/{build}", "Download a build, if this node has it.").hosts_only();
pub const SUPERVISOR_REPORT: Endpoint<ServerReport, ServerDesiredState> =
    Endpoint::post_with_read_access("/v1/servers/report", "Report a supervisor's status and get the build to run.")
        .require_admin()
        .allow_machine_token()
        .allow_workers();
pub const SUPERVISOR_DOWNLOAD_BUILD: Endpoint<(), (), 1> =
    Endpoint::get("/v1/servers/builds/{build}", "Download a build, if this node has it.")
        .require_admin()
        .allow_machine_token()
        .allow_workers();

// The next two endpoints are served on the separate port for machines that join the fleet. They check the invitation in
// the request body instead of a bearer token.
pub const JOIN_REQUIREMENTS: Endpoint<JoinRequirementsRequest, JoinRequirements> =
    Endpoint::post_with_read_access("/v1/terms", "Get the requirements for joining as a host.");
pub const ENROL: Endpoint<EnrolRequest, EnrolResponse> = Endpoint::post("/v1/enrol", "Join as a host.");

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Invite")]
pub struct InviteRequest {
    pub az: Az,
    #[serde(default)]
    pub roles: HostRoles,
    /// How long the token is valid.
    #[serde(rename = "seconds")]
    pub lifetime_seconds: u64,
    /// Also run a transfer worker. Control plane hosts always run one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<WorkerRole>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceHostRequest {
    /// How long the token is valid.
    #[serde(rename = "seconds")]
    pub lifetime_seconds: u64,
}

/// The processes that have not confirmed that they refuse all revoked machines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RevocationProgress {
    pub pending: Vec<String>,
    pub unreachable: Vec<String>,
}
