//! Writes the rows of a bucket in another cell into its copy.
//!
//! The rows keep their ids, dates and locks, because digests must prove the copy equal to its source. The source has checked locks and conditions when it
//! wrote them. Capacity, usage and references to blobs belong to this cell, and are handled as for any other write.

use super::{At, Writer};
use crate::{
    apply::{
        Decision, blobs,
        draft::Draft,
        import::{self, PageBlobs},
        shares,
        usage::Change,
    },
    command::Refusal,
    feed::RowChange,
    format,
    keys::{
        self, Row, objects, parts,
        subject::{Subject, subject},
        uploads, versions,
    },
    manifest::Source,
    record::{BlobId, BucketId, Layout, Object, Part, Segment, Upload, Usage},
    version::{Marker, VersionId},
};
use bulkhead_model::AccountId;
use bulkhead_replica::Family;
use std::{collections::BTreeMap, rc::Rc};

impl Writer<'_, '_> {
    /// Stores or deletes rows as the source has them.
    pub fn mirror(&mut self, rows: Vec<RowChange>, page: &mut PageBlobs) -> Decision<()> {
        let mut contents = Contents { bucket: self.bucket, change: &mut self.change, before: vec![], after: vec![] };
        rows.into_iter().try_for_each(|row| contents.put(self.draft, row))?;
        contents.settle(self.draft, self.state.owner, page)
    }
}

/// Unreadable bytes from another cell refuse their page. They must not stop this cell, as its own would.
pub(in crate::apply) fn unreadable<E>(_: E) -> Refusal {
    Refusal::NotImported
}

/// A bucket's usage and its references to blobs, as the rows of one page change them.
struct Contents<'w> {
    bucket: BucketId,
    change: &'w mut Change,
    /// The blobs of the rows that the page replaces or deletes. Several rows may share one.
    before: Vec<(BlobId, Held)>,
    after: Vec<(BlobId, Held)>,
}

/// Where a blob is, and who references it.
struct Held {
    key: Rc<str>,
    /// `None` for an inline body.
    segment: Option<Segment>,
    source: Source,
    is_encrypted: bool,
}

impl Contents<'_> {
    fn put(&mut self, draft: &mut Draft<'_>, RowChange { family, key, value }: RowChange) -> Decision<()> {
        let family = keys::family(family).map_err(unreadable)?;
        if !matches!(subject(family, &key).map_err(unreadable)?, Subject::Bucket(_)) {
            return Err(Refusal::NotImported.into());
        }
        let key = keys::in_bucket(family, &key, self.bucket);
        for (value, is_new) in [(draft.now(family, &key)?, false), (value.clone(), true)] {
            let Some(value) = value else { continue };
            match family {
                objects::FAMILY | versions::FAMILY => self.version(draft, (family, &key), &value, is_new)?,
                uploads::FAMILY => self.upload(&key, &value, is_new)?,
                parts::FAMILY => self.part(draft, &key, &value, is_new)?,
                _ => {}
            }
        }
        draft.put_or_delete(family, &key, value);
        Ok(())
    }

    fn version(
        &mut self,
        draft: &mut Draft<'_>,
        (family, row): (Family, &[u8]),
        value: &[u8],
        is_new: bool,
    ) -> Decision<()> {
        let (key, marker) = match family {
            objects::FAMILY => (objects::key(row.get(8..).unwrap_or_default()).map_err(unreadable)?, None),
            _ => match versions::parse(row).map_err(unreadable)? {
                (key, versions::Kind::Marker(id)) => (key, Some(id)),
                (key, versions::Kind::Object(_) | versions::Kind::Null) => (key, None),
            },
        };
        let (id, is_null, bytes) = match marker {
            Some(id) => (id, format::decode::<Marker>(value).map_err(unreadable)?.is_null, 0),
            None => {
                let object: Object = format::decode(value).map_err(unreadable)?;
                let origins = object.encryption.as_ref().map(|encryption| &encryption.origins);
                let sources = import::sources((&object.layout, object.len), object.manifest.as_deref(), origins)?;
                self.hold(is_new, &key, (&object.layout, sources), origins.is_some());
                (object.version().id, object.version().is_null, object.len)
            }
        };
        self.count(Usage { bytes, objects: 1 }, is_new);
        if is_null && family == versions::FAMILY {
            index_null(draft, self.bucket, &key, id, is_new)?;
        }
        Ok(())
    }

    fn upload(&mut self, row: &[u8], value: &[u8], is_new: bool) -> Decision<()> {
        uploads::parse(row).map_err(unreadable)?;
        format::decode::<Upload>(value).map_err(unreadable)?;
        *(if is_new { &mut self.change.uploads_added } else { &mut self.change.uploads_removed }) += 1;
        Ok(())
    }

    fn part(&mut self, draft: &Draft<'_>, row: &[u8], value: &[u8], is_new: bool) -> Decision<()> {
        let (key, id) = uploads::parse(parts::upload(row)).map_err(unreadable)?;
        let upload = draft.get(&uploads::row(self.bucket, &key, id))?;
        let part: Part = format::decode(value).map_err(unreadable)?;
        self.count(Usage { bytes: part.len, objects: 0 }, is_new);
        // The page may have deleted the upload of an old part already.
        let layout = Layout::Segments(part.segments);
        let manifest = part.manifest.filter(|_| is_new);
        let origins = upload.and_then(|upload| upload.encryption).map(|_| &part.origins);
        let sources = import::sources((&layout, part.len), manifest.as_deref(), origins)?;
        self.hold(is_new, &key, (&layout, sources), origins.is_some());
        Ok(())
    }

    fn count(&mut self, usage: Usage, is_new: bool) {
        if is_new { self.change.add(usage) } else { self.change.remove(usage) }
    }

    fn hold(&mut self, is_new: bool, key: &str, (layout, sources): (&Layout, Vec<Source>), is_encrypted: bool) {
        let blobs = if is_new { &mut self.after } else { &mut self.before };
        let key = Rc::<str>::from(key);
        for ((blob, segment), source) in shares::blobs(layout).into_iter().zip(sources) {
            blobs.push((blob, Held { key: Rc::clone(&key), segment, source, is_encrypted }));
        }
    }

    /// Adds the references of the new rows, and drops those of the old ones. A version that moved to another row keeps its references.
    fn settle(self, draft: &mut Draft<'_>, account: AccountId, page: &mut PageBlobs) -> Decision<()> {
        let mut unused = BTreeMap::<BlobId, Vec<Held>>::new();
        self.before.into_iter().for_each(|(blob, held)| unused.entry(blob).or_default().push(held));
        for (blob, Held { key, segment, source, is_encrypted }) in &self.after {
            match segment {
                _ if unused.get_mut(blob).and_then(Vec::pop).is_some() => {}
                _ if page.may_share && *is_encrypted => {
                    import::reference(
                        draft,
                        (account, At { bucket: self.bucket, key }),
                        *source,
                        page.bodies.remove(blob),
                    )?;
                }
                Some(segment) => blobs::name(draft, self.bucket, key, &[*segment], *is_encrypted)?,
                None => draft.put_body(*blob, &page.bodies.remove(blob).ok_or(Refusal::NotImported)?),
            }
        }
        page.replaced.extend(unused.into_values().flatten().map(|held| (held.source.segment.blob, held.segment)));
        if !page.may_share {
            page.replaced.drain(..).try_for_each(|blob| shares::drop_row(draft, blob))?;
        }
        Ok(())
    }
}

/// Keeps the index of a key's `null` version among the old ones.
fn index_null(draft: &mut Draft<'_>, bucket: BucketId, key: &str, id: VersionId, is_new: bool) -> Decision<()> {
    let row: Row<VersionId> = versions::null(bucket, key);
    if is_new {
        draft.put(row, &id);
    } else if draft.get(&row)? == Some(id) {
        draft.delete(row);
    }
    Ok(())
}
