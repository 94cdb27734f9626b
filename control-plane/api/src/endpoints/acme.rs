//! Definitions of the API endpoints through which routers share the state of their ACME certificates.

use bulkhead_model::api::{
    control_plane::{AcmeState, DnsChallenge, ReplaceAcmeState},
    typed_endpoint::Endpoint,
};

pub const GET_STATE: Endpoint<(), AcmeState, 1> =
    Endpoint::get("/v1/acme/{id}", "Get the routers' encrypted state of an ACME certificate.")
        .require_admin()
        .allow_machine_token();
pub const REPLACE_STATE: Endpoint<ReplaceAcmeState, (), 1> =
    Endpoint::put("/v1/acme/{id}", "Replace the state of an ACME certificate, unless it has changed.")
        .require_admin()
        .allow_machine_token()
        .with_status(204);
pub const SET_DNS_CHALLENGE: Endpoint<DnsChallenge, ()> =
    Endpoint::put("/v1/dns/challenge", "Publish the response to an ACME DNS challenge in the zone of account names.")
        .require_admin()
        .allow_machine_token()
        .with_status(204);
