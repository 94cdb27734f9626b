//! GetBucketLocation

use super::shared::bucket_exists;
use crate::{answer::Answer, context::Context, error::Error, xml::Xml};

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let location = bucket_exists(cx).await?.location.unwrap_or_default();
    Ok(Answer::document(Xml::document("LocationConstraint", |xml| xml.escape(&location))))
}
