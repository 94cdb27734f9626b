//! CreateBucket

use super::{
    acl,
    shared::{DEFAULT_REGION, bucket_exists},
    tags::{self, Tagged},
};
use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
    xml::Element,
};
use bulkhead_cell_index::{
    access::Ownership,
    command::{BucketChange, Refusal},
    version::Tags,
};
use bulkhead_cell_ops::{OpError, create_bucket};
use http::{StatusCode, header};

/// The longest location constraint.
const REGION_BYTES_MAX: usize = 32;

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let (location, tags) = if cx.document.is_empty() {
        (None, Tags::new())
    } else {
        configuration(&Element::parse(&cx.document, "CreateBucketConfiguration")?)?
    };
    let mut changes = Vec::new();
    if cx.head.text("x-amz-bucket-object-lock-enabled")?.is_some_and(|text| text.eq_ignore_ascii_case("true")) {
        changes.extend([BucketChange::Versioning { enabled: true }, BucketChange::ObjectLock { default: None }]);
    }
    if !tags.is_empty() {
        changes.push(BucketChange::Tags(tags));
    }
    if let Some(name) = cx.head.text("x-amz-object-ownership")? {
        match acl::ownership(name)? {
            Ownership::Enforced => {}
            ownership @ Ownership::Preferred => changes.push(BucketChange::Ownership(ownership)),
        }
    }
    let grants = acl::in_headers(&cx.head, cx.account()?)?;
    changes.extend(grants.filter(|grants| !grants.is_empty()).map(BucketChange::Acl));
    let is_plain = changes.is_empty();
    let asked = create_bucket::Request { bucket: cx.bucket(), location: location.clone(), changes };
    match create_bucket::run(cx.cell(), &cx.caller()?, asked).await {
        Ok(()) => {}
        // Success, but only in us-east-1, as in S3.
        Err(OpError::Refused(Refusal::BucketAlreadyOwnedByYou))
            if is_plain && cx.front.region == DEFAULT_REGION && bucket_exists(cx).await?.location == location => {}
        Err(OpError::AclsOff) => return Err(Code::InvalidBucketAclWithObjectOwnership.into()),
        Err(error) => return Err(error.into()),
    }
    Ok(Answer::empty(StatusCode::OK).with(header::LOCATION, format!("/{}", cx.bucket())))
}

/// Parses the location constraint and the tags. Operators name their own regions, so any name that is well formed is stored and returned.
pub(super) fn configuration(configuration: &Element) -> Result<(Option<String>, Tags), Error> {
    const CONSTRAINT: &str = "LocationConstraint";
    if let Some(other) =
        configuration.children.iter().find(|child| ![CONSTRAINT, "Tags"].contains(&child.name.as_str()))
    {
        let message = format!("{} is not implemented for CreateBucket.", other.name);
        return Err(Error::new(Code::NotImplemented, message));
    }
    let tags = configuration.all("Tags").flat_map(|tags| tags.all("Tag")).map(tags::tag).collect::<Result<_, _>>()?;
    let tags = tags::check(tags, Tagged::Bucket)?;
    let Some(region) = configuration.get(CONSTRAINT)?.map(str::trim) else { return Ok((None, tags)) };
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'-';
    if !(1..=REGION_BYTES_MAX).contains(&region.len()) || !region.bytes().all(allowed) {
        return Err(Code::InvalidLocationConstraint.into());
    }
    Ok((Some(region.to_owned()), tags))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_any_name_a_region_could_have() {
        let read = |inner: &str| {
            let text = format!("<CreateBucketConfiguration>{inner}</CreateBucketConfiguration>");
            let read = Element::parse(text.as_bytes(), "CreateBucketConfiguration").expect("well formed");
            configuration(&read).map(|(location, _)| location)
        };
        let of = |region: &str| read(&format!("<LocationConstraint>{region}</LocationConstraint>"));
        assert_eq!(read("").expect("nothing is asked for"), None);
        for region in ["eu-central-1", "EU"] {
            assert_eq!(of(region).expect("a region").as_deref(), Some(region));
        }
        for bad in ["", "a b", "x/y", &"a".repeat(33)] {
            assert!(of(bad).is_err(), "{bad}");
        }
        assert_eq!(read("<Bucket/>").expect_err("it would be lost").code, Code::NotImplemented);
    }
}
