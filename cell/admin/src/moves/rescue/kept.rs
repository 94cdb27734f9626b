//! Lists, merges and reads the versions in an account's hidden bucket.

use super::permanent;
use crate::moves::{Moves, error::MoveError};
use bulkhead_cell_index::{
    command::{Command, Refusal},
    encryption::KeyKind,
    format,
    keys::{buckets, objects, within},
    lifecycle::Day,
    named_key::KeyState,
    record::{BucketId, Layout, Object},
    replication::ReplicationCommand,
    restrictions::{self, guards::Guard},
    unsent::{self, Kept, Locks},
    view::IndexView,
};
use bulkhead_cell_limits::moves::{UNSENT_KEPT_DAYS, UNSENT_PER_CALL};
use bulkhead_cell_ops::{
    data_keys::for_backup,
    encryption::{
        Secret,
        blocks::{BlobCipher, ChunkPlace},
    },
    etag, version_id,
};
use bulkhead_model::{AccountId, api::control_plane::KeptVersion};
use bulkhead_moves::{call::Chunk, rescue::Merged};
use bulkhead_replica::Reader as _;

const KEY_DESTROYED: &str = "its KMS key has been destroyed";

impl Moves {
    pub(super) async fn list_kept(
        &self,
        account: AccountId,
        after: String,
    ) -> Result<(Vec<KeptVersion>, bool), MoveError> {
        let view = self.serving(account).await?;
        self.cell.env.tasks.blocking(move || list(&view, account, &after)).await?
    }

    /// Succeeds if the version is not kept any more, so that a merge can be repeated.
    pub(super) async fn merge_kept(
        &self,
        account: AccountId,
        id: String,
        allow_sse_s3: bool,
    ) -> Result<Merged, MoveError> {
        let kept = parse_id(&id)?;
        let view = self.serving(account).await?;
        let Some((bucket, object)) = find(&view, account, &id)? else { return Ok(Merged::default()) };
        check_lost_key(&kept, allow_sse_s3)?;

        let own = buckets::by_name(&kept.bucket).get(view.reader())?.filter(|own| own.owner == account);
        let is_new = match &own {
            Some(own) => unsent::version(view.reader(), own.id, &kept.key, kept.origin.version.id)?.is_none(),
            None => false,
        };
        if object.encryption.as_ref().is_some_and(|encryption| matches!(encryption.kind, KeyKind::Customer { .. }))
            && own.is_some_and(|own| !own.encryption.allows_customer_keys)
            && is_new
        {
            return Err(permanent("the version uses SSE-C, which the bucket blocks; allow SSE-C on the bucket first"));
        }
        if object.named_key().is_some() {
            self.secret_of(&view, account, &object).await?;
        }

        let has_lost_grants = is_new
            && object.marks.acl.iter().any(|grant| grant.to.is_public())
            && Guard::BlockPublicAcls.was_on(
                &restrictions::of(view.reader(), account)?,
                &kept.bucket,
                kept.origin.modified,
            );
        match self.execute(Command::Replica(ReplicationCommand::MergeUnsent { bucket, id })).await {
            Err(MoveError::Refused(refusal)) => Err(explain(&refusal).map_or_else(|| refusal.into(), permanent)),
            outcome => outcome.map(|()| Merged { has_lost_grants }),
        }
    }

    pub(super) async fn download_kept(
        &self,
        account: AccountId,
        id: &str,
        offset: u64,
        allow_sse_s3: bool,
    ) -> Result<Chunk, MoveError> {
        let view = self.serving(account).await?;
        let (_, object) =
            find(&view, account, id)?.ok_or_else(|| permanent("the version has already been merged or has expired"))?;

        check_lost_key(&parse_id(id)?, allow_sse_s3)?;
        if let Some(id) = object.named_key()
            && view.named_key(account, id)?.is_some_and(|key| key.state != KeyState::Enabled)
        {
            return Err(permanent(format!(
                "its KMS key {id} is not enabled; ask the tenant to enable it, or merge the version"
            )));
        }

        let secret = self.secret_of(&view, account, &object).await?;
        if offset >= object.len {
            return Err(permanent(format!("byte {offset} is beyond the end of this version")));
        }
        let Layout::Inline(blob) = object.layout else {
            let range = offset..object.len.min(offset + u64::from(self.cell.cut.chunk_bytes));
            let plain = self.read_plain(account, &object, secret.as_ref(), range).await?;
            return Ok(Chunk::new(plain.ok_or_else(|| permanent("the version is damaged on all nodes"))?.into()));
        };
        let [offset, len] = [offset, object.len].map(|bytes| u32::try_from(bytes).expect("an inline body is small"));
        let mut body = view.inline_body(blob)?;
        if let Some((secret, encryption)) = secret.zip(object.encryption) {
            let cipher = BlobCipher::new(&secret, encryption.origin(blob));
            body = cipher.decrypt(ChunkPlace::only(len), &(0..len), body).map_err(|_| MoveError::NotAuthentic)?;
        }
        Ok(Chunk::new(body.slice(offset as usize..)))
    }

    /// `None` for an object that is not encrypted.
    async fn secret_of(
        &self,
        view: &IndexView,
        account: AccountId,
        object: &Object,
    ) -> Result<Option<Secret>, MoveError> {
        let Some(encryption) = &object.encryption else { return Ok(None) };
        let own = self.open_account_key(view, account).await?.ok_or(Refusal::KeysChanged)?;
        let why = match encryption.kind {
            KeyKind::Customer { .. } => {
                "SSE-C versions cannot be downloaded; merge the version so that the tenant can read it"
            }
            KeyKind::Account | KeyKind::Named(_) => KEY_DESTROYED,
        };
        for_backup(view, &own, &encryption.kind)?.map(Some).ok_or_else(|| permanent(why))
    }
}

fn parse_id(id: &str) -> Result<Kept, MoveError> {
    Kept::parse(id).ok_or_else(|| permanent("invalid unsent version id"))
}

/// A version whose KMS key is missing was saved with SSE-S3, so the state and the policy of that key no longer protect it.
fn check_lost_key(kept: &Kept, allow_sse_s3: bool) -> Result<(), MoveError> {
    if kept.origin.has_lost_key && !allow_sse_s3 {
        return Err(permanent(
            "the version's KMS key is missing, and the tenant may have disabled or deleted it; if the tenant agrees \
             that the version may be read without that key, use --allow-sse-s3",
        ));
    }
    Ok(())
}

fn find(view: &IndexView, account: AccountId, id: &str) -> Result<Option<(BucketId, Object)>, MoveError> {
    let Some(hidden) = unsent::bucket(view.reader(), account)? else { return Ok(None) };
    Ok(view.object(hidden.id, id)?.map(|object| (hidden.id, object)))
}

fn list(view: &IndexView, account: AccountId, after: &str) -> Result<(Vec<KeptVersion>, bool), MoveError> {
    let Some(hidden) = unsent::bucket(view.reader(), account)? else { return Ok((Vec::new(), false)) };
    let mut cursor = view.reader().cursor(objects::FAMILY);
    let mut found = Vec::new();
    let now = view.time()?;
    cursor.seek(&[objects::at(hidden.id, after.as_bytes()), vec![0]].concat())?;
    while let Some((id, value)) = within(&*cursor, &objects::at(hidden.id, &[])) {
        if found.len() == UNSENT_PER_CALL {
            return Ok((found, true));
        }
        let id = objects::key(id)?;
        let object: Object = format::decode(value)?;
        let Kept { bucket, key, origin } =
            Kept::parse(&id).ok_or_else(|| permanent(format!("the kept version {id:?} has an invalid id")))?;
        let locks = Locks::of(&object.marks, now);
        let expiry = Day::default().after(object.modified, UNSENT_KEPT_DAYS);
        let until = locks.retention.map_or(expiry, |retention| retention.until.max(expiry));
        found.push(KeptVersion {
            id,
            bucket,
            key,
            version: version_id::show(origin.version.name()),
            size: object.len,
            etag: etag::show(&object.etag),
            written: origin.modified,
            kept_until: (!locks.legal_hold).then_some(until),
            is_locked: locks.is_locked(),
        });
        cursor.advance()?;
    }
    Ok((found, false))
}

/// What the refusal of a merge means to the operator.
fn explain(refusal: &Refusal) -> Option<&'static str> {
    let reasons = [
        (Refusal::NoSuchBucket, "the bucket does not exist in this account; create it, or download the version"),
        (Refusal::NoObjectLock, "the version is locked; enable object lock on the bucket first"),
        (
            Refusal::PreconditionFailed,
            "merging would replace an object that may be newer, or that the other cell never had; enable versioning, or download the version",
        ),
        (Refusal::NoSuchVersion, "the object has a version id; enable versioning on the bucket first"),
        (Refusal::NotImported, "another object has the same version id; download the version instead"),
    ];
    let locked = matches!(refusal, Refusal::Locked { .. })
        .then_some("this version already exists with a different retention mode; change its retention first");
    reasons.into_iter().find(|(known, _)| known == refusal).map(|(_, why)| why).or(locked)
}
