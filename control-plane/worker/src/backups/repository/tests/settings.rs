//! Tests of the settings that are stored with the backups.

use super::BackupFixture;
use crate::backups::repository::{BackupError, SavedSettings};
use bulkhead_model::{
    Timestamp,
    settings::{SettingValue, Value},
};
use std::fs;

#[tokio::test]
async fn settings_are_written_when_they_change_or_are_damaged() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    let hosts = SettingValue::for_all_accounts(Value::from("hooks.example.org"));
    let changed = SavedSettings::from([("cell.webhook-hosts".to_owned(), hosts)]);

    let defaults = SavedSettings::new();
    let history = [(1, &defaults), (2, &changed), (3, &changed), (4, &defaults)];
    for (second, settings) in history {
        repository.save_settings(settings, Timestamp(second * 1_000 + 500)).await.expect("writable");
        assert_eq!(repository.load_settings(None).await.as_ref(), Ok(settings));
    }
    assert_eq!(fs::read_dir(fixture.path("settings")).expect("listed").count(), 2);
    for (second, settings) in history {
        assert_eq!(repository.load_settings(Some(Timestamp(second * 1_000))).await.as_ref(), Ok(settings));
    }

    let last_file = fixture.path("settings/00000001.settings");
    fs::remove_file(&last_file).and_then(|()| fs::write(&last_file, "damaged")).expect("replaceable");
    assert!(matches!(repository.load_settings(None).await, Err(BackupError::Damaged { .. })));

    repository.save_settings(&changed, Timestamp(5_000)).await.expect("writable");
    assert_eq!(repository.load_settings(None).await, Ok(changed));
}
