//! The calls of this subject, as the server and the command line share them.

use crate::{
    http::endpoint::Endpoint,
    provision::hosts::wire::{
        Answer, AskTerms, Enrol, Enrolled, Host, Invite, Invited, Report, ServerOrders, ServerReport, Terms,
    },
};

pub const INVITE: Endpoint<Invite, Invited> =
    Endpoint::post("/v1/invitations", "Invite a machine to become a host. The token is shown only once.")
        .admin()
        .status(201);
pub const LIST: Endpoint<(), Vec<Host>> = Endpoint::get("/v1/hosts", "All hosts.");
pub const SHOW: Endpoint<(), Host, 1> = Endpoint::get("/v1/hosts/{host}", "One host.");
pub const REMOVE: Endpoint<(), (), 1> =
    Endpoint::delete("/v1/hosts/{host}", "Remove a host that has no node of a cell.").admin();
pub const DRAIN: Endpoint<(), Host, 1> =
    Endpoint::post("/v1/hosts/{host}/drain", "Stop its processes in its turn, until it has booted again.");
pub const RESUME: Endpoint<(), Host, 1> = Endpoint::post("/v1/hosts/{host}/resume", "End a drain without a reboot.");
pub const REPORT: Endpoint<Report, Answer> =
    Endpoint::ask("/v1/host/report", "Report as a host, and get its orders.").hosts();
pub const BUILD: Endpoint<(), (), 1> =
    Endpoint::get("/v1/host/builds/{build}", "The program of a build, if this node has it.").hosts();
pub const SERVER_REPORT: Endpoint<ServerReport, ServerOrders> =
    Endpoint::ask("/v1/servers/report", "Report as the supervisor of a server, and get its build.").admin().machines();
pub const SERVER_BUILD: Endpoint<(), (), 1> =
    Endpoint::get("/v1/servers/builds/{build}", "The program of a build, if this node has it.").admin().machines();

// The enrolment listener serves these two. It checks the invitation in the body instead of a token.
pub const TERMS: Endpoint<AskTerms, Terms> = Endpoint::ask("/v1/terms", "The requirements for joining as a host.");
pub const ENROL: Endpoint<Enrol, Enrolled> = Endpoint::post("/v1/enrol", "Join as a host.");
