//! The notification configuration of a bucket.

use super::{
    logging::single,
    shared::{bucket_settings, change_bucket},
};
use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
    head,
    xml::{Element, Xml, malformed},
};
use bulkhead_cell_index::{
    command::BucketChange,
    format,
    notification::{Filter, Kind, Notifications, Rule, StatedRule},
    queue::Destination,
    version::Tags,
};
use bulkhead_cell_limits::notifications::{FILTER_BYTES_MAX, RULE_ID_BYTES_MAX, RULES_BYTES_MAX, RULES_MAX};
use bulkhead_s3::Call;
use percent_encoding::percent_decode_str;
use sha2::{Digest as _, Sha256};

const SKIP_VALIDATION: &str = "x-amz-skip-destination-validation";
/// S3's events for things that never happen here. Rules may name them.
const NEVER_SENT: &[&str] = &[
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
pub async fn get(cx: &mut Context) -> Result<Answer, Error> {
    Ok(Answer::document(write(&bucket_settings(cx, Call::GetBucketNotificationConfiguration).await?.notifications)))
}

/// PutBucketNotificationConfiguration. An empty configuration removes all rules.
pub async fn put(cx: &mut Context) -> Result<Answer, Error> {
    let skips = cx.head.text(SKIP_VALIDATION)?.unwrap_or("false").to_ascii_lowercase().parse::<bool>();
    let sends_test = !skips.map_err(|_| head::invalid(SKIP_VALIDATION))?;
    let change = BucketChange::Notifications { rules: read(&cx.document)?, sends_test };
    change_bucket(cx, Call::PutBucketNotificationConfiguration, change).await
}

pub(super) fn read(document: &[u8]) -> Result<Notifications, Error> {
    let configuration = Element::parse(document, "NotificationConfiguration")?;
    if configuration.children.len() > RULES_MAX {
        return Err(invalid(format!("A bucket can have at most {RULES_MAX} notification rules.")));
    }
    let mut rules = Notifications::default();
    for element in &configuration.children {
        let rule = match element.name.as_str() {
            "QueueConfiguration" => rule(element, "Queue", Destination::Queue)?,
            "TopicConfiguration" => rule(element, "Topic", Destination::Topic)?,
            "CloudFunctionConfiguration" | "LambdaFunctionConfiguration" => return Err(not_implemented("Lambda")),
            "EventBridgeConfiguration" => return Err(not_implemented("EventBridge")),
            other => return Err(malformed(&format!("NotificationConfiguration must not contain the element {other}"))),
        };
        if let Some(other) = rules.0.iter().find(|other| other.filter.overlaps(&rule.filter)) {
            return Err(invalid(format!(
                "Configuration is ambiguously defined. The rules {:?} and {:?} have overlapping prefixes and suffixes for the same event type. \
                 Use a topic to send an event to several queues.",
                other.id, rule.id
            )));
        }
        if rules.0.iter().any(|other| other.id == rule.id) {
            return Err(invalid(format!("Several rules have the ID {:?}. IDs must be unique.", rule.id)));
        }
        rules.0.push(rule);
    }
    if format::encode(&rules).len() > RULES_BYTES_MAX {
        return Err(invalid(format!(
            "The rules need more than {RULES_BYTES_MAX} bytes. Use fewer rules or shorter filters."
        )));
    }
    Ok(rules)
}

fn rule(element: &Element, target: &str, destination: fn(String) -> Destination) -> Result<Rule, Error> {
    element.has_only(&["Id", target, "Event", "Filter"])?;
    let events: Vec<_> = element.all("Event").map(|event| event.text.trim().to_owned()).collect();
    let Some(arn) = element.get(target)?.map(str::trim).filter(|_| !events.is_empty()) else {
        return Err(malformed(&format!("{} needs a {target} and at least one Event", element.name)));
    };
    let stated = StatedRule { arn: arn.to_owned(), events, filter: filter_rules(element)? };
    // As in S3, the values are encoded like the keys in events.
    let decoded = |name: &str| {
        let value =
            stated.filter.iter().find(|(known, _)| known == name).map_or("", |(_, value)| value).replace('+', " ");
        let decoded = percent_decode_str(&value).decode_utf8().map(String::from);
        decoded.map_err(|_| invalid(format!("The filter rule {name} must be URL-encoded UTF-8.")))
    };
    let filter = filter(stated.events.iter().map(String::as_str), decoded("Prefix")?, decoded("Suffix")?)?;
    let id = match element.get("Id")? {
        Some(id) if id.len() > RULE_ID_BYTES_MAX => {
            return Err(invalid(format!("The ID of a rule can have at most {RULE_ID_BYTES_MAX} bytes.")));
        }
        Some("") | None => hex::encode(&Sha256::digest(format!("{stated:?}"))[..16]),
        Some(id) => id.to_owned(),
    };
    let name = arn.rsplit(':').next().unwrap_or_default();
    Ok(Rule { id, destination: destination(name.to_owned()), filter, stated })
}

fn filter_rules(rule: &Element) -> Result<Tags, Error> {
    let mut rules = Tags::new();
    let Some(filter) = single(rule, "Filter")? else { return Ok(rules) };
    filter.has_only(&["S3Key"])?;
    let Some(key) = single(filter, "S3Key")? else { return Ok(rules) };
    key.has_only(&["FilterRule"])?;
    for rule in &key.children {
        rule.has_only(&["Name", "Value"])?;
        let (name, value) = rule
            .get("Name")?
            .zip(rule.get("Value")?)
            .ok_or_else(|| malformed("FilterRule needs a Name and a Value"))?;
        let name = ["Prefix", "Suffix"].into_iter().find(|known| known.eq_ignore_ascii_case(name.trim()));
        let name = name.ok_or_else(|| invalid("The name of a filter rule must be either prefix or suffix.".into()))?;
        if rules.iter().any(|(known, _)| known == name) {
            return Err(invalid(format!("Cannot specify more than one {} rule in a filter.", name.to_lowercase())));
        }
        rules.push((name.to_owned(), value.to_owned()));
    }
    Ok(rules)
}

/// The filter for event names such as `s3:ObjectCreated:Put` and `s3:ObjectRemoved:*`.
pub(super) fn filter<'e>(
    events: impl Iterator<Item = &'e str>,
    prefix: String,
    suffix: String,
) -> Result<Filter, Error> {
    if prefix.len().max(suffix.len()) > FILTER_BYTES_MAX {
        return Err(invalid(format!("A prefix or suffix can have at most {FILTER_BYTES_MAX} bytes.")));
    }
    let mut kinds = Vec::new();
    for event in events {
        let group = event.strip_suffix(":*").filter(|group| *group != "s3");
        let covers = |name: &str| name == event || name.rsplit_once(':').is_some_and(|(of, _)| Some(of) == group);
        if !Kind::ALL.iter().map(|kind| kind.name()).chain(NEVER_SENT.iter().copied()).any(covers) {
            return Err(invalid(format!("The event {event:?} is not supported for notifications.")));
        }
        kinds.retain(|kind: &Kind| !covers(kind.name()));
        kinds.extend(Kind::ALL.iter().filter(|kind| covers(kind.name())));
    }
    Ok(Filter { kinds, prefix, suffix })
}

fn invalid(message: String) -> Error {
    Error::new(Code::InvalidArgument, message)
}

fn not_implemented(service: &str) -> Error {
    Error::new(Code::NotImplemented, format!("Notifications to {service} are not implemented. Use a queue or a topic."))
}

pub(super) fn write(rules: &Notifications) -> String {
    Xml::document("NotificationConfiguration", |xml| {
        for Rule { id, destination, stated, .. } in &rules.0 {
            let target = match destination {
                Destination::Queue(_) => "Queue",
                Destination::Topic(_) => "Topic",
            };
            xml.group(&format!("{target}Configuration"), |xml| {
                xml.text("Id", id);
                xml.text(target, &stated.arn);
                stated.events.iter().for_each(|event| xml.text("Event", event));
                if !stated.filter.is_empty() {
                    xml.group("Filter", |xml| xml.group("S3Key", |xml| write_filter_rules(xml, &stated.filter)));
                }
            });
        }
    })
}

fn write_filter_rules(xml: &mut Xml, rules: &Tags) {
    for (name, value) in rules {
        xml.group("FilterRule", |xml| {
            xml.text("Name", name);
            xml.text("Value", value);
        });
    }
}
