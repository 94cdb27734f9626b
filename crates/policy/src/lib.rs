//! Parses, validates and evaluates IAM policies.
//!
//! This crate uses no I/O or clock. The caller supplies the request's values for condition keys.

mod action;
mod condition;
mod condition_key;
mod decide;
mod document;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod minio;
mod operator;
mod pattern;
mod policy;
mod principal;
mod principal_ids;
mod resource;
pub mod restore_point_tags;
mod web_identity;

pub use action::{ActionTarget, action_names, find_action, matching_actions};
pub use condition::parse_date;
pub use condition_key::{ConditionValueList, ConditionValueSource, Key, NoConditionValues, TagOwner, ValueType};
pub use decide::{
    AccessRequest, Decision, DecisionReason, Policies, StatementRef, decide, decide_for_kms_key, may_assume_role,
};
pub use operator::{Comparison, ConditionTest, Operator, Quantifier};
pub use policy::{Effect, InvalidPolicy, Policy};
pub use principal::{Caller, Identity, LOG_DELIVERY_PRINCIPAL, NotifyingService, REPLICATION_PRINCIPAL};
pub use principal_ids::{add_principal_ids, strip_principal_ids};
pub use web_identity::WebIdentity;
