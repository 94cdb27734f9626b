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
use bulkhead_cell_ops::notifications::MINIO_EVENT_NAMES;
use bulkhead_s3::{
    Call,
    minio::{is_minio_client, notification_target_name},
};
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
/// The name prefixes of event types that only MinIO has. They are accepted, because `mc` asks for some by default.
const MINIO_ONLY_EVENT_PREFIXES: &[&str] = &[
    "s3:BucketCreated",
    "s3:BucketRemoved",
    "s3:LifecycleDelMarkerExpiration:",
    "s3:ObjectAccessed:",
    "s3:ObjectTransition:",
    "s3:Scanner:",
];
/// `mc event add --ignore-existing` reports success if the error message contains this text.
const MINIO_DUPLICATE_RULE_MESSAGE: &str = "An object key name filtering rule defined with overlapping prefixes, \
    overlapping suffixes, or overlapping combinations of prefixes and suffixes for the same event types.";

/// GetBucketNotificationConfiguration.
pub async fn get(cx: &mut RequestContext) -> Result<Reply, Error> {
    let rules = bucket_settings(cx, Call::GetBucketNotificationConfiguration).await?.notifications;
    // S3 capitalises the names of filter rules, but `mc event rm` finds a rule only if they are in lower case.
    Ok(Reply::xml(write_configuration(&rules, is_minio_client(&cx.head.headers))))
}

/// PutBucketNotificationConfiguration. An empty configuration removes all rules.
pub async fn put(cx: &mut RequestContext) -> Result<Reply, Error> {
    let skip_validation =
        cx.head.header_text(SKIP_VALIDATION_HEADER)?.unwrap_or("false").to_ascii_lowercase().parse::<bool>();
    let skip_validation = skip_validation.map_err(|_| head::invalid_header(SKIP_VALIDATION_HEADER))?;
    let rules = parse_configuration(&cx.buffered_body)?;

    // MinIO's targets have no policies and get no test event.
    let has_minio_target = rules.0.iter().any(|rule| notification_target_name(&rule.original_rule.arn).is_some());
    let change = BucketChange::Notifications { rules, sends_test_event: !skip_validation && !has_minio_target };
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
            return Err(overlap_error(other, &rule));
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

fn overlap_error(earlier: &NotificationRule, rule: &NotificationRule) -> Error {
    let is_redundant = earlier.original_rule.arn == rule.original_rule.arn
        && rule.filter.kinds.iter().all(|kind| earlier.filter.kinds.contains(kind))
        && rule.filter.prefix.starts_with(&earlier.filter.prefix)
        && rule.filter.suffix.ends_with(&earlier.filter.suffix);
    let advice =
        if is_redundant { MINIO_DUPLICATE_RULE_MESSAGE } else { "Use a topic to send an event to several queues." };

    invalid_argument(format!(
        "Configuration is ambiguously defined. The rules {:?} and {:?} have overlapping prefixes and suffixes for the \
         same event type. {advice}",
        earlier.id, rule.id
    ))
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

    if filter.kinds.is_empty() && original_rule.events.iter().any(|event| is_minio_only(event)) {
        let message = "Bulkhead sends none of the rule's event types. Choose types that report changes of objects.";
        return Err(Error::new(Code::NotImplemented, message));
    }

    let id = match element.child_text("Id")? {
        Some(id) if id.len() > RULE_ID_BYTES_MAX => {
            return Err(invalid_argument(format!("The ID of a rule can have at most {RULE_ID_BYTES_MAX} bytes.")));
        }
        Some("") | None => generated_id(&original_rule),
        Some(id) => id.to_owned(),
    };

    let destination = match notification_target_name(arn) {
        // The operation replaces this with the topic of the same name, if there is one.
        Some(name) => MessageDestination::Queue(name.to_owned()),
        None => build_destination(arn.rsplit(':').next().unwrap_or_default().to_owned()),
    };
    Ok(NotificationRule { id, destination, filter, original_rule })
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

/// Builds the filter for event names such as `s3:ObjectCreated:Put` and `s3:ObjectRemoved:*`. A name has its meaning
/// in S3, or else its meaning in MinIO.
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
        let mut selected: Vec<Kind> = Kind::ALL.iter().copied().filter(|kind| selects(event, kind.name())).collect();
        if selected.is_empty() {
            selected.extend(MINIO_EVENT_NAMES.iter().filter(|(_, name)| selects(event, name)).map(|(kind, _)| *kind));
        }
        if selected.is_empty() && !is_minio_only(event) && !NEVER_SENT_EVENTS.iter().any(|name| selects(event, name)) {
            return Err(invalid_argument(format!("The event {event:?} is not supported for notifications.")));
        }

        kinds.retain(|kind: &Kind| !selected.contains(kind));
        kinds.extend(selected);
    }

    Ok(EventFilter { kinds, prefix, suffix })
}

/// Whether `event`, which may stand for a group such as `s3:ObjectCreated:*`, includes the event type `name`.
pub(super) fn selects(event: &str, name: &str) -> bool {
    let group = event.strip_suffix(":*").filter(|group| *group != "s3");
    name == event || name.rsplit_once(':').is_some_and(|(name_group, _)| Some(name_group) == group)
}

fn is_minio_only(event: &str) -> bool {
    MINIO_ONLY_EVENT_PREFIXES.iter().any(|prefix| event.starts_with(prefix))
}

fn invalid_argument(message: String) -> Error {
    Error::new(Code::InvalidArgument, message)
}

fn not_implemented(service: &str) -> Error {
    Error::new(Code::NotImplemented, format!("Notifications to {service} are not implemented. Use a queue or a topic."))
}

pub(super) fn write_configuration(rules: &NotificationRules, has_lowercase_names: bool) -> String {
    XmlWriter::document("NotificationConfiguration", |xml| {
        for NotificationRule { id, destination, original_rule, .. } in &rules.0 {
            let destination_element_name = match destination {
                MessageDestination::Topic(_) if notification_target_name(&original_rule.arn).is_none() => "Topic",
                MessageDestination::Queue(_) | MessageDestination::Topic(_) => "Queue",
            };

            xml.parent_element(&format!("{destination_element_name}Configuration"), |xml| {
                xml.text("Id", id);
                xml.text(destination_element_name, &original_rule.arn);
                original_rule.events.iter().for_each(|event| xml.text("Event", event));
                if !original_rule.filter.is_empty() {
                    xml.parent_element("Filter", |xml| {
                        xml.parent_element("S3Key", |xml| {
                            write_filter_rules(xml, &original_rule.filter, has_lowercase_names)
                        })
                    });
                }
            });
        }
    })
}

fn write_filter_rules(xml: &mut XmlWriter, rules: &Tags, has_lowercase_names: bool) {
    for (name, value) in rules {
        let name = if has_lowercase_names { name.to_ascii_lowercase() } else { name.clone() };
        xml.parent_element("FilterRule", |xml| {
            xml.text("Name", &name);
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

    const MINIO_ARN: &str = "arn:minio:sqs::PRIMARY:webhook";
    const CREATED: &str = "s3:ObjectCreated:*";

    /// Parses a configuration whose rules each have an ARN, event types and a prefix.
    fn parse(rules: &[(&str, &str, &str)]) -> Result<NotificationRules, Error> {
        let mut document = "<NotificationConfiguration>".to_owned();
        for (arn, events, prefix) in rules {
            let events = events.replace(' ', "</Event><Event>");
            document.push_str(&format!(
                "<QueueConfiguration><Queue>{arn}</Queue><Event>{events}</Event><Filter><S3Key><FilterRule>\
                 <Name>prefix</Name><Value>{prefix}</Value></FilterRule></S3Key></Filter></QueueConfiguration>"
            ));
        }
        parse_configuration(format!("{document}</NotificationConfiguration>").as_bytes())
    }

    #[test]
    fn minio_event_types_are_accepted_unless_none_is_ever_sent() {
        let kinds = |events| parse(&[(MINIO_ARN, events, "a")]).map(|rules| rules.0[0].filter.kinds.clone());

        assert_eq!(kinds("s3:ObjectCreated:Put s3:ObjectAccessed:*").expect("valid"), [Kind::Put]);
        assert_eq!(kinds("s3:ObjectTransition:*").expect("valid"), [Kind::Transitioned]);
        assert_eq!(kinds("s3:ObjectRemoved:*").expect("valid"), [Kind::Deleted, Kind::MarkerCreated]);
        assert_eq!(kinds("s3:ObjectAccessed:*").expect_err("never sent").code, Code::NotImplemented);
    }

    #[test]
    fn only_redundant_rule_gets_the_message_that_mc_ignores() {
        for (second_rule, is_redundant) in [
            ((MINIO_ARN, CREATED, "a/b"), true),
            ((MINIO_ARN, "s3:ObjectCreated:Put", "a/b/c"), true),
            ((MINIO_ARN, CREATED, "a"), false),
            ((MINIO_ARN, "s3:ObjectCreated:* s3:ObjectRemoved:*", "a/b"), false),
            (("arn:minio:sqs::OTHER:webhook", CREATED, "a/b"), false),
        ] {
            let error = parse(&[(MINIO_ARN, CREATED, "a/b"), second_rule]).expect_err("the rules overlap");
            assert_eq!(error.message.contains(MINIO_DUPLICATE_RULE_MESSAGE), is_redundant, "{second_rule:?}");
        }
    }

    #[test]
    fn minio_target_is_shown_as_a_queue_even_if_it_is_a_topic() {
        let mut rules = parse(&[(MINIO_ARN, CREATED, "a")]).expect("valid");
        rules.0[0].destination = MessageDestination::Topic("PRIMARY".into());

        assert!(write_configuration(&rules, false).contains(&format!("<Queue>{MINIO_ARN}</Queue>")));
        assert!(write_configuration(&rules, false).contains("<Name>Prefix</Name>"));
        assert!(write_configuration(&rules, true).contains("<Name>prefix</Name>"));
    }

    #[test]
    fn generated_rule_id_equals_that_of_released_builds() {
        let rule = OriginalRule { arn: "a".into(), events: vec!["e".into()], filter: vec![("n".into(), "v".into())] };

        assert_eq!(generated_id(&rule), "3168657437dd5ed883af394203c0e615");
    }
}
