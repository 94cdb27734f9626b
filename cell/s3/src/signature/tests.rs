//! The signatures in S3's documentation, and malformed ones.

use super::*;
use crate::head::tests::head;

const KEY: &str = "AKIAIOSFODNN7EXAMPLE";
const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
const CREDENTIAL: &str = "AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request";
/// 2013-05-24 00:00:00 UTC.
const DATE: u64 = 1_369_353_600;
const EMPTY: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

fn claim(head: &Head) -> Result<Option<RequestSignature>, Error> {
    RequestSignature::read(&head.headers, &head.query)
}

fn code(target: &str, headers: &[(&str, &str)]) -> Option<Code> {
    claim(&head("GET", target, headers)).err().map(|error| error.code)
}

fn authorization(signed: &str, signature: &str) -> String {
    format!("AWS4-HMAC-SHA256 Credential={CREDENTIAL}, SignedHeaders={signed},Signature={signature}")
}

/// `GET /test.txt` of "Signature calculations for the Authorization header", with a host of its own.
fn documented(date: (&str, &str), signature: &str) -> Head {
    let signed = format!("host;range;x-amz-content-sha256{}", if date.0 == "date" { "" } else { ";x-amz-date" });
    let authorization = authorization(&signed, signature);
    let headers = [("range", "bytes=0-9"), ("x-amz-content-sha256", EMPTY), date, ("authorization", &authorization)];
    let mut head = head("GET", "/test.txt", &headers);
    head.headers.insert("host", "examplebucket.s3.amazonaws.com".parse().expect("a host"));
    head
}

#[test]
fn the_documented_request_has_the_documented_signature() {
    let signature = "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41";
    let right = documented(("x-amz-date", "20130524T000000Z"), signature);
    let found = claim(&right).expect("well formed").expect("signed");
    assert_eq!((found.access_key.as_str(), &found.signature), (KEY, &signature.to_owned()));
    assert!(found.verify(SECRET, &DerivedKey::default(), &right).expect("signed").is_some());
    assert!(found.verify("another", &DerivedKey::default(), &right).is_err());
    let mut other = documented(("x-amz-date", "20130524T000000Z"), signature);
    other.headers.insert("range", "bytes=0-99".parse().expect("a range"));
    assert!(found.verify(SECRET, &DerivedKey::default(), &other).is_err());
}

#[test]
fn the_documented_url_has_the_documented_signature() {
    let signature = "aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404";
    let url = format!(
        "/test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={CREDENTIAL}&X-Amz-Date=20130524T000000Z\
         &X-Amz-Expires=86400&X-Amz-SignedHeaders=host&X-Amz-Signature={signature}"
    );
    // The user of the URL may state the body's hash, which was not known when the URL was signed.
    for headers in [&[][..], &[("x-amz-content-sha256", EMPTY)]] {
        let mut head = head("GET", &url, headers);
        head.headers.insert("host", "examplebucket.s3.amazonaws.com".parse().expect("a host"));
        assert!(
            claim(&head).expect("well formed").expect("signed").verify(SECRET, &DerivedKey::default(), &head).is_ok()
        );
    }
}

/// boto3 made the signatures. It signs for POST unless it is told otherwise.
#[test]
fn a_url_of_sts_can_be_fetched_whatever_method_it_was_signed_for() {
    let url = |signature| {
        format!(
            "/?Action=GetCallerIdentity&Version=2011-06-15&X-Amz-Algorithm=AWS4-HMAC-SHA256\
             &X-Amz-Credential={KEY}%2F20130524%2Fus-east-1%2Fsts%2Faws4_request&X-Amz-Date=20130524T000000Z\
             &X-Amz-Expires=60&X-Amz-SignedHeaders=host&X-Amz-Signature={signature}"
        )
    };
    let get = "442d321ebf3604f814ed4fc134c7742254dc57f1f2e81dbb95f3f6b878948567";
    let post = "b0d9dfca07306353a08ff9d2fe7c965ee289069eea48b221021a003073ea304f";
    for (method, signature, body, is_right) in [
        ("GET", get, EMPTY, true),
        ("GET", post, EMPTY, true),
        ("POST", post, EMPTY, true),
        ("POST", get, EMPTY, false),
        // A form that somebody adds is not signed.
        ("POST", post, &EMPTY.replace('e', "f"), false),
    ] {
        let head = head(method, &url(signature), &[("x-amz-content-sha256", body)]);
        let claim = claim(&head).expect("well formed").expect("signed");
        assert_eq!(claim.verify(SECRET, &DerivedKey::default(), &head).is_ok(), is_right, "{method} {signature}");
    }
}

/// The signature is Python's `hmac` over `PUT\n\n\n1369353660\nx-amz-acl:private\n/b/k`.
#[test]
fn a_url_of_version_2_covers_the_headers_in_its_query() {
    let url = |acl| {
        format!("/b/k?AWSAccessKeyId={KEY}&Expires=1369353660&x-amz-acl={acl}&Signature=NTgjAkur4VJ3Ew0t5DXWTI0yHsQ%3D")
    };
    for (acl, is_right) in [("private", true), ("public-read", false)] {
        let mut head = head("PUT", &url(acl), &[]);
        head.add_headers_of_query().expect("valid");
        let claim = claim(&head).expect("well formed").expect("signed");
        assert_eq!(claim.verify(SECRET, &DerivedKey::default(), &head).is_ok(), is_right, "{acl}");
    }
}

/// The signatures are Python's `hmac` over `GET\n\n\n1369353660\n/b/` and the same without the last slash.
#[test]
fn a_url_of_version_2_for_a_bucket_is_signed_with_or_without_a_slash() {
    for signature in ["MiR06hbREk2DWR07pBWu89P0xaI%3D", "O8LHOGqEGx8RukIMuBsBjDQs9x4%3D"] {
        for (path, is_right) in [("/b", true), ("/b/", true), ("/b/k", false), ("/", false)] {
            let url = format!("{path}?prefix=a&AWSAccessKeyId={KEY}&Expires=1369353660&Signature={signature}");
            let head = head("GET", &url, &[]);
            let claim = claim(&head).expect("well formed").expect("signed");
            assert_eq!(claim.verify(SECRET, &DerivedKey::default(), &head).is_ok(), is_right, "{path}");
        }
    }
}

#[test]
fn a_date_header_is_as_good_as_one_of_amazons() {
    let head = documented(("date", "Fri, 24 May 2013 00:00:00 GMT"), "00");
    let claim = claim(&head).expect("well formed").expect("signed");
    assert!(claim.check_time(Timestamp(DATE * 1_000)).is_ok());
}

#[test]
fn other_ways_to_authenticate_are_refused() {
    let header = authorization("host", "00");
    for (target, value, expected) in [
        ("/b/k", "AWS AKIA:sig", Code::InvalidRequest),
        ("/b/k", "Basic YTpi", Code::InvalidArgument),
        ("/b/k", "AWS4-HMAC-SHA256 Credential=x", Code::AuthorizationHeaderMalformed),
        ("/b/k", &header, Code::AccessDenied),
        ("/b/k?X-Amz-Signature=00", &header, Code::InvalidArgument),
        ("/b/k?AWSAccessKeyId=a&Expires=1&Signature=b", &header, Code::InvalidArgument),
        ("/b/k?AWSAccessKeyId=a&Expires=1&Signature=b&X-Amz-Signature=00", "", Code::InvalidArgument),
    ] {
        assert_eq!(code(target, &[("authorization", value)]), Some(expected), "{target} {value}");
    }
    let other = [("authorization", &*header.replace("/s3/", "/ec2/")), ("x-amz-date", "20130524T000000Z")];
    assert_eq!(code("/", &other), Some(Code::AuthorizationHeaderMalformed));
    assert_eq!(code("/b/k", &[]), None);
}

#[test]
fn an_unsigned_host_or_amz_header_is_refused() {
    let date = ("x-amz-date", "20130524T000000Z");
    assert_eq!(code("/b/k", &[("authorization", &authorization("x-amz-date", "0")), date]), Some(Code::AccessDenied));
    let signed = authorization("host;x-amz-date", "0");
    assert_eq!(code("/b/k", &[("authorization", &signed), date]), None);
    let added = [("authorization", &*signed), date, ("x-amz-copy-source", "/other/key")];
    assert_eq!(code("/b/k", &added), Some(Code::AccessDenied));
}

fn presigned(change: (&str, &str)) -> String {
    let base = format!(
        "/b/k?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={CREDENTIAL}&X-Amz-Date=20130524T000000Z\
         &X-Amz-Expires=60&X-Amz-SignedHeaders=host&X-Amz-Signature=00"
    );
    base.replace(change.0, change.1)
}

#[test]
fn a_signed_url_must_be_whole_and_within_a_week() {
    for change in [
        ("X-Amz-Expires=60", "X-Amz-Expires=0"),
        ("X-Amz-Expires=60", "X-Amz-Expires=604801"),
        ("X-Amz-Expires=60", "X-Amz-Expires=soon"),
        ("&X-Amz-Expires=60", ""),
        ("&X-Amz-Date=20130524T000000Z", ""),
        ("AWS4-HMAC-SHA256", "AWS4-ECDSA-P256-SHA256"),
        ("/aws4_request", ""),
        ("/20130524/", "/20130523/"),
    ] {
        assert_eq!(code(&presigned(change), &[]), Some(Code::AuthorizationQueryParametersError), "{change:?}");
    }
    assert_eq!(code(&presigned(("", "")), &[("x-amz-meta-a", "b")]), Some(Code::AccessDenied));
    for part in ["AWSAccessKeyId=a&Expires=1", "AWSAccessKeyId=a&Signature=b", "Expires=1&Signature=b"] {
        assert_eq!(code(&format!("/b/k?{part}"), &[]), Some(Code::AccessDenied), "{part}");
    }
}

#[test]
fn a_request_is_good_for_a_quarter_of_an_hour_and_a_url_until_it_expires() {
    let signed = authorization("host;x-amz-date", "0");
    let signed = [("authorization", &*signed), ("x-amz-date", "20130524T000000Z")];
    let two = format!("/b/k?AWSAccessKeyId=a&Signature=b&Expires={}", DATE + 60);
    let skewed = Some(Code::RequestTimeTooSkewed);
    let expired = Some(Code::AccessDenied);
    for (target, headers, now, expected) in [
        ("/b/k", &signed[..], DATE, None),
        ("/b/k", &signed, DATE + 900, None),
        ("/b/k", &signed, DATE - 900, None),
        ("/b/k", &signed, DATE + 901, skewed),
        ("/b/k", &signed, DATE - 901, skewed),
        (&presigned(("", "")), &[], DATE + 60, None),
        (&presigned(("", "")), &[], DATE + 61, expired),
        (&presigned(("", "")), &[], DATE - 901, skewed),
        (&two, &[], DATE + 60, None),
        (&two, &[], DATE + 61, expired),
    ] {
        let claim = claim(&head("GET", target, headers)).expect("well formed").expect("signed");
        assert_eq!(claim.check_time(Timestamp(now * 1_000)).err().map(|error| error.code), expected, "{target} {now}");
    }
}
