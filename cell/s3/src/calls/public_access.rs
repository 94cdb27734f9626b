//! The public access block of a bucket.

use super::shared::{bucket_settings, change_bucket, no_content};
use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
    xml::{Element, Xml, malformed},
};
use bulkhead_cell_index::{access::PublicAccessBlock, command::BucketChange};
use bulkhead_s3::Call;

/// GetPublicAccessBlock.
pub async fn get(cx: &mut Context) -> Result<Answer, Error> {
    let block = bucket_settings(cx, Call::GetPublicAccessBlock).await?.access.block;
    Ok(Answer::document(write(block.ok_or(Code::NoSuchPublicAccessBlockConfiguration)?)))
}

/// PutPublicAccessBlock.
pub async fn put(cx: &mut Context) -> Result<Answer, Error> {
    let block = read(&cx.document)?;
    change_bucket(cx, Call::PutPublicAccessBlock, BucketChange::PublicAccessBlock(Some(block))).await
}

/// DeletePublicAccessBlock: nothing is blocked any more.
pub async fn delete(cx: &mut Context) -> Result<Answer, Error> {
    no_content(change_bucket(cx, Call::DeletePublicAccessBlock, BucketChange::PublicAccessBlock(None)).await)
}

const NAMES: [&str; 4] = ["BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"];

/// Reads `<PublicAccessBlockConfiguration>`. What it does not name is not blocked.
pub fn read(document: &[u8]) -> Result<PublicAccessBlock, Error> {
    let configuration = Element::parse(document, "PublicAccessBlockConfiguration")?;
    configuration.has_only(&NAMES)?;
    let [new_acls, acls, new_policies, policies] = NAMES.map(|name| match configuration.get(name)?.map(str::trim) {
        None => Ok(false),
        Some(text) if text.eq_ignore_ascii_case("true") => Ok(true),
        Some(text) if text.eq_ignore_ascii_case("false") => Ok(false),
        Some(_) => Err(malformed(&format!("{name} must be true or false"))),
    });
    Ok(PublicAccessBlock { new_acls: new_acls?, acls: acls?, new_policies: new_policies?, policies: policies? })
}

pub fn write(block: PublicAccessBlock) -> String {
    let values = [block.new_acls, block.acls, block.new_policies, block.policies];
    Xml::document("PublicAccessBlockConfiguration", |xml| {
        NAMES.into_iter().zip(values).for_each(|(name, value)| xml.value(name, value));
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_comes_back_as_it_was_stated() {
        let document = "<PublicAccessBlockConfiguration><BlockPublicAcls>TRUE</BlockPublicAcls>\
                        <RestrictPublicBuckets>true</RestrictPublicBuckets></PublicAccessBlockConfiguration>";
        let block = read(document.as_bytes()).expect("valid");
        assert_eq!(block, PublicAccessBlock { new_acls: true, acls: false, new_policies: false, policies: true });
        assert_eq!(read(write(block).as_bytes()).expect("ours"), block);
        for wrong in ["<BlockPublicAcls>1</BlockPublicAcls>", "<BlockAll>true</BlockAll>"] {
            let document = format!("<PublicAccessBlockConfiguration>{wrong}</PublicAccessBlockConfiguration>");
            assert!(read(document.as_bytes()).is_err(), "{wrong}");
        }
    }
}
