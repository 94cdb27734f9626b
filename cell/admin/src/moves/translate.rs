//! Assigns local ids to the blobs of an incoming page, and finds the blobs that this cell already stores. Pure.
//!
//! From format 14 on, a row shares any [reusable](Reusable) blob. Before that, an import never increases the reference count of a blob. A row can then
//! reuse a blob only if the same page replaces or deletes the row that held it, for example when a version becomes noncurrent or its tags change.

use super::{export::Parcel, origins::Reusable};
use bulkhead_cell_index::{
    copy,
    feed::RowChange,
    format,
    keys::{self, buckets, parts, uploads},
    manifest::Origins,
    record::{BlobId, BucketId, Layout, Object, Part, Segment, Upload},
    residence::{BucketPage, Page},
};
use bulkhead_moves::call::Blob;
use bulkhead_replica::{Reader, StoreError};
use bytes::Bytes;
use std::collections::BTreeMap;

/// A page that can be imported once the bytes of `wanted` are stored.
pub struct Translated {
    pub page: Page,
    /// Blobs of the source, each with its id here.
    pub wanted: Vec<(Blob, BlobId)>,
}

/// How many new ids [`page`] takes at most.
///
/// # Errors
/// When the page cannot be read.
pub fn blobs(parcel: &Parcel) -> Result<usize, StoreError> {
    let mut blobs = 0;
    for RowChange { family, key, value } in parcel.page.buckets.iter().flat_map(|bucket| &bucket.rows) {
        let layout = value.as_ref().map(|value| copy::layout(keys::family(*family)?, key, value)).transpose()?;
        blobs += layout.flatten().map_or(0, |layout| layout.blobs());
    }
    Ok(blobs)
}

/// Translates a page for the copy in `view`, with new ids from `fresh`. With `reusable`, the page needs the command `ImportShared`.
///
/// # Errors
/// When the store or the page cannot be read.
pub fn page(
    view: &dyn Reader,
    parcel: Parcel,
    fresh: Vec<BlobId>,
    reusable: Option<Reusable>,
) -> Result<Translated, StoreError> {
    staged_page(view, parcel, fresh, reusable, BTreeMap::new())
}

/// Like [`page`], but the blobs in `staged` are already stored under new ids.
pub(super) fn staged_page(
    view: &dyn Reader,
    parcel: Parcel,
    fresh: Vec<BlobId>,
    reusable: Option<Reusable>,
    staged: BTreeMap<Blob, BlobId>,
) -> Result<Translated, StoreError> {
    let Parcel { mut page, sources } = parcel;
    let bodies = std::mem::take(&mut page.bodies).into_iter().collect();
    let mut translator =
        Translator { view, fresh, reusable, staged, sources, bodies, kept: Vec::new(), wanted: Vec::new() };
    for bucket in &mut page.buckets {
        translator.bucket(bucket)?;
    }
    page.bodies = translator.kept;
    Ok(Translated { page, wanted: translator.wanted })
}

struct Translator<'v> {
    view: &'v dyn Reader,
    fresh: Vec<BlobId>,
    reusable: Option<Reusable>,
    staged: BTreeMap<Blob, BlobId>,
    sources: BTreeMap<BlobId, BlobId>,
    /// Inline bodies by origin, and by their new ids.
    bodies: BTreeMap<BlobId, Bytes>,
    kept: Vec<(BlobId, Bytes)>,
    wanted: Vec<(Blob, BlobId)>,
}

/// The copy's blobs in the rows that a page replaces.
#[derive(Default)]
struct Replaced {
    /// Encrypted blobs, by origin. Unencrypted blobs have no id that is stable across cells.
    blobs: BTreeMap<BlobId, BlobId>,
    /// The origins of the parts that stay, by the key of their upload in the page.
    uploads: BTreeMap<Bytes, Origins>,
}

impl Translator<'_> {
    fn bucket(&mut self, BucketPage { name, head, rows }: &mut BucketPage) -> Result<(), StoreError> {
        let Some(head) = head else { return Ok(()) };
        let own = buckets::by_name(name).get(self.view)?;
        let own = own.filter(|own| (own.owner, own.claim) == (head.bucket.owner, head.bucket.claim));
        let may_share = self.reusable.is_some();
        let mut replaced = own.map(|own| replaced(self.view, own.id, rows, may_share)).transpose()?.unwrap_or_default();
        if let Some(reusable) = &mut self.reusable {
            replaced.blobs.iter().for_each(|(origin, own)| reusable.add(*origin, false, *own));
        }
        let mut in_page: BTreeMap<Bytes, Upload> = BTreeMap::new();
        for RowChange { family, key, value } in rows.iter_mut() {
            let (family, Some(value)) = (keys::family(*family)?, value) else { continue };
            if family == uploads::FAMILY {
                let mut upload: Upload = format::decode(value)?;
                if let Some(encryption) = &mut upload.encryption {
                    encryption.origins = replaced.uploads.remove(key).unwrap_or_default();
                }
                in_page.insert(key.clone(), upload);
            } else if family == parts::FAMILY {
                let mut part: Part = format::decode(value)?;
                let upload = in_page
                    .get_mut(parts::upload(key))
                    .ok_or_else(|| malformed("a part was sent without its upload"))?;
                let origins =
                    upload.encryption.as_mut().map(|of| if may_share { &mut part.origins } else { &mut of.origins });
                self.segments(&mut part.segments, origins, &mut replaced)?;
                *value = format::encode(&part).into();
            } else if copy::is_object(family, key)? {
                let mut object: Object = format::decode(value)?;
                let origins = object.encryption.as_mut().map(|encryption| &mut encryption.origins);
                match &mut object.layout {
                    Layout::Inline(blob) => self.inline(blob, object.len, origins)?,
                    Layout::Segments(segments) => self.segments(segments, origins, &mut replaced)?,
                }
                *value = format::encode(&object).into();
            }
        }
        for row in rows.iter_mut().filter(|row| row.family == uploads::FAMILY.index) {
            row.value = in_page.get(&row.key).map(|upload| format::encode(upload).into());
        }
        Ok(())
    }

    /// `origins` is `None` for an unencrypted record, here and below.
    fn inline(&mut self, blob: &mut BlobId, len: u64, origins: Option<&mut Origins>) -> Result<(), StoreError> {
        let origin = *blob;
        let reused = match (&origins, &self.reusable) {
            (Some(_), Some(reusable)) => reusable.get(self.view, Segment { blob: origin, len, chunk_bytes: 0 })?,
            (None, _) | (_, None) => None,
        };
        *blob = reused.map_or_else(|| self.fresh(), Ok)?;
        if reused.is_none() {
            let body = self.bodies.get(&origin).ok_or_else(|| malformed("an inline body is missing"))?;
            self.kept.push((*blob, body.clone()));
        }
        self.note(origin, true, *blob, origins);
        Ok(())
    }

    fn segments(
        &mut self,
        segments: &mut [Segment],
        mut origins: Option<&mut Origins>,
        replaced: &mut Replaced,
    ) -> Result<(), StoreError> {
        for segment in segments {
            let origin = segment.blob;
            let reused = match (&origins, &self.reusable) {
                (Some(_), Some(reusable)) => reusable.get(self.view, *segment)?,
                (Some(_), None) => replaced.blobs.remove(&origin),
                (None, _) => None,
            };
            segment.blob = reused.map_or_else(|| self.fresh(), Ok)?;
            if reused.is_none() {
                let source = *self.sources.get(&origin).ok_or_else(|| malformed("a blob has no source"))?;
                let Segment { blob, len, chunk_bytes } = if origins.is_some() { segment.encrypted() } else { *segment };
                let source = Blob { id: source.into(), len, chunk_bytes };
                match self.staged.remove(&source) {
                    Some(staged) => segment.blob = staged,
                    None => self.wanted.push((source, blob)),
                }
            }
            self.note(origin, false, segment.blob, origins.as_deref_mut());
        }
        Ok(())
    }

    /// Records the origin of an encrypted blob for its row, and for the later rows of the page.
    fn note(&mut self, origin: BlobId, is_inline: bool, own: BlobId, origins: Option<&mut Origins>) {
        let Some(origins) = origins else { return };
        // A blob that has stayed in its first cell needs no entry.
        origins.extend((own != origin).then_some((own, origin)));
        if let Some(reusable) = &mut self.reusable {
            reusable.add(origin, is_inline, own);
        }
    }

    fn fresh(&mut self) -> Result<BlobId, StoreError> {
        self.fresh.pop().ok_or_else(|| malformed("the page contains more blobs than it lists"))
    }
}

/// Reads the copy's rows that have the keys of `rows`. Uploads come before their parts.
fn replaced(view: &dyn Reader, bucket: BucketId, rows: &[RowChange], may_share: bool) -> Result<Replaced, StoreError> {
    let mut found = Replaced::default();
    for row in rows {
        let family = keys::family(row.family)?;
        let Some(value) = view.get(family, &keys::in_bucket(family, &row.key, bucket))? else { continue };
        if family == uploads::FAMILY {
            let encryption = format::decode::<Upload>(&value)?.encryption;
            found.uploads.extend(encryption.map(|encryption| (row.key.clone(), encryption.origins)));
        } else if family == parts::FAMILY {
            let Some(origins) = found.uploads.get_mut(parts::upload(&row.key)) else { continue };
            let part: Part = format::decode(&value)?;
            for Segment { blob, .. } in part.segments {
                // Another part of the upload may need the origin of a shared blob.
                let of_upload = if may_share { origins.get(&blob).copied() } else { origins.remove(&blob) };
                found.blobs.insert(part.origins.get(&blob).copied().or(of_upload).unwrap_or(blob), blob);
            }
        } else if copy::is_object(family, &row.key)?
            && let Object { layout: Layout::Segments(segments), encryption: Some(encryption), .. } =
                format::decode(&value)?
        {
            found.blobs.extend(segments.iter().map(|segment| (encryption.origin(segment.blob), segment.blob)));
        }
    }
    Ok(found)
}

fn malformed(why: &str) -> StoreError {
    StoreError::Corrupt { what: "a page of an account", why: why.into() }
}
