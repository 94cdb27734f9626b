//! Decides from a client's certificate whether it may make an internal call. The rules are in [`table`].
//!
//! The table is enforced once a process no longer accepts the machine token. Until then, a caller that the table does
//! not permit can still use that token.

mod identity;

pub use bulkhead_model::api::access::table;
pub use identity::{Identity, Role};
pub use table::Listener;

use crate::auth::Token;
use bulkhead_model::{CellId, headers::MACHINE_CALL};
use http::Request;
use table::{Caller, Proof};

/// A request extension. It shows that the client's certificate alone has authorised the call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineCaller(pub Identity);

impl MachineCaller {
    /// Whether the caller may act for a cell. A node may act only for its own.
    pub fn may_act_for(&self, cell: &CellId) -> bool {
        match &self.0.role {
            Role::Node(own_cell) => own_cell == cell,
            Role::ControlPlane => true,
            Role::Router | Role::Dns | Role::Worker | Role::Host => false,
        }
    }
}

/// Returns its argument, a path, and does not compile unless the [`table`] lists that path.
#[macro_export]
macro_rules! listed {
    ($path:expr) => {
        const { $crate::access::table::require_listed($path) }
    };
}

/// Applies the table to the requests of one listener.
#[derive(Debug, Clone)]
pub struct Gate {
    listener: Listener,
    own_cell: Option<CellId>,
    machine_token: Token,
}

impl Gate {
    pub fn new(listener: Listener, machine_token: &Token) -> Self {
        Self { listener, own_cell: None, machine_token: machine_token.clone() }
    }

    /// Makes this the gate of a node of `cell`.
    #[must_use]
    pub fn in_cell(self, cell: &CellId) -> Self {
        Self { own_cell: Some(cell.clone()), ..self }
    }

    /// Checks a request, and adds [`MachineCaller`] to it if that applies. Returns the reason for a refusal.
    pub(crate) fn check<B>(&self, identity: Option<&Identity>, request: &mut Request<B>) -> Result<(), String> {
        let caller = match identity.map(|identity| &identity.role) {
            None | Some(Role::Host) => Caller::Operator,
            Some(Role::ControlPlane) => Caller::ControlPlane,
            Some(Role::Router) => Caller::Router,
            Some(Role::Node(cell)) if self.own_cell.as_ref() == Some(cell) => Caller::OwnNode,
            Some(Role::Node(_)) => Caller::OtherNode,
            Some(Role::Dns) => Caller::Dns,
            Some(Role::Worker) => Caller::Worker,
        };
        let is_permitted = |proof| table::permits(self.listener, proof, caller, request.method(), request.uri().path());

        if let Some(identity) = identity
            && request.headers().contains_key(MACHINE_CALL)
            && is_permitted(Proof::Certificate)
        {
            request.extensions_mut().insert(MachineCaller(identity.clone()));
            return Ok(());
        }
        if !self.machine_token.is_retired() || is_permitted(Proof::Token) {
            return Ok(());
        }

        Err(match identity {
            Some(identity) => format!("a certificate with the role {} does not permit this call", identity.role),
            None => "this call needs a certificate with a role; see `bulkhead tls issue --help`".to_owned(),
        })
    }
}
