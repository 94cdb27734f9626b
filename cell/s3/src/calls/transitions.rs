//! Parses and writes the storage class transitions of a lifecycle rule. S3 requires a minimum number of days for some
//! classes; Bulkhead does not.

use super::lifecycle::{parse_midnight_date, parse_versions_to_keep};
use crate::{
    error::{Code, Error},
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::{
    date::xml_date,
    storage_class::StorageClass,
    transition::{Transition, TransitionSchedule},
};

pub const TRANSITION_ELEMENT: &str = "Transition";
pub const NONCURRENT_TRANSITION_ELEMENT: &str = "NoncurrentVersionTransition";

/// Reads the transitions of a `<Rule>`. Each class can occur once for current and once for noncurrent versions.
pub fn parse(rule: &Element) -> Result<Vec<Transition>, Error> {
    let mut transitions = Vec::<Transition>::new();
    for action in rule.children_named(TRANSITION_ELEMENT).chain(rule.children_named(NONCURRENT_TRANSITION_ELEMENT)) {
        let is_for_current_version = action.name == TRANSITION_ELEMENT;
        let schedule = if is_for_current_version {
            parse_current_version_schedule(action)?
        } else {
            parse_noncurrent_version_schedule(action)?
        };
        let class = target_class(action)?;
        if transitions.iter().any(|other| {
            other.storage_class == class && other.schedule.is_for_current_version() == is_for_current_version
        }) {
            let message = format!("'StorageClass' must be different for each {} of a rule", action.name);
            return Err(Error::new(Code::InvalidRequest, message));
        }
        transitions.push(Transition { schedule, storage_class: class });
    }

    Ok(transitions)
}

fn parse_current_version_schedule(action: &Element) -> Result<TransitionSchedule, Error> {
    action.reject_unknown_children(&["Days", "Date", "StorageClass"])?;
    match (parse_days(action, "Days")?, action.child_text("Date")?) {
        (Some(days), None) => Ok(TransitionSchedule::Days(days)),
        (None, Some(date)) => parse_midnight_date(date).map(TransitionSchedule::Date),
        (Some(_), Some(_)) | (None, None) => Err(malformed_xml("a Transition needs either Days or Date")),
    }
}

fn parse_noncurrent_version_schedule(action: &Element) -> Result<TransitionSchedule, Error> {
    action.reject_unknown_children(&["NoncurrentDays", "NewerNoncurrentVersions", "StorageClass"])?;
    let days = parse_days(action, "NoncurrentDays")?.ok_or_else(|| malformed_xml("NoncurrentDays is missing"))?;
    Ok(TransitionSchedule::Noncurrent { days, versions_to_keep: parse_versions_to_keep(action)? })
}

/// Parses a number of days. Unlike an expiration, a transition can have zero days.
fn parse_days(action: &Element, name: &str) -> Result<Option<u32>, Error> {
    let Some(text) = action.child_text(name)? else { return Ok(None) };
    let days = text.trim().parse::<i32>().ok().and_then(|days| u32::try_from(days).ok());
    days.map(Some).ok_or_else(|| {
        Error::new(Code::InvalidArgument, format!("'{name}' for {} action must be a nonnegative integer", action.name))
    })
}

fn target_class(action: &Element) -> Result<StorageClass, Error> {
    let name = action.child_text("StorageClass")?.ok_or_else(|| malformed_xml("StorageClass is missing"))?;
    let is_valid_target = |class: &StorageClass| class.transition_rank() > StorageClass::Standard.transition_rank();
    StorageClass::from_name(name.trim()).filter(is_valid_target).ok_or_else(|| {
        let targets: Vec<_> = StorageClass::ALL.into_iter().filter(is_valid_target).map(StorageClass::name).collect();
        let message = format!("The storage class is not valid for a transition. Use one of {}.", targets.join(", "));
        Error::new(Code::InvalidStorageClass, message)
    })
}

pub fn write(xml: &mut XmlWriter, transitions: &[Transition]) {
    for &Transition { schedule, storage_class: class } in transitions {
        xml.parent_element(
            if schedule.is_for_current_version() { TRANSITION_ELEMENT } else { NONCURRENT_TRANSITION_ELEMENT },
            |xml| {
                match schedule {
                    TransitionSchedule::Days(days) => xml.value("Days", days),
                    TransitionSchedule::Date(date) => xml.text("Date", &xml_date(date)),
                    TransitionSchedule::Noncurrent { days, versions_to_keep } => {
                        xml.value("NoncurrentDays", days);
                        if let Some(versions_to_keep) = versions_to_keep {
                            xml.value("NewerNoncurrentVersions", versions_to_keep);
                        }
                    }
                }

                xml.text("StorageClass", class.name());
            },
        );
    }
}
