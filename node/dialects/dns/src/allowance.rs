//! Protection of others from long answers.
//!
//! Anybody can send a datagram with the address of somebody else, who then gets the answer. With answers that
//! are much longer than the questions, an attacker could flood that host. So each address has an allowance
//! for the part of the answers beyond [`DNS_AMPLIFICATION_FREE`] times the question. Once it is used up, the
//! answer only tells the client to ask over TCP, where addresses can't be forged.

use std::net::IpAddr;

use parking_lot::Mutex;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::limits::{
    DNS_ALLOWANCE_BYTES_MAX, DNS_ALLOWANCE_BYTES_PER_SECOND, DNS_ALLOWANCES, DNS_AMPLIFICATION_FREE,
};

/// Length of the prefix that a provider gives to one customer with IPv6, in bits.
const IPV6_PREFIX_BITS: u32 = 64;

/// Allowances by address. Addresses with the same hash share one, so their number needs no limit.
#[derive(Debug)]
pub struct Allowance {
    used: Mutex<Box<[Used]>>,
    /// Random number, so that nobody can choose an address that shares the allowance of another.
    seed: u64,
}

/// Used part of an allowance.
#[derive(Clone, Copy, Debug)]
struct Used {
    bytes: u64,
    at: Instant,
}

impl Allowance {
    /// Creates the allowances, of which nothing is used.
    pub fn new(seed: u64, now: Instant) -> Self {
        let unused = Used { bytes: 0, at: now };
        Self { used: Mutex::new(vec![unused; DNS_ALLOWANCES].into()), seed }
    }

    /// Returns true if an answer of this length may be sent to an address, and counts it. This machine can
    /// always be reached: no datagram from outside has a loopback address.
    pub fn covers(&self, client: IpAddr, question: usize, answer: usize, now: Instant) -> bool {
        let client = client.to_canonical();
        let excess = answer.saturating_sub(question * DNS_AMPLIFICATION_FREE) as u64;
        if excess == 0 || client.is_loopback() {
            return true;
        }
        let mut all = self.used.lock();
        let used = &mut all[self.slot(client)];
        let elapsed = now.saturating_duration_since(used.at).as_millis();
        let regained =
            u64::try_from(elapsed).unwrap_or(u64::MAX).saturating_mul(DNS_ALLOWANCE_BYTES_PER_SECOND) / 1_000;
        if regained > 0 {
            *used = Used { bytes: used.bytes.saturating_sub(regained), at: now };
        }
        let is_covered = used.bytes + excess <= DNS_ALLOWANCE_BYTES_MAX;
        if is_covered {
            used.bytes += excess;
        }
        is_covered
    }

    fn slot(&self, client: IpAddr) -> usize {
        let network = match client {
            IpAddr::V4(address) => u128::from(address.to_bits()),
            IpAddr::V6(address) => address.to_bits() >> (128 - IPV6_PREFIX_BITS),
        };
        let hash = xxh3_64_with_seed(&network.to_le_bytes(), self.seed);
        usize::try_from(hash % DNS_ALLOWANCES as u64).expect("less than the number of allowances")
    }
}
