//! The encoding in which agents get instances from the feed loses nothing.

use std::sync::Arc;

use proptest::prelude::*;
use spine_core::{AllEndpoints, Query};
use spine_fixtures::registrations;
use spine_native::feed::{decode_stored, encode_stored};
use spine_registry::Registry;

use super::through_each_api;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn every_field_of_an_instance_survives_the_feed(
        node in registrations::node(),
        sample in registrations::sample("127.0.0.1:1".parse().unwrap()),
        held: bool,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        for (api, site) in runtime.block_on(through_each_api(&node, &sample)) {
            let endpoints = AllEndpoints.ask(&site.governed.local.hub().newest()).value;
            assert!(!endpoints.is_empty(), "{api}");
            for mut endpoint in endpoints {
                endpoint.held = held;
                let stored = encode_stored(&endpoint);
                let mut remote = endpoint.clone();
                for check in &mut remote.checks {
                    Arc::make_mut(check).details.is_remote = true;
                }
                assert_eq!(encode_stored(&remote), stored, "agents of release 0.7.0 don't know this detail");
                // No API shows this hash, which covers the secrets of checks.
                Arc::make_mut(&mut endpoint.instance).content = 0;
                assert_eq!(decode_stored(&stored), Ok(endpoint), "{api}");
                assert!(decode_stored(&stored[..stored.len() - 1]).is_err(), "{api}");
            }
        }
    }
}
