//! Corrects the dates of an account's messages, versions, uploads and undo records, a bounded number of rows at a time.

use super::account;
use crate::{
    account_scan,
    apply::{transaction::Transaction, undo},
    dates::{Redating, RedatingStep, can_redate},
    format,
    keys::{
        self, accounts, mixed_records::MIXED_RECORDS_FAMILY, objects, parts, row_types::AccountRowType, uploads,
        versions, versions::VersionRowKind,
    },
    queue::Message,
    record::{BucketId, Object, ObjectHead, Part, Upload},
    undo::{OBJECT_KIND, PreviousValue},
    version::{DeleteMarker, VersionId},
};
use bulkhead_cell_limits::{REDATED_BYTES_PER_COMMAND, REDATED_ROWS_PER_COMMAND};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::{StateColumnFamily, StoreError};

pub(super) fn take_step(transaction: &mut Transaction<'_>, account: AccountId) -> Result<(), StoreError> {
    let view = transaction.view_before_command();
    let row = keys::undo::redating(account);
    let Some(redating) = transaction.get(&row)? else { return Ok(()) };
    if !can_redate(view, account)? {
        return Ok(());
    }
    if transaction.get(&accounts::record(account))?.is_none() {
        transaction.delete(row);
        return Ok(());
    }

    transaction.is_storage_maintenance = true;
    let mut sweep = Sweep { transaction, account, redating };
    match sweep.next_step()? {
        Some(step) => sweep.transaction.put(row, &Redating { step, ..sweep.redating }),
        None => {
            account::redate_records(sweep.transaction, account, sweep.redating.correction)?;
            sweep.transaction.delete(row);
        }
    }
    Ok(())
}

struct Sweep<'t, 'a> {
    transaction: &'t mut Transaction<'a>,
    account: AccountId,
    redating: Redating,
}

/// Corrects a row, given its key and value. Returns whether it has changed the row.
type RedateRowFn<'t, 'a> = fn(&mut Sweep<'t, 'a>, &[u8], &[u8]) -> Result<bool, StoreError>;

impl<'t, 'a> Sweep<'t, 'a> {
    /// Continues the current step. Returns the step for the next command, or `None` if the sweep is finished.
    fn next_step(&mut self) -> Result<Option<RedatingStep>, StoreError> {
        let first_bucket = RedatingStep::Objects(BucketId(0));
        let step = self.redating.step;
        Ok(Some(match step {
            RedatingStep::Messages => {
                let prefix = accounts::row_type_prefix(AccountRowType::Message, self.account);
                if self.scan(accounts::FAMILY, &prefix, Self::redate_message)? { first_bucket } else { step }
            }
            RedatingStep::Objects(from) => {
                let buckets = account_scan::buckets(self.transaction.view_before_command(), self.account)?;
                let Some(bucket) = buckets.into_iter().map(|(_, bucket)| bucket.id).filter(|id| id.0 >= from.0).min()
                else {
                    self.redating.next_key.clear();
                    return Ok(Some(RedatingStep::UndoRecords));
                };

                account::redate_storage_meter(self.transaction, bucket)?;
                let is_done = self.scan(objects::FAMILY, &objects::key_prefix(bucket, &[]), Self::redate_current)?;
                if is_done { RedatingStep::Versions(bucket) } else { RedatingStep::Objects(bucket) }
            }
            RedatingStep::Versions(bucket) => {
                let is_done = self.scan(versions::FAMILY, &bucket.0.to_be_bytes(), Self::redate_noncurrent)?;
                if is_done { RedatingStep::Uploads(bucket) } else { step }
            }
            RedatingStep::Uploads(bucket) => {
                let is_done = self.scan(uploads::FAMILY, &bucket.0.to_be_bytes(), Self::redate_upload)?;
                if is_done { RedatingStep::Parts(bucket) } else { step }
            }
            RedatingStep::Parts(bucket) => {
                let is_done = self.scan(parts::FAMILY, &bucket.0.to_be_bytes(), Self::redate_part)?;
                if is_done { RedatingStep::Objects(BucketId(bucket.0 + 1)) } else { step }
            }
            RedatingStep::UndoRecords => {
                let prefix = keys::undo::account_prefix(self.account);
                if !self.scan(MIXED_RECORDS_FAMILY, &prefix, Self::redate_undo_record)? {
                    return Ok(Some(step));
                }
                if !std::mem::take(&mut self.redating.needs_another_pass) {
                    return Ok(None);
                }
                self.redating.last_record_key.clear();
                first_bucket
            }
        }))
    }

    /// Visits the next rows that have this prefix. Returns whether it has reached their end.
    fn scan(
        &mut self,
        family: StateColumnFamily,
        prefix: &[u8],
        redate_row: RedateRowFn<'t, 'a>,
    ) -> Result<bool, StoreError> {
        let start_key = std::mem::take(&mut self.redating.next_key);
        let mut cursor = self.transaction.cursor(family);
        cursor.seek(prefix.max(start_key.as_slice()))?;

        let mut examined_rows = 0;
        let mut changed_bytes = 0;
        while let Some((key, value)) = cursor.entry().filter(|(key, _)| key.starts_with(prefix)) {
            if examined_rows == REDATED_ROWS_PER_COMMAND || changed_bytes >= REDATED_BYTES_PER_COMMAND {
                self.redating.next_key = key.to_vec();
                return Ok(false);
            }
            if redate_row(self, key, value)? {
                changed_bytes += key.len() + value.len();
            }
            examined_rows += 1;
            cursor.advance()?;
        }
        Ok(true)
    }

    /// A message keeps the rest of its delay or visibility timeout. One that was received in the moments since the time
    /// went back cannot be told apart, and may be delivered again early.
    fn redate_message(&mut self, key: &[u8], value: &[u8]) -> Result<bool, StoreError> {
        let now = self.transaction.time();
        let correction = self.redating.correction;
        let mut message: Message = format::decode(value)?;
        let is_new = correction.to < message.enqueued_at && message.enqueued_at <= now;
        if is_new || message.placement.visible_at <= now {
            return Ok(false);
        }

        message.placement.visible_at = correction.due_time(message.placement.visible_at);
        message.sent_at = correction.date(message.sent_at, now);
        message.enqueued_at = correction.date(message.enqueued_at, now);
        message.first_received_at = message.first_received_at.map(|time| correction.date(time, now));
        self.transaction.put(keys::queues::message(self.account, keys::queues::parse_numbered_key(key)?.1), &message);
        Ok(true)
    }

    /// Decodes an object if it is dated in the future.
    fn future_object(&mut self, value: &[u8]) -> Result<Option<Object>, StoreError> {
        if format::decode::<ObjectHead>(value)?.modified_at <= self.transaction.time() {
            return Ok(None);
        }
        self.redating.needs_another_pass = true;
        Ok(Some(format::decode(value)?))
    }

    fn encode_redated(&self, mut object: Object) -> bytes::Bytes {
        let now = self.transaction.time();
        object.modified_at = self.redating.correction.date(object.modified_at, now);
        if let Some(default) = object.provisional_retention.take() {
            object.attributes.retention = Some(default.starting_at(now));
        }
        format::encode(&object).into()
    }

    /// Returns the corrected date, if `date` is in the future.
    fn corrected(&self, date: Timestamp) -> Option<Timestamp> {
        let now = self.transaction.time();
        (date > now).then(|| self.redating.correction.date(date, now))
    }

    fn redate_delete_marker(&mut self, key: &[u8], value: &[u8], id: VersionId) -> Result<bool, StoreError> {
        let marker: DeleteMarker = format::decode(value)?;
        let Some(date) = self.corrected(marker.date(id)) else { return Ok(false) };
        let value = format::encode(&DeleteMarker { corrected_date: Some(date), ..marker });
        self.transaction.put_or_delete(versions::FAMILY, key, Some(value.into()));
        Ok(true)
    }

    fn redate_upload(&mut self, key: &[u8], value: &[u8]) -> Result<bool, StoreError> {
        let upload: Upload = format::decode(value)?;
        let Some(initiated_at) = self.corrected(upload.initiated_at) else { return Ok(false) };
        let value = format::encode(&Upload { initiated_at, ..upload });
        self.transaction.put_or_delete(uploads::FAMILY, key, Some(value.into()));
        Ok(true)
    }

    fn redate_part(&mut self, key: &[u8], value: &[u8]) -> Result<bool, StoreError> {
        let part: Part = format::decode(value)?;
        let Some(modified_at) = self.corrected(part.modified_at) else { return Ok(false) };
        let value = format::encode(&Part { modified_at, ..part });
        self.transaction.put_or_delete(parts::FAMILY, key, Some(value.into()));
        Ok(true)
    }

    fn redate_current(&mut self, key: &[u8], value: &[u8]) -> Result<bool, StoreError> {
        let Some(object) = self.future_object(value)? else { return Ok(false) };
        let value = self.encode_redated(object);
        self.transaction.put_or_delete(objects::FAMILY, key, Some(value));
        Ok(true)
    }

    fn redate_noncurrent(&mut self, key: &[u8], value: &[u8]) -> Result<bool, StoreError> {
        match versions::parse_key(key)?.1 {
            VersionRowKind::Object(_) => {}
            VersionRowKind::DeleteMarker(id) => return self.redate_delete_marker(key, value, id),
            VersionRowKind::Pointer => return Ok(false),
        }

        let Some(object) = self.future_object(value)? else { return Ok(false) };
        // An object from before versioning derives its id from its date, and the row's key contains that id.
        let value = self.encode_redated(Object { version: Some(object.version()), ..object });
        self.transaction.put_or_delete(versions::FAMILY, key, Some(value));
        Ok(true)
    }

    /// Moves a record from the future to its corrected time, but after the earlier records of its item. It is deleted
    /// if there is no time left for it, as is the record of a second change in one millisecond.
    fn redate_undo_record(&mut self, key: &[u8], value: &[u8]) -> Result<bool, StoreError> {
        let account = self.account;
        let correction = self.redating.correction;
        let (item, time) = keys::undo::parse_record_key(key)?;
        let (kind, row, time_row) = keys::undo::record_rows(account, item, time)?;

        let PreviousValue(mut previous_value) = format::decode(value)?;
        let future_object = match &previous_value {
            Some(object) if kind == OBJECT_KIND => self.future_object(object)?,
            Some(_) | None => None,
        };
        let has_future_object = future_object.is_some();
        previous_value = future_object.map(|object| self.encode_redated(object)).or(previous_value);

        if time <= self.transaction.time() {
            if time <= correction.to {
                self.redating.last_record_key = key.to_vec();
            }
            if has_future_object {
                self.transaction.put(row, &PreviousValue(previous_value));
            }
            return Ok(has_future_object);
        }

        let mut new_time = correction.date(time, self.transaction.time());
        if !self.redating.last_record_key.is_empty() {
            let (last_item, last_time) = keys::undo::parse_record_key(&self.redating.last_record_key)?;
            if last_item == item {
                new_time = new_time.max(Timestamp(last_time.0 + 1));
            }
        }

        self.transaction.delete(time_row);
        if new_time > correction.to {
            undo::delete_record(self.transaction, kind, row)?;
            undo::update_log_size(self.transaction, account, |size| size.records = size.records.saturating_sub(1))?;
            return Ok(true);
        }

        let (_, new_row, new_time_row) = keys::undo::record_rows(account, item, new_time)?;
        self.redating.last_record_key.clone_from(&new_row.key);
        self.transaction.delete(row);
        self.transaction.put(new_row, &PreviousValue(previous_value));
        self.transaction.put(new_time_row, &());
        Ok(true)
    }
}
