//! Shuffle sharding of the routers. An account's DNS name resolves to a small subset of the routers, called its router
//! shard. The subset depends only on the account id and the list of routers.
//!
//! A tenant that overloads its own routers causes a full outage for few others: with shards of 2 out of 8 routers, one
//! account in 28 has the same shard. A router that joins or leaves affects only the shards that contain it. The hash
//! must never change, because clients keep connections open and cache DNS records.

use crate::AccountId;
use sha2::{Digest, Sha256};

/// Selects up to `shard_size` of `routers` for `account`, in order of preference. The order of `routers` does not
/// matter, but each should be listed only once.
pub fn routers_for_account<T: AsRef<str>>(account: AccountId, routers: &[T], shard_size: usize) -> Vec<&T> {
    let mut ranked: Vec<(u64, &T)> = routers.iter().map(|router| (score(account, router.as_ref()), router)).collect();
    ranked.sort_unstable_by(|(score_a, router_a), (score_b, router_b)| {
        score_b.cmp(score_a).then_with(|| router_a.as_ref().cmp(router_b.as_ref()))
    });
    ranked.truncate(shard_size);
    ranked.into_iter().map(|(_, router)| router).collect()
}

/// The rendezvous hash: the routers with the highest scores serve the account.
fn score(account: AccountId, router: &str) -> u64 {
    let digest = Sha256::new()
        .chain_update(b"bulkhead hand of routers v1\0")
        .chain_update(account.value().to_be_bytes())
        .chain_update(router.as_bytes())
        .finalize();
    digest.iter().take(8).fold(0, |score, byte| score << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::{BTreeSet, HashMap};

    fn account(n: u64) -> AccountId {
        AccountId::new(AccountId::FIRST + n).expect("in range")
    }

    fn routers(count: usize) -> Vec<String> {
        (1..=count).map(|n| format!("router-{n}")).collect()
    }

    #[test]
    fn shards_match_golden_vectors() {
        let routers = routers(8);
        for (n, expected) in [
            (0, ["router-3", "router-6", "router-4"]),
            (1, ["router-1", "router-3", "router-2"]),
            (4_242, ["router-4", "router-7", "router-2"]),
        ] {
            assert_eq!(routers_for_account(account(n), &routers, 3), expected);
        }
    }

    #[test]
    fn removing_a_router_changes_only_shards_that_contained_it() {
        let before = routers(9);
        let after = routers(8);
        for n in 0..1000 {
            let old = routers_for_account(account(n), &before, 3);
            let new = routers_for_account(account(n), &after, 3);
            let had_removed_router = old.iter().any(|router| *router == "router-9");
            let remaining: Vec<_> = old.iter().filter(|router| **router != "router-9").collect();
            assert!(remaining.iter().all(|router| new.contains(router)), "{old:?} to {new:?}");
            assert!(had_removed_router || old == new);
        }
    }

    #[test]
    fn shards_have_equal_size_and_spread_load_evenly() {
        let routers = routers(8);
        let mut shards = BTreeSet::new();
        let mut load = HashMap::<&String, usize>::new();
        for n in 0..2800 {
            let shard = routers_for_account(account(n), &routers, 2);
            assert!(shard.len() == 2 && shard[0] != shard[1]);
            shard.iter().for_each(|router| *load.entry(router).or_default() += 1);
            shards.insert(shard.into_iter().collect::<BTreeSet<_>>());
        }

        assert_eq!(shards.len(), 28, "every pair of the eight routers is used");
        assert!(load.values().all(|count| (560..840).contains(count)), "{load:?}");
        assert_eq!(routers_for_account(account(0), &routers, 100).len(), 8);
        assert!(routers_for_account::<String>(account(0), &[], 2).is_empty());
    }
}
