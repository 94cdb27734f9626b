//! Tests of a fleet with mutual TLS: tenants need no certificates, and no internal listener serves a client without one of the fleet's.

use crate::support::{
    fleet::Fleet,
    suite::{Case, Verdict},
};
use anyhow::{Context, ensure};
use bulkhead_loadtest::{
    certify::CellUnderTest,
    client::{Condition, PayloadHash, Put, Session},
    clock,
    faults::{ListedProcess, Listener, Role},
    scenario::first_bucket,
    tls::{Tls, TlsFiles},
    workload::Content,
};
use futures::FutureExt;
use rcgen::{CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use serde_json::Value;
use std::{path::Path, time::Duration};

pub const CASES: &[Case] = &[
    ("between_processes_only_certificates_of_the_fleets_ca_are_heard", |fleet| strangers(fleet).boxed_local()),
    ("the_status_knows_the_certificates_of_all_processes", |fleet| certificates(fleet).boxed_local()),
];

/// Processes report every 30 to 90 s, and at their start.
const REPORTED_WITHIN: Duration = Duration::from_secs(120);

/// The internal listeners: two of the control plane, one each of the router and the worker, and three on each of six nodes.
const LISTENERS: usize = 2 + 2 + 3 * 6;

async fn strangers(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let (site, scratch) = (&fleet.site, fleet.scratch());
    let (target, cell) = site.new_account("mutual").await?;
    first_bucket(&target, "mutual").await?;
    let mut session = Session::new(target, PayloadHash::Signed);
    // The small object is stored in the index, the large one as chunks on three nodes.
    for (key, bytes) in [("small", 1_000), ("large", 1_000_000)] {
        let content = Content::of(key, 1, bytes);
        let put = Put { bucket: "mutual", key, version: 1, content, condition: Condition::Always };
        session.put(&put).await.required("a write")?;
        session.get_verified("mutual", key, content).await.required("a read")??;
    }
    // Calls the admin API of each node, with the cell's token.
    CellUnderTest::local(&site.cluster, &cell).await.context("the admin API")?;

    let processes = site.cluster.list().await?;
    let mut refused = 0;
    for process in &processes {
        for name in process.addresses.keys() {
            refused += refuses_strangers(process, name, scratch).await?;
        }
    }
    ensure!(refused == LISTENERS, "{refused} listeners of {LISTENERS} were tried");
    let control_plane = processes.iter().find(|process| process.role == Role::ControlPlane);
    let api = control_plane.context("there is a control plane")?.address("api")?;
    let plain = site.cluster.command(&["status", "--endpoint", &format!("http://{api}")]).await;
    ensure!(plain.is_err(), "a plain command was answered: {plain:?}");
    site.cluster.command(&["status", "--endpoint", &format!("https://{api}")]).await?;
    Ok(Verdict::Passed)
}

async fn certificates(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let cluster = &fleet.site.cluster;
    // Workers do not report their certificates.
    let processes = cluster.list().await?.iter().filter(|row| row.role != Role::Worker).count();
    let mut tls = Value::Null;
    let is_known = clock::wait_until(REPORTED_WITHIN, async || {
        let status = cluster.command(&["status", "--json"]).await.unwrap_or_default();
        tls = serde_json::from_str::<Value>(&status).map(|status| status["tls"].clone()).unwrap_or_default();
        tls["processes"] == processes && tls["unknown"].as_array().is_some_and(Vec::is_empty)
    });
    ensure!(is_known.await, "there are {processes} processes, and the status knows {tls}");
    ensure!(tls["expiring"].as_array().is_some_and(Vec::is_empty), "they are valid for years: {tls}");
    Ok(Verdict::Passed)
}

/// Checks that a listener refuses foreign clients. Returns the number of listeners checked: 1, or 0 for one that serves tenants.
async fn refuses_strangers(process: &ListedProcess, name: &str, scratch: &Path) -> anyhow::Result<usize> {
    let ours = process.listener(name)?;
    let what = format!("{} of {}", name, process.name);
    ensure!(is_heard(&ours).await, "{what} does not serve the fleet itself");
    if ours.tls.is_none() {
        let is_public = matches!((process.role, name), (Role::Router, "s3" | "console") | (Role::Cell, "endpoint"));
        ensure!(is_public, "{what} is plain");
        return Ok(0);
    }
    let files = process.tls_files()?.context("it has an identity")?;
    let foreign = Tls::open(&foreign(scratch, &files)?)?;
    for (who, tls) in [("plain", None), ("nameless", Some(Tls::nobody(&files.ca)?)), ("foreign", Some(foreign))] {
        let stranger = Listener { address: ours.address, tls };
        ensure!(!is_heard(&stranger).await, "{what} serves a {who} client");
    }
    Ok(1)
}

/// Whether a listener sends any HTTP response.
async fn is_heard(listener: &Listener) -> bool {
    listener.get("/livez").await.is_some_and(|answer| answer.starts_with("HTTP/1.1 "))
}

/// Files of a client that trusts the fleet's CA, but whose own certificate is from another CA.
fn foreign(scratch: &Path, fleet: &TlsFiles) -> anyhow::Result<TlsFiles> {
    let (certificate, key) = (scratch.join("foreign.crt"), scratch.join("foreign.key"));
    if !key.exists() {
        let mut ca = CertificateParams::default();
        ca.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?;
        let own = KeyPair::generate()?;
        let leaf = CertificateParams::new(vec!["127.0.0.1".to_owned()])?.signed_by(&own, &ca)?;
        std::fs::write(&certificate, leaf.pem())?;
        std::fs::write(&key, own.serialize_pem())?;
    }
    Ok(TlsFiles { certificate, key, ca: fleet.ca.clone() })
}
