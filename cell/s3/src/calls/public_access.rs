//! The public access block of a bucket.

use super::shared::{bucket_settings, change_bucket, with_no_content_status};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::{access::PublicAccessBlock, command::BucketChange};
use bulkhead_s3::Call;

/// GetPublicAccessBlock.
pub async fn get(cx: &mut RequestContext) -> Result<Reply, Error> {
    let block = bucket_settings(cx, Call::GetPublicAccessBlock).await?.access.public_access_block;
    Ok(Reply::xml(write_configuration(block.ok_or(Code::NoSuchPublicAccessBlockConfiguration)?)))
}

/// PutPublicAccessBlock.
pub async fn put(cx: &mut RequestContext) -> Result<Reply, Error> {
    let block = parse_configuration(&cx.buffered_body)?;
    change_bucket(cx, Call::PutPublicAccessBlock, BucketChange::PublicAccessBlock(Some(block))).await
}

/// DeletePublicAccessBlock: removes the bucket's Block Public Access settings.
pub async fn delete(cx: &mut RequestContext) -> Result<Reply, Error> {
    with_no_content_status(
        change_bucket(cx, Call::DeletePublicAccessBlock, BucketChange::PublicAccessBlock(None)).await,
    )
}

const SETTING_NAMES: [&str; 4] = ["BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"];

/// Parses `<PublicAccessBlockConfiguration>`. Omitted settings default to false.
pub fn parse_configuration(document: &[u8]) -> Result<PublicAccessBlock, Error> {
    let configuration = Element::parse(document, "PublicAccessBlockConfiguration")?;
    configuration.reject_unknown_children(&SETTING_NAMES)?;
    let [block_public_acls, ignore_public_acls, block_public_policy, restrict_public_buckets] =
        SETTING_NAMES.map(|name| match configuration.child_text(name)?.map(str::trim) {
            None => Ok(false),
            Some(text) if text.eq_ignore_ascii_case("true") => Ok(true),
            Some(text) if text.eq_ignore_ascii_case("false") => Ok(false),
            Some(_) => Err(malformed_xml(&format!("{name} must be true or false"))),
        });

    Ok(PublicAccessBlock {
        block_public_acls: block_public_acls?,
        ignore_public_acls: ignore_public_acls?,
        block_public_policy: block_public_policy?,
        restrict_public_buckets: restrict_public_buckets?,
    })
}

pub fn write_configuration(block: PublicAccessBlock) -> String {
    let values =
        [block.block_public_acls, block.ignore_public_acls, block.block_public_policy, block.restrict_public_buckets];
    XmlWriter::document("PublicAccessBlockConfiguration", |xml| {
        SETTING_NAMES.into_iter().zip(values).for_each(|(name, value)| xml.value(name, value));
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_access_block_round_trips() {
        let document = "<PublicAccessBlockConfiguration><BlockPublicAcls>TRUE</BlockPublicAcls>\
                        <RestrictPublicBuckets>true</RestrictPublicBuckets></PublicAccessBlockConfiguration>";
        let block = parse_configuration(document.as_bytes()).expect("valid");
        assert_eq!(
            block,
            PublicAccessBlock {
                block_public_acls: true,
                ignore_public_acls: false,
                block_public_policy: false,
                restrict_public_buckets: true
            }
        );

        assert_eq!(
            parse_configuration(write_configuration(block).as_bytes()).expect("the written document is valid"),
            block
        );
        for invalid_xml in ["<BlockPublicAcls>1</BlockPublicAcls>", "<BlockAll>true</BlockAll>"] {
            let document = format!("<PublicAccessBlockConfiguration>{invalid_xml}</PublicAccessBlockConfiguration>");
            assert!(parse_configuration(document.as_bytes()).is_err(), "{invalid_xml}");
        }
    }
}
