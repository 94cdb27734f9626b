//! Handles the S3 RestoreObject call. Objects in archival storage classes are always readable, so the call responds as
//! S3 does for an object that has already been restored.

use super::{logging::single_child, shared::change_object};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
    xml::{Element, malformed_xml},
};
use bulkhead_cell_index::command::ObjectChange;
use bulkhead_s3::Call;

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    validate_request(&cx.buffered_body)?;
    change_object(cx, Call::RestoreObject, ObjectChange::RestoreObject).await
}

/// Validates the optional `<RestoreRequest>`. Its `Days` and `Tier` elements have no effect.
pub(super) fn validate_request(document: &[u8]) -> Result<(), Error> {
    if document.is_empty() {
        return Ok(());
    }

    let request = Element::parse(document, "RestoreRequest")?;
    if ["Type", "SelectParameters", "OutputLocation"].iter().any(|name| request.children_named(name).next().is_some()) {
        return Err(Error::new(
            Code::NotImplemented,
            "Restores with a query or an output location are not implemented.",
        ));
    }

    request.reject_unknown_children(&["Days", "GlacierJobParameters", "Tier", "Description"])?;
    if request.child_text("Days")?.is_some_and(|days| !days.trim().parse::<i32>().is_ok_and(|days| days > 0)) {
        return Err(Error::new(Code::InvalidArgument, "'Days' must be a positive integer"));
    }

    match single_child(&request, "GlacierJobParameters")?.unwrap_or(&request).child_text("Tier")?.map(str::trim) {
        None | Some("Standard" | "Bulk" | "Expedited") => Ok(()),
        Some(_) => Err(malformed_xml("Tier must be Standard, Bulk or Expedited")),
    }
}
