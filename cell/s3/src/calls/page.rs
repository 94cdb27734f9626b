//! An object as a page of a website.

use super::read::{Found, asked, nothing};
use crate::{
    answer::{Answer, Content},
    context::Context,
    error::Error,
};
use bulkhead_cell_ops::{get_object, head_object};
use http::Method;

/// The party that wants the object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Asked {
    /// The client, perhaps a range of it or only if it has changed.
    ByClient,
    /// The website, which sends it instead of what the client asked for.
    ByWebsite,
}

pub async fn object(cx: &Context, key: String, by: Asked) -> Result<Answer, Error> {
    let asked = match by {
        Asked::ByClient => get_object::Request { key, ..asked(cx)? },
        Asked::ByWebsite => get_object::Request { bucket: cx.bucket(), key, ..Default::default() },
    };
    let cell = cx.cell();
    let caller = cx.caller()?;
    let found = if cx.head.method == Method::HEAD {
        let head_object::Response { head, range, len, .. } = head_object::run(cell, &caller, asked).await?;
        Found { object: head, range, len, content: nothing() }
    } else {
        let get_object::Response { head, range, len, body } = get_object::run(cell, &caller, asked).await?;
        Found { object: head, range, len, content: Content::Stream(body) }
    };
    found.answer(&cx.head)
}
