//! Finds the boundaries of an object's parts in the source.

use super::{source_bucket::SourceBucket, transfer::SourceObject, version::header};
use crate::{Result, limits};
use bulkhead_s3_client::responses::parse_xml;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use http::StatusCode;
use serde::Deserialize;
use std::ops::Range;

/// Returns the ranges of the `count` parts, or `None` if the source does not tell them or Bulkhead would refuse them.
pub async fn find(source: &SourceBucket, object: SourceObject<'_>, count: u64) -> Result<Option<Vec<Range<u64>>>> {
    let size = object.object.size;
    if count == 1 {
        return Ok(to_ranges(&[Some(size)], size));
    }

    let requests = stream::iter(1..=count).map(|number| read_size(source, object, number));
    let sizes: Vec<_> = requests.buffered(limits::KEY_PARALLEL_MAX).try_collect().boxed().await?;
    if let Some(ranges) = to_ranges(&sizes, size) {
        return Ok(Some(ranges));
    }

    // If part numbers have gaps, MinIO answers only for some parts. Its attributes have the stored sizes, which add up
    // to the object's size unless the object is compressed or encrypted.
    let call = source.get(object.key, Some(&object.version.id)).query("attributes", "");
    let call = call.header("x-amz-object-attributes", "ObjectParts").header("x-amz-max-parts", count.to_string());
    let attributes = parse_xml::<Attributes>(call.send_for_any_status().await?.body()).unwrap_or_default();
    let sizes: Vec<_> = attributes.object_parts.parts.iter().map(|part| Some(part.size)).collect();

    Ok(to_ranges(&sizes, size).filter(|ranges| ranges.len() as u64 == count))
}

async fn read_size(source: &SourceBucket, object: SourceObject<'_>, number: u64) -> Result<Option<u64>> {
    let call = source.head(object.key, Some(&object.version.id)).query("partNumber", &number.to_string());
    let response = call.send_for_any_status().await?;

    let size = header(response.headers(), "content-length").and_then(|size| size.parse().ok());
    Ok(size.filter(|_| matches!(response.status(), StatusCode::OK | StatusCode::PARTIAL_CONTENT)))
}

/// One size may be unknown: it is the rest of the object.
fn to_ranges(sizes: &[Option<u64>], object_size: u64) -> Option<Vec<Range<u64>>> {
    let rest = sizes.iter().flatten().try_fold(object_size, |rest, size| rest.checked_sub(*size))?;
    let unknown_count = sizes.iter().filter(|size| size.is_none()).count();
    if unknown_count > 1 || (unknown_count == 0 && rest > 0) {
        return None;
    }

    let mut ranges = Vec::new();
    let mut start = 0;
    for (index, size) in sizes.iter().enumerate() {
        let size = size.unwrap_or(rest);
        if size > limits::PART_BYTES_MAX || (size < limits::PART_BYTES_MIN && index + 1 < sizes.len()) {
            return None;
        }

        ranges.push(start..start + size);
        start += size;
    }

    Some(ranges)
}

/// Divides an object whose own parts cannot be used.
pub fn divide(size: u64) -> Vec<Range<u64>> {
    let part_size = size.div_ceil(limits::PARTS_MAX).max(limits::PART_BYTES_DEFAULT);
    (0..size.div_ceil(part_size).max(1)).map(|index| index * part_size..size.min((index + 1) * part_size)).collect()
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Attributes {
    object_parts: ObjectParts,
}

#[derive(Default, Deserialize)]
struct ObjectParts {
    #[serde(rename = "Part", default)]
    parts: Vec<Part>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Part {
    size: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN: u64 = limits::PART_BYTES_MIN;

    #[test]
    fn sizes_must_add_up_and_only_one_may_be_unknown() {
        assert_eq!(to_ranges(&[Some(MIN), None], MIN + 9), Some(vec![0..MIN, MIN..MIN + 9]));
        assert_eq!(to_ranges(&[Some(MIN), None], MIN), Some(vec![0..MIN, MIN..MIN]));
        assert_eq!(to_ranges(&[Some(MIN), None, None], 3 * MIN), None);
        assert_eq!(to_ranges(&[Some(MIN), Some(8)], MIN + 9), None);
        assert_eq!(to_ranges(&[Some(MIN), Some(10)], MIN + 9), None);
        assert_eq!(to_ranges(&[Some(1), Some(1)], 2), None);
    }

    #[test]
    fn largest_object_fits_the_limits_for_parts() {
        let size = (5 << 40) + 1;

        let ranges = divide(size);

        assert_eq!(ranges.len() as u64, limits::PARTS_MAX);
        assert_eq!(ranges.last().map(|range| range.end), Some(size));
    }
}
