//! What a rollout from release 0.1.0 needs from the control plane. Release 0.3.0 deletes this module.

use crate::directory::{
    Directory, legacy,
    reason::{Reason, ReasonKind},
};
use bulkhead_model::upgrade_floor::Gate;

/// The records of what `bulkhead apply` last applied.
pub const DECLARATIONS: Gate = Gate::directory_format(14);

/// The directory records why a job that maintains the backup target keeps failing.
pub const TARGET_JOB_ERRORS: Gate = Gate::directory_format(14);

/// Commands carry an expiry time. The directory's time can be set back, and restrictions keep their order when it is.
pub const TIME_CORRECTION: Gate = Gate::directory_format(14);

/// The directory records its claims of the backup target. Until then, a control plane of one node keeps them in a file.
pub const TARGET_CLAIMS: Gate = Gate::directory_format(14);

/// The kind of a reason is stored with its text.
const TYPED_REASONS: Gate = Gate::directory_format(14);

/// Leaves out the kind while the directory can store only the text, which must then have the wording of release 0.1.0.
pub fn storable_reason(directory: &Directory, reason: Reason) -> Reason {
    debug_assert!([ReasonKind::Other, legacy::reason_kind(&reason.text)].contains(&reason.kind()), "{reason:?}");
    if TYPED_REASONS.is_open_at(directory.raft_replica().format_version()) { reason } else { reason.text.into() }
}
