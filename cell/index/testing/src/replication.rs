//! Replication rules for tests.

use super::account;
use bulkhead_cell_index::{
    lifecycle::ObjectFilter,
    replication::{ReplicationConfig, ReplicationDestination, ReplicationRule},
    storage_class::StorageClass,
};

pub fn replication_config() -> ReplicationConfig {
    let destination = ReplicationDestination {
        bucket: "two".into(),
        expected_owner: Some(account(2)),
        kms_key: None,
        storage_class: Some(StorageClass::Standard),
        overrides_owner: false,
    };

    let filter = ObjectFilter { prefix: Some("a".into()), ..ObjectFilter::default() };
    let replicates_delete_markers = Some(true);
    let replicates_kms_objects = Some(false);
    let explicitly_disabled_options = (false, true);
    let rule = ReplicationRule {
        id: "r".into(),
        priority: Some(1),
        is_enabled: true,
        filter,
        replicates_delete_markers,
        replicates_kms_objects,
        explicitly_disabled_options,
        destination,
    };

    ReplicationConfig { role_arn: "role".into(), rules: vec![rule] }
}
