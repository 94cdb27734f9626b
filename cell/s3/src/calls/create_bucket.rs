//! Handles the S3 CreateBucket call.

use super::{
    acl,
    shared::{DEFAULT_REGION, require_bucket},
    tags::{self, TagTarget},
};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
    xml::Element,
};
use bulkhead_cell_index::{
    access::ObjectOwnership,
    command::{BucketChange, Rejection},
    version::Tags,
};
use bulkhead_cell_ops::{OpError, create_bucket};
use http::{StatusCode, header};

/// The maximum length of a location constraint.
const REGION_BYTES_MAX: usize = 32;

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let (location, tags) = if cx.buffered_body.is_empty() {
        (None, Tags::new())
    } else {
        parse_configuration(&Element::parse(&cx.buffered_body, "CreateBucketConfiguration")?)?
    };

    let mut initial_settings = Vec::new();
    if cx.head.header_text("x-amz-bucket-object-lock-enabled")?.is_some_and(|text| text.eq_ignore_ascii_case("true")) {
        initial_settings
            .extend([BucketChange::Versioning { enabled: true }, BucketChange::ObjectLock { default_retention: None }]);
    }
    if !tags.is_empty() {
        initial_settings.push(BucketChange::Tags(tags));
    }

    if let Some(name) = cx.head.header_text("x-amz-object-ownership")? {
        match acl::parse_ownership(name)? {
            ObjectOwnership::BucketOwnerEnforced => {}
            ownership @ ObjectOwnership::BucketOwnerPreferred => {
                initial_settings.push(BucketChange::Ownership(ownership))
            }
        }
    }

    let grants = acl::grants_from_headers(&cx.head, cx.account()?)?;
    initial_settings.extend(grants.filter(|grants| !grants.is_empty()).map(BucketChange::Acl));
    let has_default_settings = initial_settings.is_empty();
    let request = create_bucket::Request { bucket: cx.bucket(), location: location.clone(), initial_settings };
    match create_bucket::run(cx.node(), &cx.caller()?, request).await {
        Ok(()) => {}
        // As in S3, recreating one's own bucket succeeds only in us-east-1.
        Err(OpError::Rejected(Rejection::BucketAlreadyOwnedByYou))
            if has_default_settings
                && cx.api.region == DEFAULT_REGION
                && require_bucket(cx).await?.location == location => {}
        Err(OpError::AclsDisabled) => return Err(Code::InvalidBucketAclWithObjectOwnership.into()),
        Err(error) => return Err(error.into()),
    }

    Ok(Reply::empty(StatusCode::OK).with_header(header::LOCATION, format!("/{}", cx.bucket())))
}

/// Parses the location constraint and the tags. Any well-formed region name is accepted, because operators choose the
/// names of their regions.
pub(super) fn parse_configuration(configuration: &Element) -> Result<(Option<String>, Tags), Error> {
    const LOCATION_CONSTRAINT_ELEMENT: &str = "LocationConstraint";
    if let Some(unsupported_element) = configuration
        .children
        .iter()
        .find(|child| ![LOCATION_CONSTRAINT_ELEMENT, "Tags"].contains(&child.name.as_str()))
    {
        let message = format!("{} is not implemented for CreateBucket.", unsupported_element.name);
        return Err(Error::new(Code::NotImplemented, message));
    }

    let tags = configuration
        .children_named("Tags")
        .flat_map(|tags| tags.children_named("Tag"))
        .map(tags::parse_tag)
        .collect::<Result<_, _>>()?;

    let tags = tags::validate(tags, TagTarget::Bucket)?;
    let Some(region) = configuration.child_text(LOCATION_CONSTRAINT_ELEMENT)?.map(str::trim) else {
        return Ok((None, tags));
    };
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'-';
    if !(1..=REGION_BYTES_MAX).contains(&region.len()) || !region.bytes().all(is_allowed) {
        return Err(Code::InvalidLocationConstraint.into());
    }
    Ok((Some(region.to_owned()), tags))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_accepts_any_well_formed_region_name() {
        let parse_location = |inner: &str| {
            let text = format!("<CreateBucketConfiguration>{inner}</CreateBucketConfiguration>");
            let element = Element::parse(text.as_bytes(), "CreateBucketConfiguration").expect("well formed");
            parse_configuration(&element).map(|(location, _)| location)
        };

        let parse_region = |region: &str| parse_location(&format!("<LocationConstraint>{region}</LocationConstraint>"));
        assert_eq!(parse_location("").expect("an empty configuration is valid"), None);
        for region in ["eu-central-1", "EU"] {
            assert_eq!(parse_region(region).expect("the region name is valid").as_deref(), Some(region));
        }
        for invalid_region in ["", "a b", "x/y", &"a".repeat(33)] {
            assert!(parse_region(invalid_region).is_err(), "{invalid_region}");
        }
        assert_eq!(
            parse_location("<Bucket/>").expect_err("an unsupported element is rejected").code,
            Code::NotImplemented
        );
    }
}
