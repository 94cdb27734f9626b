//! What a cell needs while some of its nodes may run release 0.1.0. Release 0.3.0 deletes this module.

use super::OpError;
use bulkhead_model::upgrade_floor::Gate;
use bulkhead_policy::Policy;

const UNDO_LOG_PERMISSION: Gate = Gate::index_format(16);

/// The index's time can be set back.
pub const DATE_CORRECTION: Gate = Gate::index_format(16);

/// Rejects a policy that uses features newer than `data_format`, the cell's data format version. Some nodes might be
/// unable to parse such a policy, and would reject every caller that it applies to.
///
/// # Errors
/// Fails with [`OpError::UpgradeRequired`].
pub fn check_supported_by_data_format(policy: &Policy, data_format: u8) -> Result<(), OpError> {
    if policy.needs_index_format_16() && !UNDO_LOG_PERMISSION.is_open_at(data_format) {
        return Err(OpError::UpgradeRequired("A policy with admin:ReadUndoLog"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_that_names_the_undo_log_requires_a_finished_upgrade() {
        for (action, is_supported_by_format_15) in [("admin:ReadUndoLog", false), ("admin:*", true)] {
            let text = format!(r#"{{"Statement":{{"Effect":"Allow","Action":"{action}","Resource":"*"}}}}"#);
            let policy = Policy::for_identity(&text).expect("valid");
            let is_supported = |format| check_supported_by_data_format(&policy, format).is_ok();
            assert_eq!([15, 16].map(is_supported), [is_supported_by_format_15, true], "{action}");
        }
    }
}
