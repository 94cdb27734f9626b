//! Parses, validates and evaluates IAM policies.
//!
//! This crate uses no I/O or clock. The caller supplies the request's values for condition keys.
//!
//! The state machine of a cell's index calls this crate, so replicas that run different builds diverge if it changes
//! one of these results: whether a bucket, queue or topic policy is valid, whether a queue or topic policy allows a
//! delivery, [`Operator::parse`], [`parse_date`] and [`restore_point_tags`]. `tests/index_results.txt` pins them as
//! release 0.1.0 computed them. A change requires a new index format, and the old result until the cell has it.

mod action;
mod condition;
mod condition_key;
mod decide;
mod document;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod limits;
pub mod minio;
mod operator;
mod pattern;
mod policy;
mod principal;
mod principal_ids;
mod request_values;
mod resource;
pub mod restore_point_tags;
mod web_identity;
mod wildcard;

pub use action::{ActionTarget, READ_UNDO_LOG, action_names, find_action, matching_actions};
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
