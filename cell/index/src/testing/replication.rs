//! Replication rules for tests.

use super::account;
use crate::{
    lifecycle::Filter,
    replication::{Destination, Replication, Rule},
    storage_class::StorageClass,
};

pub fn rules() -> Replication {
    let destination = Destination {
        bucket: "two".into(),
        account: Some(account(2)),
        key: None,
        class: Some(StorageClass::Standard),
        overrides_owner: false,
    };

    let filter = Filter { prefix: Some("a".into()), ..Filter::default() };
    let replicates_markers = Some(true);
    let replicates_kms_objects = Some(false);
    let disabled_options = (false, true);
    let rule = Rule {
        id: "r".into(),
        priority: Some(1),
        is_enabled: true,
        filter,
        replicates_markers,
        replicates_kms_objects,
        disabled_options,
        destination,
    };

    Replication { role: "role".into(), rules: vec![rule] }
}
