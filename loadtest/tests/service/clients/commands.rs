//! Short runs of this crate's own commands.

use crate::support::{fleet::Fleet, program::loadtest, suite::Verdict};
use anyhow::{Context as _, ensure};

pub async fn racers(fleet: &Fleet) -> anyhow::Result<Verdict> {
    loadtest(fleet, &["racers"]).await
}

pub async fn listing(fleet: &Fleet) -> anyhow::Result<Verdict> {
    loadtest(fleet, &["listing", "--keys", "5000", "--page", "500"]).await
}

pub async fn bigobject(fleet: &Fleet) -> anyhow::Result<Verdict> {
    loadtest(fleet, &["bigobject", "--size", "200MiB"]).await
}

pub async fn growth(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let growth = async |more: &[&str]| {
        loadtest(fleet, &[&["growth", "--bucket", "growing", "--seconds", "1", "--clients", "4"], more].concat()).await
    };
    growth(&["--objects", "100,1200"]).await?;
    let missing = growth(&["--held", "1000000000", "--objects", "1000000000"]).await.err();
    let missing = missing.context("objects that were never written were measured")?;
    ensure!(missing.to_string().contains("NoSuchKey"), "{missing}");
    growth(&["--held", "1200", "--objects", "1300"]).await
}

pub async fn bench(fleet: &Fleet) -> anyhow::Result<Verdict> {
    loadtest(fleet, &["bench", "--seconds", "1", "--sizes", "4KiB,1MiB", "--clients", "8"]).await
}
