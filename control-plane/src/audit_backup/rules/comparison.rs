//! Compares an entry of the audit log with its backup.
//!
//! Each node of the control plane formats an entry's records itself. During an upgrade, the same entry can therefore
//! have other fields on different nodes.

use crate::directory::record::AuditRecord;
use bulkhead_api::AuditEntry;
use serde_json::Value;

/// Ordered from the closest agreement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Agreement {
    Equal,
    /// The entries are equal, except that their records have fields on only one side.
    OtherFields,
    Different,
}

pub fn compare_records(a: &AuditRecord, b: &AuditRecord) -> Agreement {
    if (a.at, &a.caller, &a.action, &a.target) != (b.at, &b.caller, &b.action, &b.target) {
        return Agreement::Different;
    }
    compare_json(a.before.as_deref(), b.before.as_deref()).max(compare_json(a.after.as_deref(), b.after.as_deref()))
}

pub fn compare_entries(a: &AuditEntry, b: &AuditEntry) -> Agreement {
    let to_record = |entry: &AuditEntry| {
        let AuditEntry { at, author, action, target, before, after, .. } = entry.clone();
        AuditRecord { at, caller: author, action, target, before, after }
    };
    compare_records(&to_record(a), &to_record(b))
}

fn compare_json(a: Option<&str>, b: Option<&str>) -> Agreement {
    if a == b {
        return Agreement::Equal;
    }

    let parse = |text: Option<&str>| serde_json::from_str::<Value>(text?).ok();
    match parse(a).zip(parse(b)) {
        Some((a, b)) if common_fields_are_equal(&a, &b) => Agreement::OtherFields,
        Some(_) | None => Agreement::Different,
    }
}

fn common_fields_are_equal(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Object(a), Value::Object(b)) => {
            a.iter().all(|(name, value)| b.get(name).is_none_or(|other| common_fields_are_equal(value, other)))
        }
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(value, other)| common_fields_are_equal(value, other))
        }
        _ => a == b,
    }
}
