//! S3's calls that are not implemented. They are refused before they get here.

use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
};

pub async fn answer(_: &mut Context) -> Result<Answer, Error> {
    Err(Code::NotImplemented.into())
}
