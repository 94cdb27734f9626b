//! Tests MinIO's health checks and the routing of its admin API, with and without a bucket named `minio`.

use crate::support::{
    ACCESS_KEY_ID, EndpointFixture, FakeNode, NodeAction, RouterFixture, add_cell_with_other_account,
    build_routing_table, connect, send_raw, start_router_for,
};
use bulkhead_model::AccountId;
use http::StatusCode;
use std::net::SocketAddr;

/// Sends a request without a body, and returns the status of the response.
async fn status(to: SocketAddr, method: &str, target: &str, headers: &str) -> u16 {
    let request = format!("{method} {target} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n");
    let response = send_raw(&mut connect(to).await, request.as_bytes(), "\r\n\r\n").await;
    response.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status line")
}

#[tokio::test]
async fn router_is_ready_if_any_node_serves() {
    let mut fixture = RouterFixture::start(2).await;
    let address = fixture.router.s3_address();
    fixture.nodes.remove(0).stop().await;

    for check in ["live", "ready", "cluster", "cluster/read"] {
        for method in ["GET", "HEAD"] {
            assert_eq!(status(address, method, &format!("/minio/health/{check}"), "").await, 200, "{method} {check}");
        }
    }

    assert_eq!(status(address, "GET", "/minio/health/cluster?maintenance=true", "").await, 412);
    assert_eq!(status(address, "GET", "/minio/v2/metrics/cluster", "Authorization: Bearer token\r\n").await, 501);
    assert!(fixture.received_requests().is_empty());
}

#[tokio::test]
async fn idle_router_without_serving_node_is_live_but_not_ready() {
    let mut fixture = RouterFixture::start(1).await;
    let address = fixture.router.s3_address();
    fixture.nodes.remove(0).stop().await;

    assert_eq!(status(address, "GET", "/minio/health/live", "").await, 200);
    assert_eq!(status(address, "GET", "/minio/health/ready", "").await, 503);
}

#[tokio::test]
async fn endpoint_is_ready_without_routers() {
    let fixture = EndpointFixture::start().await;
    fixture.endpoint.set_routers(&[]);

    assert_eq!(status(fixture.address(), "GET", "/minio/health/ready", "").await, 200);
}

#[tokio::test]
async fn existing_bucket_gets_all_requests_except_those_of_the_admin_client() {
    let signer_node = FakeNode::start().await;
    let bucket_node = FakeNode::start().await;
    let mut table = build_routing_table(1, ("c1", 1), &[("c1", &[&signer_node])]);
    add_cell_with_other_account(&mut table, "c2", &[bucket_node.address]);
    table.buckets.insert("minio".into(), AccountId::new(AccountId::FIRST + 1).expect("in range"));

    let (router, _control_plane, _dir) = start_router_for(table).await;
    let address = router.s3_address();

    for (target, cell_status, expected) in [
        ("/minio/health/live", StatusCode::PARTIAL_CONTENT, 206),
        ("/minio/health/live", StatusCode::FORBIDDEN, 200),
        ("/minio/health/ready", StatusCode::NOT_FOUND, 200),
        ("/minio/admin/v3/info", StatusCode::NOT_FOUND, 404),
    ] {
        bucket_node.set_default_action(NodeAction::Reject(cell_status));
        assert_eq!(status(address, "GET", target, "").await, expected, "{target} {cell_status}");
    }

    let headers = format!("Authorization: AWS {ACCESS_KEY_ID}:0\r\nUser-Agent: MinIO (linux) madmin-go/3.0.70\r\n");
    assert_eq!(status(address, "PUT", "/minio/admin/v3/add-user", &headers).await, 200);
    assert_eq!((signer_node.received_requests().len(), bucket_node.received_requests().len()), (1, 4));
}
