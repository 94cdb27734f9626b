//! The versioning configuration of a bucket.

use super::shared::{bucket_settings, change_bucket};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::{command::BucketChange, version::Versioning};
use bulkhead_s3::Call;

/// GetBucketVersioning.
pub async fn get(cx: &mut RequestContext) -> Result<Reply, Error> {
    let status = match bucket_settings(cx, Call::GetBucketVersioning).await?.mode.versioning {
        Versioning::Never => None,
        Versioning::Enabled => Some("Enabled"),
        Versioning::Suspended => Some("Suspended"),
    };
    Ok(Reply::xml(XmlWriter::document("VersioningConfiguration", |xml| xml.optional_text("Status", status))))
}

/// PutBucketVersioning.
pub async fn put(cx: &mut RequestContext) -> Result<Reply, Error> {
    let enabled = parse_enabled(&cx.buffered_body)?;
    change_bucket(cx, Call::PutBucketVersioning, BucketChange::Versioning { enabled }).await
}

pub(super) fn parse_enabled(document: &[u8]) -> Result<bool, Error> {
    let configuration = Element::parse(document, "VersioningConfiguration")?;
    configuration.reject_unknown_children(&["Status", "MfaDelete"])?;
    if configuration.child_text("MfaDelete")?.is_some_and(|text| text.trim() != "Disabled") {
        return Err(Error::new(Code::NotImplemented, "MfaDelete is not implemented."));
    }

    match configuration.child_text("Status")?.map(str::trim) {
        Some("Enabled") => Ok(true),
        Some("Suspended") => Ok(false),
        Some(_) => Err(malformed_xml("Status must be Enabled or Suspended")),
        None => Err(Code::IllegalVersioningConfigurationException.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versioning_is_enabled_or_suspended() {
        let parse_content = |content: &str| {
            let document = format!("<VersioningConfiguration>{content}</VersioningConfiguration>");
            parse_enabled(document.as_bytes()).map_err(|error| error.code)
        };

        for (content, expected) in [
            ("<Status>Enabled</Status>", Ok(true)),
            ("<MfaDelete>Disabled</MfaDelete><Status>Suspended</Status>", Ok(false)),
            ("<MfaDelete>Enabled</MfaDelete><Status>Enabled</Status>", Err(Code::NotImplemented)),
            ("<Status>enabled</Status>", Err(Code::MalformedXML)),
            ("", Err(Code::IllegalVersioningConfigurationException)),
        ] {
            assert_eq!(parse_content(content), expected, "{content}");
        }
    }
}
