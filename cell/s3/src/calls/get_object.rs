//! GetObject

use super::read::{Found, asked};
use crate::{
    answer::{Answer, Content},
    context::Context,
    error::Error,
};
use bulkhead_cell_ops::get_object;

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let get_object::Response { head, range, len, body } = get_object::run(cx.cell(), &cx.caller()?, asked(cx)?).await?;
    Found { object: head, range, len, content: Content::Stream(body) }.answer(&cx.head)
}
