//! The features of the index that wait for an upgrade to finish. Release 0.3.0 deletes this module.

use bulkhead_model::upgrade_floor::Gate;

/// Commands carry their proposer's expiry time. Delete [`crate::floor_hold`] together with this gate.
pub(crate) const EXPIRY_TIME_IN_COMMANDS: Gate = Gate::index_format(16);

/// `apply` bounds the work of comparing a policy with the one that it replaces.
pub(crate) const BOUNDED_COMPARISONS: Gate = Gate::index_format(16);
