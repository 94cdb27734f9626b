//! Policies in the language of IAM: how they are read and checked, and whether they allow a request.
//!
//! No I/O, no clock: a caller passes the values of the request that conditions may ask for.

mod action;
mod condition;
mod decide;
mod document;
pub mod earlier;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod ids;
mod key;
mod operator;
mod pattern;
mod policy;
mod principal;
mod resource;
mod web_identity;

pub use action::{Target, action, action_names};
pub use condition::date;
pub use decide::{Decision, Place, Policies, Reason, Request, decide, decide_for_key, may_assume};
pub use ids::{with_arns, with_ids};
pub use key::{Key, Kind, NoValues, TagOf, ValueList, Values};
pub use operator::{Operator, Order, Quantifier, Test};
pub use policy::{Effect, InvalidPolicy, Policy};
pub use principal::{Caller, Identity, LOG_DELIVERY, Notifier, REPLICATION};
pub use web_identity::WebIdentity;
