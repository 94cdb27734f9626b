//! Tests paginated object listings.

use super::harness::{TestCell, test_data};
use bulkhead_cell_ops::list_objects::{self, Request};

#[tokio::test(flavor = "multi_thread")]
async fn concatenated_pages_equal_full_listing() {
    let cell = TestCell::start_with_bucket().await;
    let keys = ["a", "b/1", "b/2", "b/c/3", "b0", "c/", "c/1", "d", "é"];
    for (n, key) in keys.iter().enumerate() {
        cell.put(n, key, test_data(n)).await.expect("stored");
    }

    let list_all = |prefix: &str, delimiter: Option<&str>, page_size| {
        let mut request = Request {
            bucket: "bucket".into(),
            prefix: prefix.into(),
            delimiter: delimiter.map(str::to_owned),
            start_after: None,
            entries_max: page_size,
        };

        let cell = &cell;
        async move {
            let mut entries = vec![];
            for page in 0.. {
                let listing =
                    list_objects::run(cell.node(page), &cell.root_caller(1), request.clone()).await.expect("listed");
                assert!(listing.objects.len() + listing.common_prefixes.len() <= page_size);
                entries.extend(listing.objects.into_iter().map(|object| object.key));
                entries.extend(listing.common_prefixes);
                match listing.next_marker {
                    Some(next) => request.start_after = Some(next),
                    None => break,
                }
            }

            entries.sort();
            entries
        }
    };

    for page_size in [1, 2, 3, 100] {
        assert_eq!(list_all("", None, page_size).await, keys);
        assert_eq!(list_all("", Some("/"), page_size).await, ["a", "b/", "b0", "c/", "d", "é"]);
        assert_eq!(list_all("b/", Some("/"), page_size).await, ["b/1", "b/2", "b/c/"]);
        assert_eq!(list_all("b", None, page_size).await, ["b/1", "b/2", "b/c/3", "b0"]);
        assert_eq!(list_all("x", Some("/"), page_size).await, [""; 0]);
    }
}
