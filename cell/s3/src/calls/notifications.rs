//! The notification configuration of a bucket.

use super::{
    logging::single_child,
    shared::{bucket_settings, change_bucket},
};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    head,
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::{
    command::BucketChange,
    format,
    notification::{EventFilter, Kind, NotificationRule, NotificationRules, OriginalRule},
    queue::MessageDestination,
    version::Tags,
};
use bulkhead_cell_limits::notifications::{FILTER_BYTES_MAX, RULE_ID_BYTES_MAX, RULES_BYTES_MAX, RULES_MAX};
use bulkhead_s3::Call;
use percent_encoding::percent_decode_str;
use sha2::{Digest as _, Sha256};

const SKIP_VALIDATION_HEADER: &str = "x-amz-skip-destination-validation";
/// S3 event types that Bulkhead never sends. Rules may still include them.
const NEVER_SENT_EVENTS: &[&str] = &[
    "s3:IntelligentTiering",
    "s3:ObjectAnnotation:Delete",
    "s3:ObjectAnnotation:Put",
    "s3:ObjectRestore:Delete",
    "s3:ReducedRedundancyLostObject",
    "s3:Replication:OperationMissedThreshold",
    "s3:Replication:OperationNotTracked",
    "s3:Replication:OperationReplicatedAfterThreshold",
];

/// GetBucketNotificationConfiguration.
pub async fn get(cx: &mut RequestContext) -> Result<Reply, Error> {
    Ok(Reply::xml(write_configuration(
        &bucket_settings(cx, Call::GetBucketNotificationConfiguration).await?.notifications,
    )))
}

/// PutBucketNotificationConfiguration. An empty configuration removes all rules.
pub async fn put(cx: &mut RequestContext) -> Result<Reply, Error> {
    let skip_validation =
        cx.head.header_text(SKIP_VALIDATION_HEADER)?.unwrap_or("false").to_ascii_lowercase().parse::<bool>();
    let sends_test_event = !skip_validation.map_err(|_| head::invalid_header(SKIP_VALIDATION_HEADER))?;
    let change = BucketChange::Notifications { rules: parse_configuration(&cx.buffered_body)?, sends_test_event };
    change_bucket(cx, Call::PutBucketNotificationConfiguration, change).await
}

pub(super) fn parse_configuration(document: &[u8]) -> Result<NotificationRules, Error> {
    let configuration = Element::parse(document, "NotificationConfiguration")?;
    if configuration.children.len() > RULES_MAX {
        return Err(invalid_argument(format!("A bucket can have at most {RULES_MAX} notification rules.")));
    }

    let mut rules = NotificationRules::default();
    for element in &configuration.children {
        let rule = match element.name.as_str() {
            "QueueConfiguration" => parse_rule(element, "Queue", MessageDestination::Queue)?,
            "TopicConfiguration" => parse_rule(element, "Topic", MessageDestination::Topic)?,
            "CloudFunctionConfiguration" | "LambdaFunctionConfiguration" => return Err(not_implemented("Lambda")),
            "EventBridgeConfiguration" => return Err(not_implemented("EventBridge")),
            other => {
                return Err(malformed_xml(&format!("NotificationConfiguration must not contain the element {other}")));
            }
        };

        if let Some(other) = rules.0.iter().find(|other| other.filter.overlaps(&rule.filter)) {
            return Err(invalid_argument(format!(
                "Configuration is ambiguously defined. The rules {:?} and {:?} have overlapping prefixes and suffixes \
                 for the same event type. Use a topic to send an event to several queues.",
                other.id, rule.id
            )));
        }

        if rules.0.iter().any(|other| other.id == rule.id) {
            return Err(invalid_argument(format!("Several rules have the ID {:?}. IDs must be unique.", rule.id)));
        }
        rules.0.push(rule);
    }

    if format::encode(&rules).len() > RULES_BYTES_MAX {
        return Err(invalid_argument(format!(
            "The rules need more than {RULES_BYTES_MAX} bytes. Use fewer rules or shorter filters."
        )));
    }

    Ok(rules)
}

fn parse_rule(
    element: &Element,
    destination_element_name: &str,
    build_destination: fn(String) -> MessageDestination,
) -> Result<NotificationRule, Error> {
    element.reject_unknown_children(&["Id", destination_element_name, "Event", "Filter"])?;
    let events: Vec<_> = element.children_named("Event").map(|event| event.text.trim().to_owned()).collect();
    let Some(arn) = element.child_text(destination_element_name)?.map(str::trim).filter(|_| !events.is_empty()) else {
        return Err(malformed_xml(&format!(
            "{} needs a {destination_element_name} and at least one Event",
            element.name
        )));
    };
    let original_rule = OriginalRule { arn: arn.to_owned(), events, filter: parse_filter_rules(element)? };

    // As in S3, filter values are URL-encoded, like the object keys in event messages.
    let decoded_filter_value = |name: &str| {
        let value = original_rule
            .filter
            .iter()
            .find(|(rule_name, _)| rule_name == name)
            .map_or("", |(_, value)| value)
            .replace('+', " ");
        let decoded = percent_decode_str(&value).decode_utf8().map(String::from);
        decoded.map_err(|_| invalid_argument(format!("The filter rule {name} must be URL-encoded UTF-8.")))
    };

    let filter = build_filter(
        original_rule.events.iter().map(String::as_str),
        decoded_filter_value("Prefix")?,
        decoded_filter_value("Suffix")?,
    )?;

    let id = match element.child_text("Id")? {
        Some(id) if id.len() > RULE_ID_BYTES_MAX => {
            return Err(invalid_argument(format!("The ID of a rule can have at most {RULE_ID_BYTES_MAX} bytes.")));
        }
        Some("") | None => generated_id(&original_rule),
        Some(id) => id.to_owned(),
    };

    let destination_name = arn.rsplit(':').next().unwrap_or_default();
    Ok(NotificationRule { id, destination: build_destination(destination_name.to_owned()), filter, original_rule })
}

fn parse_filter_rules(rule: &Element) -> Result<Tags, Error> {
    let mut rules = Tags::new();
    let Some(filter) = single_child(rule, "Filter")? else { return Ok(rules) };
    filter.reject_unknown_children(&["S3Key"])?;

    let Some(s3_key_element) = single_child(filter, "S3Key")? else { return Ok(rules) };
    s3_key_element.reject_unknown_children(&["FilterRule"])?;
    for rule in &s3_key_element.children {
        rule.reject_unknown_children(&["Name", "Value"])?;
        let (name, value) = rule
            .child_text("Name")?
            .zip(rule.child_text("Value")?)
            .ok_or_else(|| malformed_xml("FilterRule needs a Name and a Value"))?;

        let name = ["Prefix", "Suffix"].into_iter().find(|rule_name| rule_name.eq_ignore_ascii_case(name.trim()));
        let name =
            name.ok_or_else(|| invalid_argument("The name of a filter rule must be either prefix or suffix.".into()))?;
        if rules.iter().any(|(rule_name, _)| rule_name == name) {
            return Err(invalid_argument(format!(
                "Cannot specify more than one {} rule in a filter.",
                name.to_lowercase()
            )));
        }

        rules.push((name.to_owned(), value.to_owned()));
    }

    Ok(rules)
}

/// Builds the filter for event names such as `s3:ObjectCreated:Put` and `s3:ObjectRemoved:*`.
pub(super) fn build_filter<'e>(
    events: impl Iterator<Item = &'e str>,
    prefix: String,
    suffix: String,
) -> Result<EventFilter, Error> {
    if prefix.len().max(suffix.len()) > FILTER_BYTES_MAX {
        return Err(invalid_argument(format!("A prefix or suffix can have at most {FILTER_BYTES_MAX} bytes.")));
    }

    let mut kinds = Vec::new();
    for event in events {
        let group = event.strip_suffix(":*").filter(|group| *group != "s3");
        let matches_event = |name: &str| {
            name == event || name.rsplit_once(':').is_some_and(|(event_group, _)| Some(event_group) == group)
        };
        if !Kind::ALL.iter().map(|kind| kind.name()).chain(NEVER_SENT_EVENTS.iter().copied()).any(matches_event) {
            return Err(invalid_argument(format!("The event {event:?} is not supported for notifications.")));
        }

        kinds.retain(|kind: &Kind| !matches_event(kind.name()));
        kinds.extend(Kind::ALL.iter().filter(|kind| matches_event(kind.name())));
    }

    Ok(EventFilter { kinds, prefix, suffix })
}

fn invalid_argument(message: String) -> Error {
    Error::new(Code::InvalidArgument, message)
}

fn not_implemented(service: &str) -> Error {
    Error::new(Code::NotImplemented, format!("Notifications to {service} are not implemented. Use a queue or a topic."))
}

pub(super) fn write_configuration(rules: &NotificationRules) -> String {
    XmlWriter::document("NotificationConfiguration", |xml| {
        for NotificationRule { id, destination, original_rule, .. } in &rules.0 {
            let destination_element_name = match destination {
                MessageDestination::Queue(_) => "Queue",
                MessageDestination::Topic(_) => "Topic",
            };

            xml.parent_element(&format!("{destination_element_name}Configuration"), |xml| {
                xml.text("Id", id);
                xml.text(destination_element_name, &original_rule.arn);
                original_rule.events.iter().for_each(|event| xml.text("Event", event));
                if !original_rule.filter.is_empty() {
                    xml.parent_element("Filter", |xml| {
                        xml.parent_element("S3Key", |xml| write_filter_rules(xml, &original_rule.filter))
                    });
                }
            });
        }
    })
}

fn write_filter_rules(xml: &mut XmlWriter, rules: &Tags) {
    for (name, value) in rules {
        xml.parent_element("FilterRule", |xml| {
            xml.text("Name", name);
            xml.text("Value", value);
        });
    }
}

/// Derives an id for a rule that has none, by hashing a text form of the rule. That text must never change, so that
/// storing the same rule again gives the same id. It therefore still starts with `StatedRule`, the former name of
/// [`OriginalRule`].
fn generated_id(OriginalRule { arn, events, filter }: &OriginalRule) -> String {
    let text = format!("StatedRule {{ arn: {arn:?}, events: {events:?}, filter: {filter:?} }}");
    hex::encode(&Sha256::digest(text)[..16])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_rule_id_equals_that_of_released_builds() {
        let rule = OriginalRule { arn: "a".into(), events: vec!["e".into()], filter: vec![("n".into(), "v".into())] };

        assert_eq!(generated_id(&rule), "3168657437dd5ed883af394203c0e615");
    }
}
