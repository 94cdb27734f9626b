//! The table of internal calls, and of the identities that may make them.
//!
//! The control plane may make every call. A call that has no entry is refused. Routes are registered with
//! `listed!`, so a missing entry is also a compile error.

use crate::api::cell;
use Caller::{Dns, Operator, OtherNode, OwnNode, Router, Worker};
use Listener::{ControlPlaneApi, ControlPlanePeer, DnsAdmin, NodeAdmin, NodePeer, NodeS3, RouterAdmin, WorkerAdmin};
use Proof::{Certificate, Token};
use http::Method;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listener {
    ControlPlaneApi,
    ControlPlanePeer,
    RouterAdmin,
    NodeS3,
    NodeAdmin,
    NodePeer,
    WorkerAdmin,
    DnsAdmin,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    ControlPlane,
    Router,
    /// A node of the same cell as the node that is called.
    OwnNode,
    OtherNode,
    Dns,
    Worker,
    /// A host's agent, or a certificate without a role, such as that of an operator or a monitoring system.
    Operator,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proof {
    /// The certificate is sufficient. The handler confines a node to its own cell.
    Certificate,
    /// The handler decides whether the call also needs a token, a ticket or an S3 signature.
    Token,
}

#[derive(Debug, Clone, Copy)]
pub struct Rule {
    pub listeners: &'static [Listener],
    pub callers: &'static [Caller],
    pub proof: Proof,
    /// Paths, each optionally preceded by a method. `{name}` matches one segment, and a final `*` matches the rest.
    pub calls: &'static [&'static str],
}

const fn rule(
    listeners: &'static [Listener],
    callers: &'static [Caller],
    proof: Proof,
    calls: &'static [&'static str],
) -> Rule {
    Rule { listeners, callers, proof, calls }
}

const EVERYONE: &[Caller] = &[Router, OwnNode, OtherNode, Dns, Worker, Operator];

#[rustfmt::skip]
pub const RULES: &[Rule] = &[
    // Routers pass on the requests of clients, and so do the cell's own endpoints.
    rule(&[NodeS3], &[Router, OwnNode], Token, &["/*"]),
    rule(&[NodeS3], &[Dns], Certificate, &["GET /_bulkhead/endpoint"]),

    rule(&[NodePeer, ControlPlanePeer], &[OwnNode], Token, &[
        "/raft/identity", "/raft/append", "/raft/vote", "/raft/pre-vote", "/raft/snapshot", "/raft/checkpoint",
        "/raft/condition", "/raft/digests", "/raft/state", "/raft/read-index", "/raft/held-vote", "/raft/propose",
        "/raft/pace", "/raft/report", "/raft/transfer-leader", "/raft/request-leases", "/raft/revoke-leases",
        "/raft/merge",
    ]),
    rule(&[NodePeer], &[OwnNode], Token, &[
        "/chunks/{blob}/{index}", "/chunks/{blob}/{index}/verify", "/chunks/held", "/routes", "/summary",
    ]),

    rule(&[NodeAdmin], &[Worker, Operator], Token, &["/admin/v1/accounts/{account}/move"]),
    rule(&[NodeAdmin], &[Operator], Token, cell::PATHS),
    rule(&[NodeAdmin], &[Operator], Token, &[
        "/admin/v1/accounts/{account}/limits", "/admin/v1/lost-chunks", "/admin/v1/public-key",
        "/admin/v1/recovery/expelled", "/admin/v1/recovery/expelled/public-key", "/admin/v1/unavailable-chunks",
        "/_bulkhead/endpoint",
    ]),

    rule(&[RouterAdmin], &[OtherNode], Certificate, &["/relay", "GET /account-certificate"]),
    rule(&[RouterAdmin, ControlPlaneApi], &[OtherNode], Certificate, &["POST /v1/routing/lookup"]),
    rule(&[RouterAdmin, NodeAdmin], &[Operator], Token, &["GET /tallies/{cell}"]),

    rule(&[ControlPlaneApi], &[OtherNode], Certificate, &[
        "POST /v1/accounts/{account}/principals", "POST /v1/buckets", "DELETE /v1/buckets/{bucket}",
        "POST /v1/delegations", "POST /v1/destinations/check", "POST /v1/key-claims", "POST /v1/routing/checkpoint",
    ]),
    rule(&[ControlPlaneApi], &[OtherNode, Router], Certificate, &[
        "PUT /v1/certificates", "GET /v1/servers/builds/{build}", "POST /v1/servers/report", "GET /v1/settings/for",
    ]),
    rule(&[ControlPlaneApi], &[Router], Certificate, &["GET /v1/accounts/{account}/endpoints", "/v1/acme/{id}"]),
    rule(&[ControlPlaneApi], &[Router, Dns], Certificate, &[
        "GET /v1/routing", "GET /v1/routing/changes", "GET /v1/routing/digest",
    ]),
    rule(&[ControlPlaneApi], &[Dns], Certificate, &["GET /v1/dns/zone"]),
    rule(&[ControlPlaneApi], &[Router], Certificate, &["PUT /v1/dns/challenge"]),
    rule(&[ControlPlaneApi], &[], Certificate, &["GET /v1/buckets/{bucket}", "GET /v1/status"]),
    rule(&[ControlPlaneApi], &[Worker], Token, &[
        "GET /v1/servers/builds/{build}", "POST /v1/servers/report", "POST /v1/workers/{name}/poll",
        "POST /v1/workers/{name}/reports",
    ]),
    rule(&[ControlPlaneApi], &[Operator], Token, &["GET /v1/host/builds/{build}", "POST /v1/host/report"]),
    // The API for operators. A router's console passes on their calls.
    rule(&[ControlPlaneApi], &[Operator, Router], Token, &["/v1/*"]),

    rule(&[ControlPlaneApi, RouterAdmin, NodeAdmin, WorkerAdmin, DnsAdmin], EVERYONE, Token, &["/livez", "/readyz"]),
    rule(&[ControlPlaneApi, RouterAdmin, NodeAdmin, WorkerAdmin, DnsAdmin], &[Operator], Token, &[
        "/metrics", "POST /reload",
    ]),
];

pub fn permits(listener: Listener, proof: Proof, caller: Caller, method: &Method, path: &str) -> bool {
    RULES.iter().any(|rule| {
        rule.listeners.contains(&listener)
            && rule.proof == proof
            && (caller == Caller::ControlPlane || rule.callers.contains(&caller))
            && rule.calls.iter().any(|call| matches(call, method, path))
    })
}

fn matches(call: &str, method: &Method, path: &str) -> bool {
    let (required_method, pattern) = call.split_once(' ').unwrap_or((method.as_str(), call));
    let mut segments = path.split('/');
    for expected in pattern.split('/') {
        match segments.next() {
            Some(_) if expected == "*" => return required_method == method.as_str(),
            Some(segment) if segment == expected || expected.starts_with('{') => {}
            Some(_) | None => return false,
        }
    }
    segments.next().is_none() && required_method == method.as_str()
}

/// Returns `path`.
///
/// # Panics
/// Panics unless a rule lists exactly this path. In a constant, that is a compile error.
pub const fn require_listed(path: &'static str) -> &'static str {
    let mut rules = RULES;
    while let [rule, other_rules @ ..] = rules {
        let mut calls = rule.calls;
        while let [call, other_calls @ ..] = calls {
            if has_path(call.as_bytes(), path.as_bytes()) {
                return path;
            }
            calls = other_calls;
        }
        rules = other_rules;
    }
    panic!("this internal call has no entry in bulkhead_model::api::access::table");
}

const fn has_path(mut call: &[u8], mut path: &[u8]) -> bool {
    while let ([call_start @ .., call_end], [path_start @ .., path_end]) = (call, path) {
        if *call_end != *path_end {
            return false;
        }
        call = call_start;
        path = path_start;
    }
    path.is_empty() && matches!(call, [] | [.., b' '])
}
