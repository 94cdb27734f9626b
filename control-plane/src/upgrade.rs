//! What a rollout from release 0.1.0 needs from the control plane. Release 0.3.0 deletes this module.

use bulkhead_model::upgrade_floor::Gate;

/// The records of what `bulkhead apply` last applied.
pub const DECLARATIONS: Gate = Gate::directory_format(14);

/// The directory records why a job that maintains the backup target keeps failing.
pub const TARGET_JOB_ERRORS: Gate = Gate::directory_format(14);
