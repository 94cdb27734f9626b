//! Expresses notification and replication rules as policy statements, so that the code that compares and narrows
//! policies also works for them.
//!
//! The key prefixes and suffixes of the rules' filters are written in hex, because object keys can contain wildcard
//! characters.

use super::{grants::value_digest, values::as_list};
use crate::{
    lifecycle::FilterXmlForm,
    notification::{self, OriginalRule},
    replication,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

/// Wildcard statements that cover all notification rules and all replication rules, respectively.
pub const ANY_NOTIFICATION_RULE: &str = r#"{"Rule":"events"}"#;
pub const ANY_REPLICATION_RULE: &str = r#"{"Rule":"replica"}"#;

const OBJECTS_ACTION: &str = "objects";
const KMS_OBJECTS_ACTION: &str = "SSE-KMS";
const DELETE_MARKERS_ACTION: &str = "delete markers";
/// The characters that are percent-encoded in the filter of a notification rule.
const ENCODED_CHARACTERS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');

#[expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]
pub fn notification_statement(rule: &notification::NotificationRule) -> Value {
    let notification::EventFilter { kinds, prefix, suffix } = &rule.filter;
    json!({
        "Rule": "events",
        "To": value_digest(&rule.destination),
        "Action": Vec::from_iter(kinds.iter().map(|kind| kind.name())),
        "Resource": format!("{}*", hex::encode(prefix)),
        "Condition": { "StringLike": { "suffix": format!("*{}", hex::encode(suffix)) } },
    })
}

/// Converts `parts`, the parts of a rule's statement that are still allowed, back into notification rules.
pub fn narrow_notification_rule(
    rule: &notification::NotificationRule,
    parts: &[Value],
) -> Vec<notification::NotificationRule> {
    let narrow = |(number, part): (usize, &Value)| {
        let kinds: Vec<_> = rule.filter.kinds.iter().copied().filter(|kind| allows(part, kind.name())).collect();
        let prefix = decode_prefix_or_suffix(&part["Resource"])?;
        let suffix = decode_prefix_or_suffix(&part["Condition"]["StringLike"]["suffix"])?;

        let filter_rules = [("Prefix", &prefix), ("Suffix", &suffix)].into_iter().filter(|(_, text)| !text.is_empty());
        let original_rule = OriginalRule {
            arn: rule.original_rule.arn.clone(),
            events: kinds.iter().map(|kind| kind.name().into()).collect(),
            filter: filter_rules
                .map(|(name, text)| (name.into(), utf8_percent_encode(text, ENCODED_CHARACTERS).to_string()))
                .collect(),
        };

        let filter = notification::EventFilter { kinds, prefix, suffix };
        Some(notification::NotificationRule {
            id: rule_id_for_part(&rule.id, number),
            destination: rule.destination.clone(),
            filter,
            original_rule,
        })
    };

    parts.iter().enumerate().filter_map(narrow).collect()
}

#[expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]
pub fn replication_statement(role: &str, rule: &replication::ReplicationRule) -> Value {
    let mut actions = vec![OBJECTS_ACTION.to_owned()];
    actions.extend((rule.replicates_delete_markers != Some(false)).then(|| DELETE_MARKERS_ACTION.into()));
    actions.extend((rule.replicates_kms_objects == Some(true)).then(|| kms_action(rule)));

    json!({
        "Rule": "replica",
        "To": value_digest(&(&rule.destination.bucket, role, rule.destination.expected_owner)),
        "Action": actions,
        "Resource": format!("{}*", hex::encode(rule.filter.prefix.as_deref().unwrap_or_default())),
        "Condition": { "StringEquals": Value::from_iter(rule.filter.tags.iter().cloned()) },
    })
}

/// Converts `parts`, the parts of a rule's statement that are still allowed, back into replication rules. If they allow
/// no objects to be replicated, returns a disabled copy of the rule.
pub fn narrow_replication_rule(
    rule: &replication::ReplicationRule,
    parts: &[Value],
) -> Vec<replication::ReplicationRule> {
    let narrow = |(number, part): (usize, &Value)| {
        let mut narrowed_rule = replication::ReplicationRule { id: rule_id_for_part(&rule.id, number), ..rule.clone() };
        if !allows(part, DELETE_MARKERS_ACTION) {
            narrowed_rule.replicates_delete_markers = Some(false);
        }
        if rule.replicates_kms_objects == Some(true) && !allows(part, &kms_action(rule)) {
            narrowed_rule.replicates_kms_objects = None;
            narrowed_rule.destination.kms_key = None;
        }

        let filter = &mut narrowed_rule.filter;
        let tag = |(key, values): (&String, &Value)| Some((key.clone(), as_list(values).first()?.as_str()?.to_owned()));
        filter.tags = part["Condition"]["StringEquals"].as_object()?.iter().map(tag).collect::<Option<_>>()?;
        filter.prefix = Some(decode_prefix_or_suffix(&part["Resource"])?)
            .filter(|prefix| !prefix.is_empty() || filter.prefix.is_some());
        if !filter.tags.is_empty() {
            filter.xml_form = FilterXmlForm::And;
        }
        Some(narrowed_rule)
    };

    let rules: Vec<_> =
        parts.iter().filter(|part| allows(part, OBJECTS_ACTION)).enumerate().filter_map(narrow).collect();
    if rules.is_empty() { vec![replication::ReplicationRule { is_enabled: false, ..rule.clone() }] } else { rules }
}

/// Renumbers the rules if two share a priority, which S3 does not allow. This happens when a rule is split into the
/// parts that are still allowed.
pub fn make_priorities_unique(rules: &mut [replication::ReplicationRule]) {
    let mut priorities: Vec<_> = rules.iter_mut().filter_map(|rule| rule.priority.as_mut()).collect();
    priorities.sort();
    if priorities.windows(2).any(|pair| pair[0] == pair[1]) {
        (1..).zip(priorities).for_each(|(number, priority)| *priority = number);
    }
}

/// Returns a description of each exception: a rule that overrides a lower-priority rule, and thereby prevents delete
/// markers or SSE-KMS objects from being replicated.
pub fn replication_exceptions(rules: &[replication::ReplicationRule]) -> Vec<String> {
    let replicates_markers_and_kms = |rule: &replication::ReplicationRule| {
        [rule.replicates_delete_markers != Some(false), rule.replicates_kms_objects == Some(true)]
    };
    let enabled_rules = || rules.iter().filter(|rule| rule.is_enabled);

    let mut exceptions = Vec::new();
    for (index, action) in [DELETE_MARKERS_ACTION, KMS_OBJECTS_ACTION].into_iter().enumerate() {
        for rule in enabled_rules() {
            let differs = |other: &replication::ReplicationRule| {
                !replicates_markers_and_kms(rule)[index]
                    || action == KMS_OBJECTS_ACTION && rule.destination.kms_key != other.destination.kms_key
            };
            if enabled_rules()
                .any(|other| replicates_markers_and_kms(other)[index] && differs(other) && overrides(rule, other))
            {
                exceptions.push(format!("{action} {} {}", rule.destination.bucket, value_digest(&rule.filter)));
            }
        }
    }

    exceptions
}

fn overrides(rule: &replication::ReplicationRule, other: &replication::ReplicationRule) -> bool {
    let [rule_prefix, other_prefix] =
        [rule, other].map(|candidate| candidate.filter.prefix.as_deref().unwrap_or_default());
    rule.priority > other.priority
        && rule.destination.bucket == other.destination.bucket
        && (rule_prefix.starts_with(other_prefix) || other_prefix.starts_with(rule_prefix))
}

/// Applies an exception (see [`replication_exceptions`]) that is recorded in the restrictions but missing from `rules`.
/// The original rule cannot be reconstructed, so the replication of delete markers or SSE-KMS objects is disabled in
/// all rules for that destination.
pub fn apply_replication_exception(exception: &str, rules: &mut [replication::ReplicationRule]) {
    for rule in rules {
        if exception.starts_with(&format!("{DELETE_MARKERS_ACTION} {} ", rule.destination.bucket)) {
            rule.replicates_delete_markers = Some(false);
        } else if exception.starts_with(&format!("{KMS_OBJECTS_ACTION} {} ", rule.destination.bucket)) {
            rule.replicates_kms_objects = None;
            rule.destination.kms_key = None;
        }
    }
}

fn kms_action(rule: &replication::ReplicationRule) -> String {
    format!("{KMS_OBJECTS_ACTION} {}", value_digest(&rule.destination.kms_key))
}

fn allows(statement: &Value, action: &str) -> bool {
    as_list(&statement["Action"]).iter().any(|allowed_action| allowed_action == action)
}

fn decode_prefix_or_suffix(pattern: &Value) -> Option<String> {
    String::from_utf8(hex::decode(as_list(pattern).first()?.as_str()?.trim_matches('*')).ok()?).ok()
}

fn rule_id_for_part(id: &str, number: usize) -> String {
    if number == 0 { id.into() } else { format!("{id}-part{}", number + 1) }
}
