//! Instances at a loopback address. On another machine, that address leads to another program.

use std::net::IpAddr;

/// Returns true if an instance at `address` can be called only on its node, and the `caller` is on another machine.
///
/// Machines are told apart by the addresses of their nodes. One whose node has a loopback address, as under
/// `spine dev`, may be any machine. So may a caller with an empty address.
pub fn is_out_of_reach(address: &str, node_address: &str, caller: &str) -> bool {
    let is_known = |machine: &str| !machine.is_empty() && !is_loopback(machine);
    is_known(caller)
        && is_loopback(address)
        && is_known(node_address)
        && !node_address.eq_ignore_ascii_case(caller)
}

fn is_loopback(address: &str) -> bool {
    match address.trim_matches(['[', ']']).parse().map(|ip: IpAddr| ip.to_canonical()) {
        Ok(ip) => ip.is_loopback() || ip.is_unspecified(),
        Err(_) => address.eq_ignore_ascii_case("localhost"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loopback_address_on_another_machine_is_out_of_reach() {
        for address in ["localhost", "127.0.0.2", "::1", "[::1]", "0.0.0.0"] {
            assert!(is_out_of_reach(address, "10.0.0.7", "10.0.0.8"), "{address}");
        }
        for [address, node, caller] in [
            ["10.0.0.7", "10.0.0.7", "10.0.0.8"],
            ["localhost", "10.0.0.7", "10.0.0.7"],
            ["localhost", "127.0.0.1", "10.0.0.8"],
            ["localhost", "10.0.0.7", "127.0.0.1"],
            ["localhost", "10.0.0.7", ""],
        ] {
            assert!(!is_out_of_reach(address, node, caller), "{address} on {node} for {caller}");
        }
    }
}
