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
        names_owner: false,
    };
    let filter = Filter { prefix: Some("a".into()), ..Filter::default() };
    let markers = Some(true);
    let named_keys = Some(false);
    let disables = (false, true);
    let rule = Rule {
        id: "r".into(),
        priority: Some(1),
        is_enabled: true,
        filter,
        markers,
        named_keys,
        disables,
        destination,
    };
    Replication { role: "role".into(), rules: vec![rule] }
}
