//! Reads and sets the quota of a bucket. These calls are a Bulkhead extension of S3.
//!
//! An empty document removes the quota. There is no `DELETE` call.

use crate::{
    context::RequestContext,
    error::Error,
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_ops::bucket_quota;
use bulkhead_model::api::usage::BucketQuota;
use http::StatusCode;

const ROOT_ELEMENT: &str = "QuotaConfiguration";

/// GetBucketQuota.
pub async fn get(cx: &mut RequestContext) -> Result<Reply, Error> {
    let quota = bucket_quota::get(cx.node(), &cx.caller()?, &cx.bucket()).await?;
    Ok(Reply::xml(write(quota)))
}

/// PutBucketQuota.
pub async fn put(cx: &mut RequestContext) -> Result<Reply, Error> {
    let quota = read(&cx.buffered_body)?;
    bucket_quota::set(cx.node(), &cx.caller()?, &cx.bucket(), quota).await?;
    Ok(Reply::empty(StatusCode::OK))
}

pub(super) fn read(document: &[u8]) -> Result<BucketQuota, Error> {
    let configuration = Element::parse(document, ROOT_ELEMENT)?;
    configuration.reject_unknown_children(&["Bytes", "Objects"])?;
    Ok(BucketQuota { bytes: read_amount(&configuration, "Bytes")?, objects: read_amount(&configuration, "Objects")? })
}

fn read_amount(configuration: &Element, name: &str) -> Result<Option<u64>, Error> {
    let amount = configuration.child_text(name)?.map(|text| text.trim().parse::<u64>());
    amount.transpose().map_err(|_| malformed_xml(&format!("{name} must be an integer that is not negative")))
}

pub(super) fn write(quota: BucketQuota) -> String {
    XmlWriter::document(ROOT_ELEMENT, |xml| {
        if let Some(bytes) = quota.bytes {
            xml.value("Bytes", bytes);
        }
        if let Some(objects) = quota.objects {
            xml.value("Objects", objects);
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_round_trips_and_invalid_elements_are_rejected() {
        for quota in [BucketQuota::NONE, BucketQuota { bytes: Some(u64::MAX), objects: Some(0) }] {
            assert_eq!(read(write(quota).as_bytes()).ok(), Some(quota));
        }

        for element in ["<Bytes>-1</Bytes>", "<Bytes>1GiB</Bytes>", "<Objects/>", "<Size>1</Size>"] {
            assert!(read(format!("<{ROOT_ELEMENT}>{element}</{ROOT_ELEMENT}>").as_bytes()).is_err(), "{element}");
        }
    }
}
