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

pub use action::{ActionTarget, action_names, find_action};
pub use condition::parse_date;
pub use decide::{
    AccessRequest, Decision, DecisionReason, Policies, StatementRef, decide, decide_for_kms_key, may_assume_role,
};
pub use ids::{add_principal_ids, strip_principal_ids};
pub use key::{ConditionValueList, Key, NoConditionValues, TagOwner, ValueType, Values};
pub use operator::{Comparison, ConditionTest, Operator, Quantifier};
pub use policy::{Effect, InvalidPolicy, Policy};
pub use principal::{Caller, Identity, LOG_DELIVERY_PRINCIPAL, NotifyingService, REPLICATION_PRINCIPAL};
pub use web_identity::WebIdentity;
