//! An S3 client that sends exactly the bytes it is given, so that a test can send invalid requests.

use bulkhead_s3_client::{CanonicalRequest, Signer, SigningKey};
use bulkhead_service::Env;
use sha2::{Digest, Sha256};
use std::{net::SocketAddr, time::SystemTime};
use time::Duration;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// A request to be signed.
#[derive(Clone)]
pub struct TestRequest {
    pub method: &'static str,
    /// The percent-encoded path and query.
    pub target: String,
    pub headers: Vec<(&'static str, String)>,
    pub body: Vec<u8>,
    /// The value of `x-amz-content-sha256`, if it is not the digest of the body.
    pub payload_hash: Option<&'static str>,
}

impl TestRequest {
    pub fn new(method: &'static str, target: &str) -> Self {
        Self { method, target: target.to_owned(), headers: Vec::new(), body: Vec::new(), payload_hash: None }
    }

    pub fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    pub fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = body.into();
        self
    }

    pub fn payload_hash(mut self, payload_hash: &'static str) -> Self {
        self.payload_hash = Some(payload_hash);
        self
    }
}

#[derive(Debug)]
pub struct TestResponse {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl TestResponse {
    /// The value of a header. `name` is in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(header_name, _)| header_name == name).map(|(_, value)| value.as_str())
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The text of the first element of this name in the body.
    pub fn element_text(&self, name: &str) -> Option<String> {
        let text = self.text();
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        rest.split_once('<').map(|(text, _)| text.to_owned())
    }

    /// Returns the HTTP status and the S3 error code.
    pub fn status_and_code(&self) -> (u16, String) {
        (self.status, self.element_text("Code").unwrap_or_default())
    }

    /// Parses a response, and skips a `100 Continue` before it.
    pub fn parse(bytes: &[u8]) -> Self {
        let head_end = bytes.windows(4).position(|window| window == b"\r\n\r\n");
        let head_end = head_end
            .unwrap_or_else(|| panic!("the response has no complete HTTP head: {:?}", String::from_utf8_lossy(bytes)));
        let head = String::from_utf8_lossy(&bytes[..head_end]).into_owned();
        if head.starts_with("HTTP/1.1 100") {
            return Self::parse(&bytes[head_end + 4..]);
        }

        let mut lines = head.lines();
        let status = lines.next().and_then(|line| line.split(' ').nth(1)).and_then(|status| status.parse().ok());
        let headers: Vec<_> = lines
            .filter_map(|line| line.split_once(':'))
            .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
            .collect();

        let body = bytes[head_end + 4..].to_vec();
        Self { status: status.expect("a status line"), headers, body }
    }
}

/// An S3 client that sends requests to one node and signs them with one access key.
#[derive(Clone)]
pub struct Client {
    pub env: Env,
    pub address: SocketAddr,
    pub access_key: String,
    pub secret: String,
    /// How far this client's clock is ahead of the true time.
    pub clock_skew: Duration,
    /// The service that requests are signed for.
    pub signing_service: &'static str,
}

impl Client {
    /// Signs and sends a request.
    pub async fn send(&self, request: TestRequest) -> TestResponse {
        let head = self.signed_head(&request, request.body.len());
        self.send_raw(&[head.as_bytes(), &request.body].concat()).await
    }

    /// Sends bytes and reads until the connection closes.
    pub async fn send_raw(&self, bytes: &[u8]) -> TestResponse {
        send_and_read_response(self.address, bytes).await
    }

    /// Opens a keep-alive connection, on which several requests can be sent.
    pub async fn connect(&self) -> Connection {
        Connection { client: self.clone(), stream: TcpStream::connect(self.address).await.expect("the node listens") }
    }

    /// Sends bytes, closes the sending half of the connection, and reads the response, if any.
    pub async fn send_raw_and_half_close(&self, bytes: &[u8]) -> Option<TestResponse> {
        let mut stream = TcpStream::connect(self.address).await.expect("the node listens");
        stream.write_all(bytes).await.expect("the node reads");
        stream.shutdown().await.expect("the sending half can be closed");
        let mut response_bytes = Vec::new();
        let _ = stream.read_to_end(&mut response_bytes).await;
        (!response_bytes.is_empty()).then(|| TestResponse::parse(&response_bytes))
    }

    fn signing_key(&self) -> SigningKey {
        let signer = Signer {
            region: "us-east-1".into(),
            access_key_id: self.access_key.clone(),
            secret_access_key: self.secret.clone(),
        };
        let now = SystemTime::from(self.env.clock.wall_time()) + self.clock_skew;
        signer.signing_key(self.signing_service, now.into())
    }

    /// Returns the head of a signed request that declares a body of `content_length` bytes.
    pub fn signed_head(&self, request: &TestRequest, content_length: usize) -> String {
        let signing_key = self.signing_key();
        let payload_hash =
            request.payload_hash.map_or_else(|| hex::encode(Sha256::digest(&request.body)), str::to_owned);
        let mut headers = request.headers.clone();
        headers.push(("host", self.address.to_string()));
        headers.push(("x-amz-date", signing_key.date.clone()));
        headers.push(("x-amz-content-sha256", payload_hash.clone()));
        headers.sort_unstable();

        let (path, query) = request.target.split_once('?').unwrap_or((&request.target, ""));
        let collapse_spaces =
            |value: &str| value.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
        let authorization = signing_key.authorization(&CanonicalRequest {
            method: request.method,
            path,
            query: &canonical_query(query),
            headers: &headers.iter().map(|(name, value)| (*name, collapse_spaces(value))).collect::<Vec<_>>(),
            payload_hash: &payload_hash,
        });

        let lines: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        format!(
            "{} {} HTTP/1.1\r\n{lines}authorization: {authorization}\r\n\
             content-length: {content_length}\r\nconnection: close\r\n\r\n",
            request.method, request.target
        )
    }

    /// Returns the path and query of a presigned URL that is valid for `seconds`.
    pub fn presign(&self, method: &str, path: &str, seconds: i64) -> String {
        let signing_key = self.signing_key();
        let date = &signing_key.date;
        let credential = signing_key.credential.replace('/', "%2F");
        let query = format!(
            "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={credential}&X-Amz-Date={date}&X-Amz-Expires={seconds}\
             &X-Amz-SignedHeaders=host"
        );

        let headers = &[("host", self.address.to_string())];
        let request = CanonicalRequest { method, path, query: &query, headers, payload_hash: "UNSIGNED-PAYLOAD" };
        format!("{path}?{query}&X-Amz-Signature={}", signing_key.sign_request(&request))
    }

    /// Returns the form fields that sign a POST policy. `build_policy` receives the conditions that these fields
    /// require and returns the policy document.
    pub fn sign_form(&self, build_policy: impl FnOnce(&str) -> String) -> Vec<(&'static str, String)> {
        use base64::{Engine as _, engine::general_purpose::STANDARD};
        let signing_key = self.signing_key();
        let date = signing_key.date.clone();
        let credential = signing_key.credential.clone();
        let signing_conditions = format!(
            r#"{{"x-amz-algorithm": "AWS4-HMAC-SHA256"}}, {{"x-amz-credential": "{credential}"}}, {{"x-amz-date": "{date}"}}"#
        );
        let policy = STANDARD.encode(build_policy(&signing_conditions));
        let signature = signing_key.sign_text(&policy);
        let algorithm = "AWS4-HMAC-SHA256".to_owned();

        vec![
            ("x-amz-algorithm", algorithm),
            ("x-amz-credential", credential),
            ("x-amz-date", date),
            ("policy", policy),
            ("x-amz-signature", signature),
        ]
    }
}

/// Sends bytes and reads until the connection closes.
pub async fn send_and_read_response(address: SocketAddr, bytes: &[u8]) -> TestResponse {
    let mut stream = TcpStream::connect(address).await.expect("the node listens");
    // A node may respond and close the connection before it has read the whole request.
    let _ = stream.write_all(bytes).await;
    let mut response_bytes = Vec::new();
    let _ = stream.read_to_end(&mut response_bytes).await;
    TestResponse::parse(&response_bytes)
}

/// A keep-alive connection, on which several requests can be sent.
pub struct Connection {
    client: Client,
    stream: TcpStream,
}

impl Connection {
    /// Signs and sends a request, and reads its response.
    pub async fn send(&mut self, request: TestRequest) -> TestResponse {
        let head = self.client.signed_head(&request, request.body.len()).replace("connection: close\r\n", "");
        let is_head_request = request.method == "HEAD";
        self.stream.write_all(&[head.as_bytes(), &request.body].concat()).await.expect("the connection is open");

        let mut response_bytes = Vec::new();
        while !is_complete_response(&response_bytes, is_head_request) {
            let bytes_read = self.stream.read_buf(&mut response_bytes).await.expect("the connection is open");
            assert!(bytes_read > 0, "the connection was closed after {:?}", String::from_utf8_lossy(&response_bytes));
        }
        TestResponse::parse(&response_bytes)
    }
}

/// Returns whether `bytes` contains a response head and the whole body that it declares.
fn is_complete_response(bytes: &[u8], is_head_request: bool) -> bool {
    let Some(head_end) = bytes.windows(4).position(|window| window == b"\r\n\r\n") else { return false };
    let head = String::from_utf8_lossy(&bytes[..head_end]).to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
    is_head_request || bytes.len() >= head_end + 4 + length.unwrap_or(0)
}

fn canonical_query(query: &str) -> String {
    let mut pairs: Vec<String> = query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| if pair.contains('=') { pair.to_owned() } else { format!("{pair}=") })
        .collect();
    pairs.sort_unstable();
    pairs.join("&")
}
