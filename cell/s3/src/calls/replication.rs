//! The replication configuration of a bucket, in both of S3's versions.

use super::{
    lifecycle,
    shared::{bucket_settings, change_bucket, no_content},
};
use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
    headers::class_named,
    xml::{Element, Xml, malformed},
};
use bulkhead_cell_index::{
    command::BucketChange,
    lifecycle::{Filter, FilterForm},
    replication::{Destination, Replication, Rule},
    storage_class::StorageClass,
};
use bulkhead_cell_limits::{LIFECYCLE_BYTES_MAX, LIFECYCLE_RULES_MAX, RULE_ID_CHARACTERS_MAX, moves::DESTINATIONS_MAX};
use bulkhead_model::names::check_bucket_name;
use bulkhead_s3::Call;
use std::collections::BTreeSet;

const BUCKET_ARN: &str = "arn:aws:s3:::";

/// GetBucketReplication.
pub async fn get(cx: &mut Context) -> Result<Answer, Error> {
    let replication = bucket_settings(cx, Call::GetBucketReplication).await?.replication;
    Ok(Answer::document(write(&replication.ok_or(Code::ReplicationConfigurationNotFoundError)?)))
}

/// PutBucketReplication: replaces all rules. They count for versions that are written from now on.
pub async fn put(cx: &mut Context) -> Result<Answer, Error> {
    change_bucket(cx, Call::PutBucketReplication, BucketChange::Replication(Some(read(&cx.document)?))).await
}

/// DeleteBucketReplication.
pub async fn delete(cx: &mut Context) -> Result<Answer, Error> {
    no_content(change_bucket(cx, Call::DeleteBucketReplication, BucketChange::Replication(None)).await)
}

pub(super) fn read(document: &[u8]) -> Result<Replication, Error> {
    if document.len() > LIFECYCLE_BYTES_MAX {
        return Err(Code::MaxMessageLengthExceeded.into());
    }
    let configuration = Element::parse(document, "ReplicationConfiguration")?;
    configuration.has_only(&["Role", "Rule"])?;
    let role = configuration.get("Role")?.ok_or_else(|| malformed("the Role is missing"))?.to_owned();
    let rules = configuration.all("Rule").zip(1..).map(|(rule, number)| self::rule(rule, number));
    let rules = rules.collect::<Result<Vec<_>, _>>()?;
    if !(1..=LIFECYCLE_RULES_MAX).contains(&rules.len()) {
        return Err(malformed(&format!("there must be 1 to {LIFECYCLE_RULES_MAX} rules")));
    }
    let destinations: BTreeSet<_> = rules.iter().map(|rule| &rule.destination.bucket).collect();
    if destinations.len() > DESTINATIONS_MAX {
        return Err(refused(&format!("The rules can specify at most {DESTINATIONS_MAX} destination buckets.")));
    }
    for (at, rule) in rules.iter().enumerate() {
        rules[..at].iter().try_for_each(|other| check_pair(rule, other))?;
    }
    Ok(Replication { role, rules })
}

fn refused(message: &str) -> Error {
    Error::new(Code::InvalidRequest, message.to_owned())
}

fn is_first_version(rule: &Rule) -> bool {
    rule.filter.form == FilterForm::RulePrefix
}

fn check_pair(rule: &Rule, other: &Rule) -> Result<(), Error> {
    let [own, others] = [rule, other].map(|rule| rule.filter.prefix.as_deref().unwrap_or_default());
    match (is_first_version(rule), is_first_version(other)) {
        _ if rule.id == other.id => Err(Error::new(Code::InvalidArgument, "Rule Id must be unique")),
        (true, false) | (false, true) => Err(refused("If any rule has a Filter, all rules must have one.")),
        (true, true) if rule.destination.bucket != other.destination.bucket => {
            Err(refused("Rules without a Filter must all have the same destination bucket."))
        }
        (true, true) if own.starts_with(others) || others.starts_with(own) => {
            Err(refused(&format!("Found overlapping prefixes '{own}' and '{others}'")))
        }
        (false, false) if rule.priority == other.priority => Err(refused("Found duplicate priority.")),
        (true, true) | (false, false) => Ok(()),
    }
}

/// Whether the element's `Status` is `Enabled`.
fn is_enabled(element: &Element) -> Result<bool, Error> {
    match element.get("Status")?.map(str::trim) {
        Some("Enabled") => Ok(true),
        Some("Disabled") => Ok(false),
        Some(_) | None => Err(malformed(&format!("the Status of {} must be Enabled or Disabled", element.name))),
    }
}

/// The status of the child of this name, if there is one.
fn switch(parent: Option<&Element>, name: &str) -> Result<Option<bool>, Error> {
    parent.and_then(|parent| parent.all(name).next()).map(is_enabled).transpose()
}

fn unbuilt(what: &str) -> Error {
    Error::new(Code::NotImplemented, format!("{what} is not implemented."))
}

fn rule(rule: &Element, number: usize) -> Result<Rule, Error> {
    const MARKERS: &str = "DeleteMarkerReplication";
    const CRITERIA: &str = "SourceSelectionCriteria";
    const EXISTING: &str = "ExistingObjectReplication";
    rule.has_only(&["ID", "Priority", "Prefix", "Filter", "Status", "Destination", MARKERS, CRITERIA, EXISTING])?;
    let id = rule.get("ID")?.filter(|id| !id.is_empty()).map_or_else(|| format!("rule-{number}"), str::to_owned);
    if id.chars().count() > RULE_ID_CHARACTERS_MAX {
        return Err(Error::new(Code::InvalidArgument, "ID length should not exceed allowed limit of 255"));
    }
    let criteria = rule.all(CRITERIA).next();
    criteria.map_or(Ok(()), |criteria| criteria.has_only(&["SseKmsEncryptedObjects", "ReplicaModifications"]))?;
    let disables = |parent, name| match switch(parent, name)? {
        Some(true) => Err(unbuilt(name)),
        stated => Ok(stated.is_some()),
    };
    let priority = |text: &str| text.trim().parse().map_err(|_| malformed("Priority must be a non-negative integer"));
    let read = Rule {
        id,
        priority: rule.get("Priority")?.map(priority).transpose()?,
        is_enabled: is_enabled(rule)?,
        // Terraform leaves out the empty prefix of a rule of the first version.
        filter: match rule.all("Prefix").chain(rule.all("Filter")).next() {
            Some(_) => lifecycle::filter(rule)?,
            None => Filter { form: FilterForm::RulePrefix, prefix: Some(String::new()), ..Filter::default() },
        },
        markers: switch(Some(rule), MARKERS)?,
        named_keys: switch(criteria, "SseKmsEncryptedObjects")?,
        disables: (disables(criteria, "ReplicaModifications")?, disables(Some(rule), EXISTING)?),
        destination: destination(
            rule.all("Destination").next().ok_or_else(|| malformed("a Rule needs a Destination"))?,
        )?,
    };
    let is_first = is_first_version(&read);
    let has_key = read.destination.key.is_some();
    Err(match read.markers {
        _ if read.filter.larger_than.or(read.filter.smaller_than).is_some() => {
            malformed("a replication Filter cannot specify object sizes")
        }
        Some(_) if is_first => refused("DeleteMarkerReplication cannot be used in a rule without a Filter."),
        None if !is_first => refused("DeleteMarkerReplication must be specified in a rule with a Filter."),
        Some(true) if !read.filter.tags.is_empty() => {
            refused("Delete marker replication is not supported if any Tag filter is specified.")
        }
        _ if has_key != (read.named_keys == Some(true)) => {
            refused("ReplicaKmsKeyID must be specified if, and only if, SseKmsEncryptedObjects is enabled.")
        }
        Some(_) | None => return Ok(read),
    })
}

fn destination(destination: &Element) -> Result<Destination, Error> {
    const OWNER: &str = "AccessControlTranslation";
    const ENCRYPTION: &str = "EncryptionConfiguration";
    if let Some(name) = ["ReplicationTime", "Metrics"].into_iter().find(|name| destination.all(name).next().is_some()) {
        return Err(unbuilt(name));
    }
    destination.has_only(&["Bucket", "Account", "StorageClass", OWNER, ENCRYPTION])?;
    let wrong = |why: &'static str| Error::new(Code::InvalidArgument, why);
    let bucket = destination.get("Bucket")?.and_then(|arn| arn.strip_prefix(BUCKET_ARN));
    let bucket = bucket.filter(|name| check_bucket_name(name).is_ok());
    let account = |text: &str| text.parse().map_err(|_| wrong("The Account of a Destination must have twelve digits."));
    let class = destination.get("StorageClass")?.map(class_named).transpose()?;
    let child = |name, field| destination.all(name).next().map_or(Ok(None), |child| child.get(field));
    let owner = child(OWNER, "Owner")?;
    if owner.is_some_and(|owner| owner != "Destination") {
        return Err(malformed("the Owner of an AccessControlTranslation must be Destination"));
    }
    Ok(Destination {
        bucket: bucket.ok_or_else(|| wrong("The Bucket of a Destination must be arn:aws:s3:::NAME."))?.to_owned(),
        account: destination.get("Account")?.map(account).transpose()?,
        key: child(ENCRYPTION, "ReplicaKmsKeyID")?.map(str::to_owned),
        class,
        names_owner: owner.is_some(),
    })
}

/// Writes the document as the client stated it.
pub(super) fn write(replication: &Replication) -> String {
    Xml::document("ReplicationConfiguration", |xml| {
        xml.text("Role", &replication.role);
        replication.rules.iter().for_each(|rule| xml.group("Rule", |xml| write_rule(xml, rule)));
    })
}

fn write_rule(xml: &mut Xml, rule: &Rule) {
    let status = |xml: &mut Xml, is_on| xml.text("Status", if is_on { "Enabled" } else { "Disabled" });
    let switch = |xml: &mut Xml, name, stated: Option<bool>| {
        stated.into_iter().for_each(|is_on| xml.group(name, |xml| status(xml, is_on)));
    };
    xml.text("ID", &rule.id);
    rule.priority.into_iter().for_each(|priority| xml.value("Priority", priority));
    lifecycle::write_filter(xml, &rule.filter);
    status(xml, rule.is_enabled);
    switch(xml, "DeleteMarkerReplication", rule.markers);
    switch(xml, "ExistingObjectReplication", rule.disables.1.then_some(false));
    if rule.named_keys.is_some() || rule.disables.0 {
        xml.group("SourceSelectionCriteria", |xml| {
            switch(xml, "SseKmsEncryptedObjects", rule.named_keys);
            switch(xml, "ReplicaModifications", rule.disables.0.then_some(false));
        });
    }
    let Destination { bucket, account, key, class, names_owner } = &rule.destination;
    xml.group("Destination", |xml| {
        xml.text("Bucket", &format!("{BUCKET_ARN}{bucket}"));
        account.iter().for_each(|account| xml.value("Account", account));
        xml.maybe("StorageClass", class.map(StorageClass::name));
        if *names_owner {
            xml.group("AccessControlTranslation", |xml| xml.text("Owner", "Destination"));
        }
        key.iter().for_each(|key| xml.group("EncryptionConfiguration", |xml| xml.text("ReplicaKmsKeyID", key)));
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::{lifecycle::Subject, replication::Selected};

    const ON: &str = "<DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication>";
    const OFF: &str = "<DeleteMarkerReplication><Status>Disabled</Status></DeleteMarkerReplication>";
    const TAG: &str = "<Filter><Tag><Key>k</Key><Value>v</Value></Tag></Filter>";

    /// Rules, each with its destination.
    fn rules(rules: &[(&str, &str)]) -> Result<Replication, Error> {
        let one = |(fields, to): &(&str, &str)| {
            format!(
                "<Rule><Status>Enabled</Status>{fields}<Destination><Bucket>{BUCKET_ARN}{to}</Bucket></Destination></Rule>"
            )
        };
        let rules: String = rules.iter().map(one).collect();
        read(format!("<ReplicationConfiguration><Role>r</Role>{rules}</ReplicationConfiguration>").as_bytes())
    }

    #[test]
    fn the_rule_with_the_highest_priority_decides_for_its_destination() {
        let all = format!("<Priority>1</Priority><Filter/>{ON}");
        let logs = format!("<Priority>3</Priority><Filter><Prefix>logs/</Prefix></Filter>{OFF}");
        let tagged = format!("<Priority>2</Priority>{TAG}{OFF}");
        let stated = rules(&[(&all, "one"), (&logs, "one"), (&tagged, "two")]).expect("valid");
        assert_eq!(read(write(&stated).as_bytes()).ok().as_ref(), Some(&stated));
        let to =
            |version| stated.destinations(version).iter().map(|to| to.bucket.clone()).collect::<Vec<_>>().join(" ");
        let object =
            |tags, has_named_key| Selected::Object { subject: Subject { key: "logs/a", len: 1, tags }, has_named_key };
        let tags = [("k".to_owned(), "v".to_owned())];
        assert_eq!([to(object(&[], false)), to(object(&tags, false)), to(object(&tags, true))], ["one", "one two", ""]);
        assert_eq!([to(Selected::Marker { key: "a" }), to(Selected::Marker { key: "logs/a" })], ["one", ""]);
    }

    #[test]
    fn rules_that_s3_refuses_or_that_cannot_be_carried_out_are_refused() {
        let second = format!("<Filter/>{OFF}");
        let existing = "<ExistingObjectReplication><Status>Enabled</Status></ExistingObjectReplication>";
        let kms = "<SourceSelectionCriteria><SseKmsEncryptedObjects><Status>Enabled</Status></SseKmsEncryptedObjects></SourceSelectionCriteria>";
        for (stated, code) in [
            (&[("<Filter/>", "one")][..], Code::InvalidRequest),
            (&[(&format!("<Prefix/>{ON}"), "one")], Code::InvalidRequest),
            (&[(&format!("{TAG}{ON}"), "one")], Code::InvalidRequest),
            (&[(&format!("{second}{kms}"), "one")], Code::InvalidRequest),
            (&[(&second, "one"), (&second, "two")], Code::InvalidRequest),
            (&[("<Prefix>a</Prefix>", "one"), ("<Prefix>ab</Prefix>", "one")], Code::InvalidRequest),
            (&[(&format!("{second}{existing}"), "one")], Code::NotImplemented),
            (&[(&second, "NO")], Code::InvalidArgument),
            (&[], Code::MalformedXML),
        ] {
            assert_eq!(rules(stated).expect_err("refused").code, code, "{stated:?}");
        }
    }
}
