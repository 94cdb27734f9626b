//! Golden tests of the encoding of this crate's internal records: the applied state, a checkpoint's `META` file, and
//! the header of a checkpoint on the wire.

use super::AppliedState;
use crate::{
    Slot,
    snapshot::CheckpointHeader,
    store::rocks,
    types::{LogId, Membership, Peer, StoredMembership, Vote},
};
use bulkhead_model::Az;
use openraft::impls::leader_id_adv::LeaderId;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    net::SocketAddr,
};

fn log_id() -> LogId {
    LogId::new(LeaderId { term: 2, node_id: 3 }, 300)
}

fn membership() -> StoredMembership {
    let az = "az-a".parse().expect("the AZ name is valid");
    let peer = Peer { addr: "127.0.0.1:9103".parse().expect("an address"), az, incarnation: 300, slot: None };
    let nodes = BTreeMap::from([(1, peer.clone()), (2, peer)]);
    let voters = vec![BTreeSet::from([1]), BTreeSet::from([1, 2])];
    StoredMembership::new(Some(log_id()), Membership::new(voters, nodes).expect("the joint membership is valid"))
}

fn assert_encoding<T: serde::Serialize + serde::de::DeserializeOwned + PartialEq + Debug>(
    subject: &str,
    value: &T,
    golden: &str,
) {
    let bytes = rocks::encode(value).expect("the value encodes");
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, golden, "{subject}");
    assert_eq!(&rocks::decode::<T>("golden", &bytes).expect("its own form"), value, "{subject}");
}

#[test]
fn internal_records_keep_version_one_encoding() {
    assert_encoding("the applied log id", &log_id(), "010203ac02");
    assert_encoding(
        "the membership",
        &membership(),
        "01010203ac020201010201020201007f0000018f4704617a2d61ac0202007f0000018f4704617a2d61ac02",
    );

    assert_encoding("the group's version", &2_u8, "0102");
    let applied_state = AppliedState { last_log_id: Some(log_id()), membership: membership(), format_version: 2 };
    assert_encoding(
        "a checkpoint's META",
        &applied_state,
        "01010203ac02010203ac020201010201020201007f0000018f4704617a2d61ac0202007f0000018f4704617a2d61ac0202",
    );

    let header =
        CheckpointHeader { vote: Vote::new_committed(2, 3), applied_state, files: vec![("000012.sst".into(), 300)] };
    assert_encoding(
        "a checkpoint's head",
        &header,
        "01020301010203ac02010203ac020201010201020201007f0000018f4704617a2d61ac0202007f0000018f4704617a2d61ac0202010a3030303031322e737374ac02",
    );
}

#[test]
fn build_without_slots_decodes_only_members_without_a_slot() {
    for (addr, slot, golden) in [
        ("[::1]:9103", None, "0101000000000000000000000000000000018f4704617a2d61ac02"),
        ("127.0.0.1:9103", Some(Slot::HashRing(7)), "0102007f0000018f4704617a2d61ac020007"),
        ("127.0.0.1:9103", Some(Slot::EvenSpread(7)), "0102007f0000018f4704617a2d61ac020107"),
    ] {
        let peer = Peer {
            addr: addr.parse().expect("the address is valid"),
            az: "az-a".parse().expect("the AZ name is valid"),
            incarnation: 300,
            slot,
        };

        assert_encoding("a member", &peer, golden);
        let decoded_by_old_build =
            rocks::decode::<(SocketAddr, Az, u64)>("golden", &rocks::encode(&peer).expect("the peer encodes"));
        assert_eq!(decoded_by_old_build.ok(), slot.is_none().then_some((peer.addr, peer.az, peer.incarnation)));
    }
}

#[test]
fn unknown_version_is_rejected() {
    assert!(rocks::decode::<u8>("golden", &[2, 2]).is_err());
    assert!(rocks::decode::<u8>("golden", &[]).is_err());
}
