//! Converts lifecycle rules into ones that Bulkhead accepts. A converted rule never deletes more, or earlier.

use super::document::LIFECYCLE;
use crate::limits::NEWER_NONCURRENT_VERSIONS_MAX;
use bulkhead_s3::xml::Element;

/// Returns `None` if no rule is left. `skip` is told about everything that is lost.
pub fn translate(document: &Element, skip: &dyn Fn(String)) -> Option<Element> {
    let mut rules = Vec::new();
    for (rule, number) in document.children_named("Rule").zip(1..) {
        let id = Some(rule.text_of("ID")).filter(|id| !id.is_empty()).map_or(format!("rule-{number}"), str::to_owned);
        rules.extend(translate_rule(rule, &id, &|text| skip(format!("in its lifecycle rule {id:?}, {text}"))));
    }
    (!rules.is_empty()).then(|| Element::parent(LIFECYCLE.root, rules))
}

fn translate_rule(rule: &Element, id: &str, skip: &dyn Fn(&str)) -> Option<Element> {
    let Some(conditions) = conditions(rule) else {
        skip("the filter cannot be expressed, so the rule is left out");
        return None;
    };

    let has_only_prefix = conditions.iter().all(|condition| condition.name == "Prefix");
    let actions =
        rule.children.iter().filter(|child| !matches!(child.name.as_str(), "ID" | "Status" | "Prefix" | "Filter"));
    let mut children: Vec<_> = actions.filter_map(|action| translate_action(action, has_only_prefix, skip)).collect();
    if children.is_empty() {
        return None;
    }

    let status = rule.text_of("Status");
    if status == "Paused" {
        skip("deleting is paused at the source, so the rule is disabled");
    }

    let filter = if conditions.len() > 1 { vec![Element::parent("And", conditions)] } else { conditions };
    children.extend([
        Element::leaf("ID", id),
        Element::leaf("Status", if status == "Enabled" { "Enabled" } else { "Disabled" }),
        Element::parent("Filter", filter),
    ]);
    Some(Element::parent("Rule", children))
}

/// Returns the conditions of a rule's filter, or `None` if one is unknown. Without it, the rule would match more.
fn conditions(rule: &Element) -> Option<Vec<Element>> {
    let mut conditions: Vec<_> = rule.children_named("Prefix").cloned().collect();
    for condition in rule.children_named("Filter").flat_map(|filter| &filter.children) {
        conditions.extend(if condition.name == "And" { condition.children.clone() } else { vec![condition.clone()] });
    }
    conditions.retain(|condition| condition.name != "Prefix" || !condition.text.is_empty());

    let names = ["Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan"];
    let are_known = conditions.iter().all(|condition| names.contains(&condition.name.as_str()));
    (are_known && conditions.iter().filter(|condition| condition.name == "Prefix").count() <= 1).then_some(conditions)
}

fn translate_action(action: &Element, has_only_prefix: bool, skip: &dyn Fn(&str)) -> Option<Element> {
    let has_only = |names: &[&str]| action.children.iter().all(|child| names.contains(&child.name.as_str()));
    let kept_versions = action.child("NewerNoncurrentVersions").map(|count| count.text.parse::<u32>());

    match action.name.as_str() {
        _ if action.children.is_empty() && action.text.trim().is_empty() => None,
        "Expiration" if has_only(&["Days", "Date", "ExpiredObjectDeleteMarker", "ExpiredObjectAllVersions"]) => {
            if action.text_of("ExpiredObjectAllVersions") == "true" {
                skip("ExpiredObjectAllVersions is left out, so only the current version expires");
            }

            let time = action.child("Days").or(action.child("Date"));
            let markers = action.child("ExpiredObjectDeleteMarker").filter(|flag| flag.text == "true");
            let kept_markers = markers.filter(|_| has_only_prefix && time.is_none());
            if markers != kept_markers {
                skip("ExpiredObjectDeleteMarker is left out, because S3 does not allow it in such a rule");
            }
            Some(Element::parent("Expiration", [time.or(kept_markers)?.clone()]))
        }
        "NoncurrentVersionExpiration"
            if has_only(&["NoncurrentDays", "NewerNoncurrentVersions"])
                && kept_versions
                    .is_none_or(|count| count.is_ok_and(|count| count <= NEWER_NONCURRENT_VERSIONS_MAX)) =>
        {
            let mut action = action.clone();
            action.children.retain(|child| child.text != "0");
            if action.children.is_empty() {
                return None;
            }
            if action.child("NoncurrentDays").is_none() {
                skip("surplus versions are deleted after one day instead of at once");
                action.set("NoncurrentDays", "1");
            }
            Some(action)
        }
        "AbortIncompleteMultipartUpload" if has_only_prefix && has_only(&["DaysAfterInitiation"]) => {
            Some(action.clone())
        }
        "Transition" | "NoncurrentVersionTransition" => {
            skip(&format!("the transition to the tier {} is left out", action.text_of("StorageClass")));
            None
        }
        name => {
            skip(&format!("{name} cannot be expressed and is left out"));
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn rule_that_cannot_be_kept_deletes_less() {
        let expiration = "<Expiration><Days>3</Days></Expiration>";
        let noncurrent =
            |content: &str| format!("<NoncurrentVersionExpiration>{content}</NoncurrentVersionExpiration>");
        let keep = |count: u32| format!("<NewerNoncurrentVersions>{count}</NewerNoncurrentVersions>");

        for (content, expected) in [
            (format!("<Filter><Colour>red</Colour></Filter>{expiration}"), None),
            (format!("{expiration}<DelMarkerExpiration><Days>1</Days></DelMarkerExpiration>"), Some(expiration.into())),
            (noncurrent(&format!("{}<NoncurrentDays>1</NoncurrentDays>", keep(101))), None),
            (noncurrent(&keep(5)), Some(noncurrent(&format!("{}<NoncurrentDays>1</NoncurrentDays>", keep(5))))),
        ] {
            let rule = Element::parse_response(format!("<Rule>{content}</Rule>").as_bytes()).expect("XML");
            let skipped = Cell::new(0);
            let translated = translate_rule(&rule, "id", &|_| skipped.set(skipped.get() + 1));

            assert_eq!(translated.map(|rule| rule.children[0].to_string()), expected, "{content}");
            assert_eq!(skipped.get(), 1, "{content}");
        }
    }
}
