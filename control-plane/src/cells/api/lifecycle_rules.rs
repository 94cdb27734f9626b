//! `/v1/cells/{cell}/lifecycle`: the results of the S3 lifecycle rules of a cell's buckets.

use crate::{
    context::Context,
    http::{error::ApiResult, extract::PathId},
};
use axum::{Json, extract::State};
use bulkhead_model::{
    CellId,
    api::cell::{CellLifecycle, LIFECYCLE_RESULTS},
};

pub async fn show(State(cx): State<Context>, PathId(id): PathId<CellId>) -> ApiResult<CellLifecycle> {
    super::read_cell_record(&cx, &id).await?;
    Ok(Json(cx.cell_admin.get(&id, LIFECYCLE_RESULTS).await?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::ControlPlaneFixture;
    use bulkhead_model::api::cell::BucketLifecycle;
    use http::{Method, StatusCode};

    #[tokio::test]
    async fn lifecycle_report_is_forwarded_and_unknown_cell_is_not_found() {
        let fixture = ControlPlaneFixture::start().await;
        let account = "123456789012".parse().expect("twelve digits");
        let bucket =
            BucketLifecycle { bucket: "b".into(), account, started_at: None, finished_at: None, rules: Vec::new() };
        let lifecycle = CellLifecycle { pass: None, buckets: vec![bucket], omitted_buckets: 3 };
        fixture.fake_cell.lock().lifecycle = lifecycle.clone();

        let (status, body) = fixture.call_api(Method::GET, "/v1/cells/c1/lifecycle", None).await;
        assert_eq!(status, StatusCode::OK, "{body}");
        assert_eq!(serde_json::from_value::<CellLifecycle>(body).expect("a report"), lifecycle);
        assert_eq!(fixture.call_api(Method::GET, "/v1/cells/c9/lifecycle", None).await.0, StatusCode::NOT_FOUND);
    }
}
