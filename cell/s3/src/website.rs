//! Serves buckets as websites: index documents, error documents and redirects.
//!
//! Requests are never signed. They count against the bucket's owner, who has configured the website, and see what the bucket lets everyone read.

use super::{
    S3Api,
    answer::{Answer, Content},
    calls::page,
    context::Context,
    error::{Code, Error},
    headers::WEBSITE_REDIRECT,
};
use bulkhead_cell_index::{
    command::Refusal,
    record::Bucket,
    view::IndexView,
    website::{NewKey, Pages, Protocol, Redirect, RoutingRule, Website},
};
use bulkhead_cell_ops::OpError;
use bulkhead_model::headers;
use bulkhead_s3::{Call, Query};
use http::{Method, StatusCode, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The characters that stay as they are in the path of a URL.
const PATH: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');

impl S3Api {
    /// Answers a request for a page.
    pub(super) async fn page(&self, cx: &mut Context) -> Result<Answer, Error> {
        let call = match cx.head.method {
            Method::GET => Call::GetObject,
            Method::HEAD => Call::HeadObject,
            _ => return Err(Code::MethodNotAllowed.into()),
        };
        let (bucket, website) = self.website(cx).await?;
        let path = cx.key();
        let head = cx.head_mut()?;
        // A website ignores the parameters of the S3 API.
        head.query = Query::default();
        cx.account = Some(bucket.owner);
        cx.called = Some((call, self.cell.env.clock.now()));
        self.limit(cx, call)?;
        let pages = match website {
            Website::Elsewhere { host, protocol } => {
                let everything = Redirect { host: Some(host), protocol, ..Redirect::default() };
                return Ok(redirect(cx, &everything, None, &path));
            }
            Website::Pages(pages) => pages,
        };
        if let Some(rule) = first_rule(&pages, &path, None) {
            return Ok(redirect(cx, &rule.redirect, rule.prefix.as_deref(), &path));
        }
        self.admit(cx, call).await?;
        self.note(cx, call)?;
        let is_directory = path.is_empty() || path.ends_with('/');
        let key = if is_directory { format!("{path}{}", pages.index) } else { path.clone() };
        let found = match page::object(cx, key, page::Asked::ByClient).await {
            Ok(found) => found,
            Err(error) if is_absent(&error) => return instead(cx, &pages, &path, error).await,
            Err(error) => return Err(error),
        };
        match found.headers.get(WEBSITE_REDIRECT).cloned() {
            Some(location) => Ok(Answer::empty(StatusCode::MOVED_PERMANENTLY).with(header::LOCATION, location)),
            None => Ok(found),
        }
    }

    /// The request's bucket and its website.
    async fn website(&self, cx: &Context) -> Result<(Bucket, Website), Error> {
        // The local index may not yet have a change that the bucket's owner has seen acknowledged.
        let view = self.cell.index.read(cx.deadline).await.map_err(OpError::from)?;
        find(&view, &cx.bucket())
    }
}

fn find(view: &IndexView, name: &str) -> Result<(Bucket, Website), Error> {
    let bucket = view.bucket(name).map_err(OpError::from)?.ok_or(OpError::from(Refusal::NoSuchBucket))?;
    if view.account_settings(bucket.owner).map_err(OpError::from)?.suspended {
        return Err(Code::AccessDenied.into());
    }
    let website = view.website(bucket.id).map_err(OpError::from)?;
    Ok((bucket, website.ok_or(Code::NoSuchWebsiteConfiguration)?))
}

/// Whether the error says that a page is missing or not public. Other errors say nothing about it.
fn is_absent(error: &Error) -> bool {
    matches!(error.code.status(), StatusCode::NOT_FOUND | StatusCode::FORBIDDEN)
}

/// A page that the website looks for by itself, if it is there.
async fn look(cx: &Context, key: String) -> Result<Option<Answer>, Error> {
    match page::object(cx, key, page::Asked::ByWebsite).await {
        Ok(found) => Ok(Some(found)),
        Err(error) if is_absent(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The answer for a page that is missing or not public: a redirect, the error document, or a plain page.
async fn instead(cx: &Context, pages: &Pages, path: &str, error: Error) -> Result<Answer, Error> {
    let status = error.code.status();
    if let Some(rule) = first_rule(pages, path, Some(status)) {
        return Ok(redirect(cx, &rule.redirect, rule.prefix.as_deref(), path));
    }
    let is_directory = path.is_empty() || path.ends_with('/');
    // The client may have left out the slash behind a directory.
    if !is_directory && look(cx, format!("{path}/{}", pages.index)).await?.is_some() {
        let location = format!("/{}/", utf8_percent_encode(path, PATH));
        return Ok(Answer::empty(StatusCode::FOUND).with(header::LOCATION, location));
    }
    if let Some(key) = &pages.error
        && let Some(found) = look(cx, key.clone()).await?
    {
        return Ok(Answer { status, ..found });
    }
    let title = format!("{} {}", status.as_u16(), status.canonical_reason().unwrap_or_default());
    let code = error.code.name();
    let message = quick_xml::escape::escape(&*error.message);
    let text = format!(
        "<!DOCTYPE html>\n<html><head><title>{title}</title></head><body><h1>{title}</h1><p>{code}: {message}</p></body></html>\n"
    );
    let answer = Answer { content: Content::Whole(text.into()), ..Answer::empty(status) };
    Ok(answer.with(header::CONTENT_TYPE, "text/html; charset=utf-8"))
}

/// The first rule for this key, and for this status if there is one already.
fn first_rule<'p>(pages: &'p Pages, key: &str, status: Option<StatusCode>) -> Option<&'p RoutingRule> {
    let status = status.map(|status| status.as_u16());
    pages.rules.iter().find(|rule| {
        rule.status == status && rule.prefix.as_ref().is_none_or(|prefix| key.starts_with(prefix.as_str()))
    })
}

/// A redirect from `key`, of which a rule with `prefix` replaces the beginning.
fn redirect(cx: &Context, to: &Redirect, prefix: Option<&str>, key: &str) -> Answer {
    let asked = cx.head.headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let is_tls = cx.head.headers.contains_key(headers::TLS);
    let protocol = to.protocol.unwrap_or(if is_tls { Protocol::Https } else { Protocol::Http });
    let location = location(protocol, to.host.as_deref().unwrap_or(asked), &new_key(to, prefix, key));
    let status = to.status.and_then(|status| StatusCode::from_u16(status).ok());
    Answer::empty(status.unwrap_or(StatusCode::MOVED_PERMANENTLY)).with(header::LOCATION, location)
}

fn new_key(to: &Redirect, prefix: Option<&str>, key: &str) -> String {
    match &to.key {
        None => key.to_owned(),
        Some(NewKey::Whole(key)) => key.clone(),
        Some(NewKey::Prefix(new)) => {
            let rest = prefix.and_then(|prefix| key.strip_prefix(prefix)).unwrap_or(key);
            format!("{new}{rest}")
        }
    }
}

fn location(protocol: Protocol, host: &str, key: &str) -> String {
    format!("{}://{host}/{}", protocol.name(), utf8_percent_encode(key, PATH))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(prefix: Option<&str>, status: Option<u16>, key: Option<NewKey>) -> RoutingRule {
        RoutingRule { prefix: prefix.map(str::to_owned), status, redirect: Redirect { key, ..Redirect::default() } }
    }

    #[test]
    fn a_rule_redirects_what_meets_all_its_conditions() {
        let new = |text: &str| Some(NewKey::Prefix(text.into()));
        let rules = vec![
            rule(Some("docs/"), None, new("documents/")),
            rule(Some("old/"), Some(404), Some(NewKey::Whole("gone.html".into()))),
            rule(None, Some(403), new("login/")),
        ];
        let pages = Pages { index: "index.html".into(), error: None, rules };
        for (key, status, expected) in [
            ("docs/a b", None, Some("documents/a b")),
            ("doc", None, None),
            ("old/a", None, None),
            ("old/a", Some(StatusCode::NOT_FOUND), Some("gone.html")),
            ("new/a", Some(StatusCode::NOT_FOUND), None),
            ("new/a", Some(StatusCode::FORBIDDEN), Some("login/new/a")),
        ] {
            let found =
                first_rule(&pages, key, status).map(|rule| new_key(&rule.redirect, rule.prefix.as_deref(), key));
            assert_eq!(found.as_deref(), expected, "{key} {status:?}");
        }
        assert_eq!(location(Protocol::Https, "a.example", "ä b/c"), "https://a.example/%C3%A4%20b/c");
    }

    #[test]
    fn a_page_is_missing_only_if_the_answer_says_so() {
        for (code, expected) in [
            (Code::NoSuchKey, true),
            (Code::AccessDenied, true),
            (Code::ServiceUnavailable, false),
            (Code::SlowDown, false),
        ] {
            assert_eq!(is_absent(&code.into()), expected, "{code:?}");
        }
    }
}
