//! Recognises the requests that follow MinIO's conventions instead of S3's.
//!
//! MinIO serves its own APIs below `/minio/`, which is also the path of a bucket named `minio`. Such a bucket can no
//! longer be created, but a fleet may still have one. The bucket then receives all requests for these paths, except for
//! those of MinIO's admin client.

use crate::Query;
use http::{HeaderMap, header};

/// The bucket whose path is the prefix of MinIO's APIs.
pub const RESERVED_BUCKET: &str = "minio";

const API_PREFIXES: [&str; 5] = ["admin/", "kms/", "metrics/", "prometheus/", "v2/metrics/"];

/// A path that MinIO serves itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MinioPath {
    /// The admin API, the KMS API or metrics.
    Api,
    Health(HealthCheck),
}

/// The question that a health check asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealthCheck {
    /// Whether the process is running.
    Live,
    /// Whether requests can be served.
    Ready,
    /// Whether the process can be stopped without an outage.
    Maintenance,
}

impl MinioPath {
    /// Parses a path as it was sent.
    pub fn parse(path: &str, query: &Query) -> Option<Self> {
        match path.strip_prefix("/minio/")? {
            "health/live" => Some(Self::Health(HealthCheck::Live)),
            "health/cluster" | "health/cluster/read" if query.get("maintenance") == Some("true") => {
                Some(Self::Health(HealthCheck::Maintenance))
            }
            "health/ready" | "health/cluster" | "health/cluster/read" => Some(Self::Health(HealthCheck::Ready)),
            rest => API_PREFIXES.iter().any(|prefix| rest.starts_with(prefix)).then_some(Self::Api),
        }
    }
}

/// Whether the request comes from `mc admin`, or from another program that uses MinIO's admin library. That library
/// would mistake the response of a successful PutObject for the success of its own call.
pub fn is_admin_client(headers: &HeaderMap) -> bool {
    user_agent(headers).contains("madmin-go/")
}

/// Whether the request comes from `mc` or from one of MinIO's SDKs.
pub fn is_minio_client(headers: &HeaderMap) -> bool {
    user_agent(headers).starts_with("MinIO (")
}

fn user_agent(headers: &HeaderMap) -> &str {
    headers.get(header::USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Returns the name in the ARN of one of MinIO's notification targets: `arn:minio:sqs:REGION:NAME:TYPE`. A name with a
/// slash is rejected, because such names belong to internal queues.
pub fn notification_target_name(arn: &str) -> Option<&str> {
    let fields: Vec<&str> = arn.strip_prefix("arn:minio:sqs:")?.split(':').collect();
    let &[_region, name, target_type] = fields.as_slice() else { return None };
    (!name.is_empty() && !name.contains('/') && !target_type.is_empty()).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    #[test]
    fn only_paths_that_minio_serves_are_recognised() {
        for (path, query, expected) in [
            ("/minio/health/live", "", Some(MinioPath::Health(HealthCheck::Live))),
            ("/minio/health/ready", "", Some(MinioPath::Health(HealthCheck::Ready))),
            ("/minio/health/cluster/read", "", Some(MinioPath::Health(HealthCheck::Ready))),
            ("/minio/health/cluster", "maintenance=true", Some(MinioPath::Health(HealthCheck::Maintenance))),
            ("/minio/admin/v4/add-user", "accessKey=a", Some(MinioPath::Api)),
            ("/minio/v2/metrics/cluster", "", Some(MinioPath::Api)),
            ("/minio/health/live/", "", None),
            ("/minio/administration", "", None),
            ("/minio", "", None),
            ("/bucket/minio/health/live", "", None),
        ] {
            assert_eq!(MinioPath::parse(path, &Query::parse(query)), expected, "{path}");
        }
    }

    #[test]
    fn clients_are_recognised_by_user_agent() {
        for (user_agent, expected) in [
            ("MinIO (linux; amd64) madmin-go/3.0.70 mc/RELEASE", (true, true)),
            ("MinIO (linux; amd64) minio-go/v7.0.90 mc/RELEASE", (true, false)),
            ("aws-sdk-go-v2/1.36.3", (false, false)),
        ] {
            let headers = HeaderMap::from_iter([(header::USER_AGENT, HeaderValue::from_static(user_agent))]);
            assert_eq!((is_minio_client(&headers), is_admin_client(&headers)), expected, "{user_agent}");
        }
    }

    #[test]
    fn notification_target_has_a_name_without_slashes() {
        for (arn, expected) in [
            ("arn:minio:sqs::PRIMARY:webhook", Some("PRIMARY")),
            ("arn:minio:sqs:us-east-1:_:kafka", Some("_")),
            ("arn:minio:sqs::listener/1:webhook", None),
            ("arn:minio:sqs:::webhook", None),
            ("arn:minio:sqs::PRIMARY", None),
            ("arn:aws:sqs:us-east-1:100000000000:work", None),
        ] {
            assert_eq!(notification_target_name(arn), expected, "{arn}");
        }
    }
}
