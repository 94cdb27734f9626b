//! Expresses notification and replication rules as statements, so that they are widened and narrowed like policies.
//!
//! Prefixes and suffixes are in hex, because keys can contain wildcards.

use super::{grants::digest, values::list};
use crate::{
    lifecycle::FilterForm,
    notification::{self, StatedRule},
    replication,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

/// The grants that include all rules of their kind.
pub const ANY_NOTIFICATION: &str = r#"{"Rule":"events"}"#;
pub const ANY_REPLICATION: &str = r#"{"Rule":"replica"}"#;

const OBJECTS: &str = "objects";
const KMS_OBJECTS: &str = "SSE-KMS";
const MARKERS: &str = "delete markers";
/// The characters that are encoded in the filter of a notification rule.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');

#[expect(clippy::disallowed_methods, reason = "json! unwraps inside")]
pub fn of_notification(rule: &notification::Rule) -> Value {
    let notification::Filter { kinds, prefix, suffix } = &rule.filter;
    json!({
        "Rule": "events",
        "To": digest(&rule.destination),
        "Action": Vec::from_iter(kinds.iter().map(|kind| kind.name())),
        "Resource": format!("{}*", hex::encode(prefix)),
        "Condition": { "StringLike": { "suffix": format!("*{}", hex::encode(suffix)) } },
    })
}

/// The rules that send the events which the `parts` of a rule's statement allow.
pub fn narrow_notification(rule: &notification::Rule, parts: &[Value]) -> Vec<notification::Rule> {
    let narrow = |(number, part): (usize, &Value)| {
        let kinds: Vec<_> = rule.filter.kinds.iter().copied().filter(|kind| allows(part, kind.name())).collect();
        let prefix = affix(&part["Resource"])?;
        let suffix = affix(&part["Condition"]["StringLike"]["suffix"])?;

        let affixes = [("Prefix", &prefix), ("Suffix", &suffix)].into_iter().filter(|(_, text)| !text.is_empty());
        let stated = StatedRule {
            arn: rule.stated.arn.clone(),
            events: kinds.iter().map(|kind| kind.name().into()).collect(),
            filter: affixes.map(|(name, text)| (name.into(), utf8_percent_encode(text, ENCODED).to_string())).collect(),
        };
        let filter = notification::Filter { kinds, prefix, suffix };
        Some(notification::Rule {
            id: part_id(&rule.id, number),
            destination: rule.destination.clone(),
            filter,
            stated,
        })
    };
    parts.iter().enumerate().filter_map(narrow).collect()
}

#[expect(clippy::disallowed_methods, reason = "json! unwraps inside")]
pub fn of_replication(role: &str, rule: &replication::Rule) -> Value {
    let mut actions = vec![OBJECTS.to_owned()];
    actions.extend((rule.markers != Some(false)).then(|| MARKERS.into()));
    actions.extend((rule.named_keys == Some(true)).then(|| kms_action(rule)));

    json!({
        "Rule": "replica",
        "To": digest(&(&rule.destination.bucket, role, rule.destination.account)),
        "Action": actions,
        "Resource": format!("{}*", hex::encode(rule.filter.prefix.as_deref().unwrap_or_default())),
        "Condition": { "StringEquals": Value::from_iter(rule.filter.tags.iter().cloned()) },
    })
}

/// The rules that replicate what the `parts` of a rule's statement allow. If that is nothing, the rule is disabled.
pub fn narrow_replication(rule: &replication::Rule, parts: &[Value]) -> Vec<replication::Rule> {
    let narrow = |(number, part): (usize, &Value)| {
        let mut narrowed = replication::Rule { id: part_id(&rule.id, number), ..rule.clone() };
        if !allows(part, MARKERS) {
            narrowed.markers = Some(false);
        }
        if rule.named_keys == Some(true) && !allows(part, &kms_action(rule)) {
            narrowed.named_keys = None;
            narrowed.destination.key = None;
        }

        let filter = &mut narrowed.filter;
        let tag = |(key, values): (&String, &Value)| Some((key.clone(), list(values).first()?.as_str()?.to_owned()));
        filter.tags = part["Condition"]["StringEquals"].as_object()?.iter().map(tag).collect::<Option<_>>()?;
        filter.prefix = Some(affix(&part["Resource"])?).filter(|prefix| !prefix.is_empty() || filter.prefix.is_some());
        if !filter.tags.is_empty() {
            filter.form = FilterForm::And;
        }
        Some(narrowed)
    };

    let rules: Vec<_> = parts.iter().filter(|part| allows(part, OBJECTS)).enumerate().filter_map(narrow).collect();
    if rules.is_empty() { vec![replication::Rule { is_enabled: false, ..rule.clone() }] } else { rules }
}

/// Numbers the rules again if the parts of one share its priority, which S3 does not allow.
pub fn separate_priorities(rules: &mut [replication::Rule]) {
    let mut priorities: Vec<_> = rules.iter_mut().filter_map(|rule| rule.priority.as_mut()).collect();
    priorities.sort();
    if priorities.windows(2).any(|pair| pair[0] == pair[1]) {
        (1..).zip(priorities).for_each(|(number, priority)| *priority = number);
    }
}

/// Describes each rule that keeps a rule with a lower priority from copying delete markers or SSE-KMS objects.
pub fn exceptions(rules: &[replication::Rule]) -> Vec<String> {
    let copies = |rule: &replication::Rule| [rule.markers != Some(false), rule.named_keys == Some(true)];
    let enabled = || rules.iter().filter(|rule| rule.is_enabled);

    let mut found = Vec::new();
    for (at, kind) in [MARKERS, KMS_OBJECTS].into_iter().enumerate() {
        for rule in enabled() {
            let differs = |other: &replication::Rule| {
                !copies(rule)[at] || kind == KMS_OBJECTS && rule.destination.key != other.destination.key
            };
            if enabled().any(|other| copies(other)[at] && differs(other) && overrides(rule, other)) {
                found.push(format!("{kind} {} {}", rule.destination.bucket, digest(&rule.filter)));
            }
        }
    }
    found
}

fn overrides(rule: &replication::Rule, other: &replication::Rule) -> bool {
    let [own, theirs] = [rule, other].map(|one| one.filter.prefix.as_deref().unwrap_or_default());
    rule.priority > other.priority
        && rule.destination.bucket == other.destination.bucket
        && (own.starts_with(theirs) || theirs.starts_with(own))
}

/// Extends a missing exception to all rules for its destination.
pub fn apply_to_all(exception: &str, rules: &mut [replication::Rule]) {
    for rule in rules {
        if exception.starts_with(&format!("{MARKERS} {} ", rule.destination.bucket)) {
            rule.markers = Some(false);
        } else if exception.starts_with(&format!("{KMS_OBJECTS} {} ", rule.destination.bucket)) {
            rule.named_keys = None;
            rule.destination.key = None;
        }
    }
}

fn kms_action(rule: &replication::Rule) -> String {
    format!("{KMS_OBJECTS} {}", digest(&rule.destination.key))
}

fn allows(statement: &Value, action: &str) -> bool {
    list(&statement["Action"]).iter().any(|allowed| allowed == action)
}

fn affix(pattern: &Value) -> Option<String> {
    String::from_utf8(hex::decode(list(pattern).first()?.as_str()?.trim_matches('*')).ok()?).ok()
}

fn part_id(id: &str, number: usize) -> String {
    if number == 0 { id.into() } else { format!("{id}-part{}", number + 1) }
}
