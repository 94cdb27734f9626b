//! Listings (version 2).

use super::{
    call::Call,
    outcome::{Lost, Outcome},
    session::Session,
};
use crate::limits::ANSWER_BYTES_MAX;
use anyhow::Context;
use http::Method;
use percent_encoding::percent_decode_str;
use quick_xml::{Reader, escape::resolve_predefined_entity, events::Event};
use std::mem;

/// What to list.
#[derive(Debug, Clone, Default)]
pub struct ListQuery<'a> {
    pub bucket: &'a str,
    pub prefix: &'a str,
    pub delimiter: Option<&'a str>,
    /// Keys per page, at most 1,000; the server's default when `None`.
    pub max_keys: Option<u32>,
}

/// One object of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedObject {
    pub key: String,
    pub size: u64,
    pub etag: String,
}

/// One page of a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Page {
    pub objects: Vec<ListedObject>,
    pub prefixes: Vec<String>,
    /// Token of the next page; `None` on the last one.
    pub next: Option<String>,
}

/// All pages of a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listed {
    pub objects: Vec<ListedObject>,
    pub prefixes: Vec<String>,
    pub pages: u64,
}

impl Session {
    /// Fetches one page: the first, or the one after the page that returned `token`.
    pub async fn list_page(&mut self, query: &ListQuery<'_>, token: Option<&str>) -> Outcome<Page> {
        let mut call = Call::new(Method::GET, query.bucket, "");
        if let Some(token) = token {
            call = call.query("continuation-token", token);
        }
        if let Some(delimiter) = query.delimiter {
            call = call.query("delimiter", delimiter);
        }
        call = call.query("encoding-type", "url").query("list-type", "2");
        if let Some(max_keys) = query.max_keys {
            call = call.query("max-keys", max_keys.to_string());
        }
        call = call.query("prefix", query.prefix);
        self.call(call)
            .await
            .and_then(async |answer| answer.read(ANSWER_BYTES_MAX).await)
            .await
            .and_then(async |body| parse(&body))
            .await
    }

    /// Fetches all pages.
    pub async fn list(&mut self, query: &ListQuery<'_>) -> Outcome<Listed> {
        let mut listed = Listed::default();
        let mut token = None;
        loop {
            match self.list_page(query, token.as_deref()).await {
                Outcome::Ok(page) => {
                    listed.objects.extend(page.objects);
                    listed.prefixes.extend(page.prefixes);
                    listed.pages += 1;
                    token = page.next;
                }
                Outcome::Refused(refusal) => return Outcome::Refused(refusal),
                Outcome::Unsent(why) => return Outcome::Unsent(why),
                Outcome::Unknown(lost) => return Outcome::Unknown(lost),
            }
            if token.is_none() {
                return Outcome::Ok(listed);
            }
        }
    }
}

fn parse(body: &[u8]) -> Outcome<Page> {
    match read(body) {
        Ok(page) => Outcome::Ok(page),
        Err(why) => Outcome::Unknown(Lost::Malformed(format!("a listing that cannot be read: {why}"))),
    }
}

/// Parses event by event, which is fast: a page has a thousand objects, and the load test's own time counts as latency of the service.
fn read(body: &[u8]) -> anyhow::Result<Page> {
    let mut reader = Reader::from_str(std::str::from_utf8(body)?);
    let mut page = Page::default();
    let mut is_truncated = None;
    let mut text = String::new();
    let mut key = None;
    let mut size = None;
    let mut etag = None;
    let mut prefix = None;
    loop {
        match reader.read_event()? {
            Event::Start(_) => text.clear(),
            Event::Text(part) => text.push_str(&part),
            Event::GeneralRef(entity) => match entity.resolve_char_ref()? {
                Some(character) => text.push(character),
                None => text.push_str(resolve_predefined_entity(&entity).context("an unknown entity")?),
            },
            Event::End(element) => match element.name().as_ref() {
                "Key" => key = Some(decode(&text)),
                "Size" => size = Some(text.parse()?),
                "ETag" => etag = Some(mem::take(&mut text)),
                "Contents" => {
                    let (Some(key), Some(size), Some(etag)) = (key.take(), size.take(), etag.take()) else {
                        anyhow::bail!("an object without key, size or ETag");
                    };
                    page.objects.push(ListedObject { key, size, etag });
                }
                "Prefix" => prefix = Some(decode(&text)),
                "CommonPrefixes" => page.prefixes.push(prefix.take().context("a common prefix without a prefix")?),
                "IsTruncated" => is_truncated = Some(text == "true"),
                "NextContinuationToken" => page.next = Some(mem::take(&mut text)),
                "ListBucketResult" => break,
                _ => {}
            },
            Event::Eof => anyhow::bail!("it ends too early"),
            _ => {}
        }
    }
    if is_truncated.context("it does not say whether it is truncated")? {
        anyhow::ensure!(page.next.is_some(), "it is truncated and has no continuation token");
    } else {
        page.next = None;
    }
    Ok(page)
}

/// Undoes `encoding-type=url`, which also writes a space as `+`.
fn decode(text: &str) -> String {
    if !text.contains(['%', '+']) {
        return text.to_owned();
    }
    percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_with_objects_and_prefixes_is_read() {
        let body =
            br#"<?xml version="1.0"?><ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Name>b</Name>
            <IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>
            <Contents><Key>a%2Fb+c</Key><Size>3</Size><ETag>&quot;e&quot;</ETag></Contents>
            <CommonPrefixes><Prefix>p%2F</Prefix></CommonPrefixes></ListBucketResult>"#;
        let page = parse(body).required("parse").expect("well formed");
        assert_eq!(page.objects, [ListedObject { key: "a/b c".into(), size: 3, etag: "\"e\"".into() }]);
        assert_eq!((page.prefixes, page.next), (vec!["p/".to_owned()], Some("t".to_owned())));
    }

    #[test]
    fn a_truncated_page_without_a_token_is_malformed_and_not_the_last() {
        let body = b"<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>";
        assert!(matches!(parse(body), Outcome::Unknown(Lost::Malformed(_))));
    }

    #[test]
    fn a_page_that_was_cut_off_is_malformed_wherever_that_was() {
        let whole = "<ListBucketResult><IsTruncated>false</IsTruncated><Contents><Key>a</Key><Size>3</Size><ETag>e</ETag></Contents></ListBucketResult>";
        assert!(matches!(parse(whole.as_bytes()), Outcome::Ok(page) if page.objects.len() == 1));
        for end in 0..whole.len() {
            assert!(matches!(parse(&whole.as_bytes()[..end]), Outcome::Unknown(Lost::Malformed(_))), "cut at {end}");
        }
    }
}
