//! Tests with input designed to exhaust a parser: nested too deeply, with too many elements, too long, or with false
//! lengths. Each request gets a response, nothing is stored, and the node keeps running.

use super::{
    assert_error,
    client::{Client, TestRequest},
    cluster::Cluster,
    md5_base64,
};
use bulkhead_cell_limits::{CHUNK_HEADER_BYTES_MAX, PART_NUMBER_MAX, TRAILER_BYTES_MAX, USER_METADATA_BYTES_MAX};
use bulkhead_model::AccountLimits;
use bulkhead_service::limits::REQUEST_HEAD_BYTES_MAX;

pub async fn check_xml_documents(client: &Client) {
    let delete =
        |body: String| TestRequest::new("POST", "/bucket?delete").header("content-md5", &md5_base64(&body)).body(body);
    let depth = 1_000_000;
    let nested = |inner: &str| format!("{}{inner}{}", "<a>".repeat(depth), "</a>".repeat(depth));
    let entities = "<!DOCTYPE d [<!ENTITY a \"aaaaaaaaaa\"><!ENTITY b \"&a;&a;&a;&a;&a;&a;&a;&a;\">]>";

    for document in [
        nested(""),
        "<a>".repeat(2 * depth),
        format!("<Delete>{}</Delete>", nested("")),
        format!("<Delete><Object><Key>{}</Key></Object></Delete>", nested("k")),
        "<Delete>".repeat(500_000),
        "<Delete><Object>".repeat(300_000),
        format!("<Delete {}></Delete>", (0..300_000).map(|index| format!("a{index}='b' ")).collect::<String>()),
        format!("{entities}<Delete><Object><Key>&b;</Key></Object></Delete>"),
        format!("<Delete><Object><Key>{}</Key></Object></Delete>", "&#x6b;".repeat(1_000_000)),
        format!("<Delete>{}</Delete>", "<!-- -->".repeat(700_000)),
    ] {
        let prefix = document.chars().take(60).collect::<String>();
        let response = client.send(delete(document)).await;
        assert!((200..500).contains(&response.status), "{prefix}: {}", response.status);
    }
}

pub async fn check_part_lists(client: &Client) {
    let create_response = client.send(TestRequest::new("POST", "/bucket/many?uploads")).await;
    let id = create_response.element_text("UploadId").expect("an upload");
    let complete = |body: String| TestRequest::new("POST", &format!("/bucket/many?uploadId={id}")).body(body);
    let part = |number: u32| format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", "0".repeat(32));
    let part_list = |count: u32| (1..=count).map(part).collect::<String>();
    let too_many_parts = part_list(u32::from(PART_NUMBER_MAX) + 1);
    let response =
        client.send(complete(format!("<CompleteMultipartUpload>{too_many_parts}</CompleteMultipartUpload>"))).await;
    assert_error(&response, 400, "MalformedXML");

    let huge_list = "<Part></Part>".repeat(600_000);
    let response =
        client.send(complete(format!("<CompleteMultipartUpload>{huge_list}</CompleteMultipartUpload>"))).await;
    assert_error(&response, 400, "MalformedXML");
    assert_eq!(client.send(TestRequest::new("DELETE", &format!("/bucket/many?uploadId={id}"))).await.status, 204);
}

pub async fn check_request_heads(client: &Client) {
    let put = || TestRequest::new("PUT", "/bucket/bad").body("abc");
    let oversized = put().header("x-amz-meta-a", &"m".repeat(USER_METADATA_BYTES_MAX + 1));
    assert_error(&client.send(oversized).await, 400, "MetadataTooLarge");

    // The HTTP server rejects an oversized request head before the S3 layer parses it.
    let long_head_response = client.send(put().header("x-amz-meta-a", &"m".repeat(REQUEST_HEAD_BYTES_MAX))).await;
    assert!((400..500).contains(&long_head_response.status), "{}", long_head_response.status);

    let parameters: String = (0..2_000).map(|index| format!("&p{index}")).collect();
    let many_parameters_response =
        client.send(TestRequest::new("GET", &format!("/bucket?list-type=2{parameters}"))).await;
    assert!((200..500).contains(&many_parameters_response.status), "{}", many_parameters_response.status);

    let mut head = String::from("GET /bucket HTTP/1.1\r\nhost: x\r\nconnection: close\r\n");
    (0..1_000).for_each(|index| head.push_str(&format!("h{index}: v\r\n")));
    head.push_str("\r\n");

    let many_headers_response = client.send_raw(head.as_bytes()).await;
    assert!((400..500).contains(&many_headers_response.status), "{}", many_headers_response.status);
}

pub async fn check_chunked_encoding(client: &Client) {
    let chunked_put = |encoded_body: String| {
        TestRequest::new("PUT", "/bucket/bad")
            .body(encoded_body)
            .payload_hash("STREAMING-UNSIGNED-PAYLOAD-TRAILER")
            .header("x-amz-decoded-content-length", "9")
            .header("x-amz-trailer", "x-amz-checksum-crc32")
    };

    for encoded_body in [
        format!("9;{}\r\n123456789\r\n0\r\n\r\n", "x".repeat(CHUNK_HEADER_BYTES_MAX)),
        "f".repeat(CHUNK_HEADER_BYTES_MAX * 2),
        "ffffffffffffffff\r\n123456789\r\n".to_owned(),
        format!(
            "9\r\n123456789\r\n0\r\n{}\r\n\r\n",
            "x-amz-checksum-crc32:y/Q5Jg==\r\n".repeat(TRAILER_BYTES_MAX / 16)
        ),
    ] {
        let prefix = encoded_body.chars().take(40).collect::<String>();
        let response = client.send(chunked_put(encoded_body)).await;
        assert_eq!(response.status, 400, "{prefix}: {:?}", response.status_and_code());
    }
}

/// Checks that a request over the account's rate limit is rejected before its body is read, and that its connection
/// stays usable.
pub async fn check_rate_limit(cluster: &Cluster, client: &Client) {
    let limits = AccountLimits { write_requests: Some(3), ..AccountLimits::default() };
    cluster.put_limits(limits, 1).await;
    let mut connection = client.connect().await;
    let deadline = client.env.clock.now() + std::time::Duration::from_secs(30);
    let rejected_response = loop {
        let response = connection.send(TestRequest::new("PUT", "/bucket/often").body("x".repeat(4_096))).await;
        if response.status != 200 {
            break response;
        }
        assert!(client.env.clock.now() < deadline, "no request was rejected although the rate limit was exceeded");
    };

    assert_error(&rejected_response, 503, "SlowDown");
    let retry_after = rejected_response.header("retry-after").and_then(|retry_after| retry_after.parse().ok());
    assert!(retry_after.is_some_and(|retry_after: u64| (1..=60).contains(&retry_after)), "{rejected_response:?}");
    assert_eq!(rejected_response.header("connection"), None, "the rejection must not close the connection");
    for _ in 0..20 {
        let retry_of_unknown_outcome =
            TestRequest::new("PUT", "/bucket/often").header("x-bulkhead-unsettled", "1").body("x".repeat(4_096));
        assert_eq!(
            connection.send(retry_of_unknown_outcome).await.status,
            200,
            "a retry of a write that may have been executed must be admitted"
        );
    }

    for _ in 0..20 {
        let head_response = connection.send(TestRequest::new("HEAD", "/bucket/kept")).await;
        assert_eq!(head_response.status, 200, "reads have their own limit");
    }

    cluster.put_limits(AccountLimits::default(), 2).await;
    let deadline = client.env.clock.now() + std::time::Duration::from_secs(30);
    loop {
        match connection.send(TestRequest::new("DELETE", "/bucket/often")).await.status {
            204 => break,
            status => assert_eq!(status, 503),
        }
        assert!(client.env.clock.now() < deadline, "requests are still rejected after the limits were removed");
    }
}
