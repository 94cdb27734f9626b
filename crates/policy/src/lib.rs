//! Parses, validates and evaluates IAM policies.
//!
//! This crate uses no I/O or clock. The caller supplies the request's values for condition keys.

mod action;
mod condition;
mod decide;
mod document;
pub mod earlier_tags;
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

pub use action::{Target, action_names, find_action};
pub use condition::parse_date;
pub use decide::{Decision, Policies, Reason, Request, StatementRef, decide, decide_for_key, may_assume};
pub use ids::{with_arns, with_ids};
pub use key::{Key, Kind, NoValues, TagOwner, ValueList, Values};
pub use operator::{Comparison, Operator, Quantifier, Test};
pub use policy::{Effect, InvalidPolicy, Policy};
pub use principal::{Caller, Identity, LOG_DELIVERY, Notifier, REPLICATION};
pub use web_identity::WebIdentity;
