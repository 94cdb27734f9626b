//! Tests that only the control plane can access an account that is being purged.

use super::{
    assert_error,
    client::{Client, TestRequest},
    cluster::Cluster,
    identities::{call_iam, create_user_client, retry_until_rejected},
};
use bulkhead_model::{AccessKeyId, AccountId};

const ALLOW_ALL_POLICY: &str = r#"{"Statement":[{"Effect":"Allow","Action":"*","Resource":"*"}]}"#;
const PUBLIC_READ_POLICY: &str =
    r#"{"Statement":[{"Effect":"Allow","Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::left/*"}]}"#;

fn get() -> TestRequest {
    TestRequest::new("GET", "/left/kept")
}

pub async fn run_all(cluster: &Cluster) {
    let account = AccountId::new(AccountId::FIRST + 7).expect("in range");
    cluster.put_account(account).await;
    let owner = cluster.client_with_new_key(account, "AKIAAAAAAAAAAAAAAAA7").await;
    for (request, status) in [
        (TestRequest::new("PUT", "/left"), 200),
        (TestRequest::new("PUT", "/left/kept").body("kept"), 200),
        (TestRequest::new("DELETE", "/left?publicAccessBlock"), 204),
        (TestRequest::new("PUT", "/left?policy").body(PUBLIC_READ_POLICY), 204),
    ] {
        assert_eq!(owner.send(request).await.status, status);
    }

    assert_eq!(call_iam(&owner, "CreateUser", &[("UserName", "bob")]).await.status, 200);
    let policy_parameters = [("UserName", "bob"), ("PolicyName", "all"), ("PolicyDocument", ALLOW_ALL_POLICY)];
    assert_eq!(call_iam(&owner, "PutUserPolicy", &policy_parameters).await.status, 200);

    let bob = create_user_client(&owner, "bob").await;
    let other_account_client = cluster.client(0);
    let raw_get = |client: &Client, target: &str| {
        format!("GET {target} HTTP/1.1\r\nhost: {}\r\nconnection: close\r\n\r\n", client.address)
    };
    let presigned_request = raw_get(&owner, &owner.presign("GET", "/left/kept", 600));
    let anonymous_request = raw_get(&owner, "/left/kept");
    for client in [&owner, &bob, &other_account_client] {
        assert_eq!(client.send(get()).await.status, 200);
    }
    for request in [&presigned_request, &anonymous_request] {
        assert_eq!(owner.send_raw(request.as_bytes()).await.status, 200);
    }

    let purge_client = cluster.client_with_new_key(account, AccessKeyId::for_purge(account).as_str()).await;
    cluster.begin_purge(account).await;
    for client in [&owner, &bob, &other_account_client] {
        assert_error(&retry_until_rejected(client, get()).await, 403, "AccessDenied");
    }
    for request in [&presigned_request, &anonymous_request] {
        assert_error(&owner.send_raw(request.as_bytes()).await, 403, "AccessDenied");
    }

    assert_eq!(purge_client.send(TestRequest::new("DELETE", "/left/kept")).await.status, 204);
    assert_eq!(purge_client.send(TestRequest::new("DELETE", "/left")).await.status, 204);
}
