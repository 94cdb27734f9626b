//! HeadObject

use super::read::{Found, asked, nothing};
use crate::{answer::Answer, context::Context, error::Error};
use bulkhead_cell_ops::head_object;

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let head_object::Response { head, range, len, .. } = head_object::run(cx.cell(), &cx.caller()?, asked(cx)?).await?;
    Found { object: head, range, len, content: nothing() }.answer(&cx.head)
}
