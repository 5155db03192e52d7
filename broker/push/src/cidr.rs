//! CIDR blocks, and the special-purpose address ranges that are not part of the public internet.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A CIDR block: all addresses that share a prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cidr {
    base: IpAddr,
    /// The prefix length in bits.
    prefix_len: u8,
}

/// IPv4 ranges that are not public: the IANA special-purpose address registry, plus one address in the public
/// range that a cloud provider uses for its metadata service.
const SPECIAL_V4: [(Cidr, &str); 16] = [
    (v4([0, 0, 0, 0], 8), "an address of the local host"),
    (v4([10, 0, 0, 0], 8), "a private address"),
    (v4([100, 64, 0, 0], 10), "a carrier-grade NAT address"),
    (v4([127, 0, 0, 0], 8), "a loopback address"),
    (v4([168, 63, 129, 16], 32), "a cloud metadata service address"),
    (v4([169, 254, 0, 0], 16), "a link-local address, used by cloud metadata services"),
    (v4([172, 16, 0, 0], 12), "a private address"),
    (v4([192, 0, 0, 0], 24), "an address reserved for IETF protocols"),
    (v4([192, 0, 2, 0], 24), "a documentation address"),
    (v4([192, 88, 99, 0], 24), "a 6to4 relay address"),
    (v4([192, 168, 0, 0], 16), "a private address"),
    (v4([198, 18, 0, 0], 15), "a benchmarking address"),
    (v4([198, 51, 100, 0], 24), "a documentation address"),
    (v4([203, 0, 113, 0], 24), "a documentation address"),
    (v4([224, 0, 0, 0], 4), "a multicast address"),
    (v4([240, 0, 0, 0], 4), "a reserved address"),
];

/// IPv6 ranges that are not public. Any other address outside [`PUBLIC_V6`] is reserved.
const SPECIAL_V6: [(Cidr, &str); 8] = [
    (v6([0, 0, 0, 0, 0, 0, 0, 0], 128), "an address of the local host"),
    (v6([0, 0, 0, 0, 0, 0, 0, 1], 128), "a loopback address"),
    (v6([0xfc00, 0, 0, 0, 0, 0, 0, 0], 7), "a private address"),
    (v6([0xfe80, 0, 0, 0, 0, 0, 0, 0], 10), "a link-local address"),
    (v6([0xff00, 0, 0, 0, 0, 0, 0, 0], 8), "a multicast address"),
    // Teredo, benchmarking and non-routable identifiers (ORCHID).
    (v6([0x2001, 0, 0, 0, 0, 0, 0, 0], 23), "an address reserved for IETF protocols"),
    (v6([0x2001, 0xdb8, 0, 0, 0, 0, 0, 0], 32), "a documentation address"),
    (v6([0x3fff, 0, 0, 0, 0, 0, 0, 0], 20), "a documentation address"),
];
const PUBLIC_V6: Cidr = v6([0x2000, 0, 0, 0, 0, 0, 0, 0], 3);

const fn v4([a, b, c, d]: [u8; 4], prefix_len: u8) -> Cidr {
    Cidr { base: IpAddr::V4(Ipv4Addr::new(a, b, c, d)), prefix_len }
}

const fn v6([a, b, c, d, e, f, g, h]: [u16; 8], prefix_len: u8) -> Cidr {
    Cidr { base: IpAddr::V6(Ipv6Addr::new(a, b, c, d, e, f, g, h)), prefix_len }
}

impl Cidr {
    /// Creates the block of addresses that share the first `prefix_len` bits of `address`, by default all of
    /// them. Returns `None` if the prefix is longer than the address.
    pub(crate) fn new(address: IpAddr, prefix_len: Option<u8>) -> Option<Self> {
        let max_len = if address.is_ipv4() { 32 } else { 128 };
        let prefix_len = prefix_len.unwrap_or(max_len);
        (prefix_len <= max_len).then_some(Self { base: address, prefix_len })
    }

    /// Returns `true` if the block contains the address. An IPv4 block never contains an IPv6 address, and
    /// vice versa.
    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        let prefix_len = u32::from(self.prefix_len);
        match (self.base, address) {
            (IpAddr::V4(base), IpAddr::V4(other)) => {
                (base.to_bits() ^ other.to_bits()).checked_shr(32 - prefix_len).unwrap_or_default() == 0
            }
            (IpAddr::V6(base), IpAddr::V6(other)) => {
                (base.to_bits() ^ other.to_bits()).checked_shr(128 - prefix_len).unwrap_or_default() == 0
            }
            _ => false,
        }
    }
}

/// Describes the special-purpose range of an address, or returns `None` for a public address.
pub(crate) fn special_purpose(address: IpAddr) -> Option<&'static str> {
    let find_in = |networks: &[(Cidr, &'static str)], address| {
        networks.iter().find(|(network, _)| network.contains(address)).map(|(_, description)| *description)
    };
    match address.to_canonical() {
        canonical @ IpAddr::V4(_) => find_in(&SPECIAL_V4, canonical),
        canonical @ IpAddr::V6(ipv6) => match embedded_ipv4(ipv6) {
            Some(inner) => find_in(&SPECIAL_V4, IpAddr::V4(inner)),
            None => find_in(&SPECIAL_V6, canonical)
                .or_else(|| (!PUBLIC_V6.contains(canonical)).then_some("a reserved address")),
        },
    }
}

/// Returns the IPv4 address embedded in a NAT64 (RFC 6052) or 6to4 (RFC 3056) address.
fn embedded_ipv4(address: Ipv6Addr) -> Option<Ipv4Addr> {
    let (high, low) = match address.segments() {
        [0x64, 0xff9b, 0, 0, 0, 0, high, low] | [0x2002, high, low, ..] => (high, low),
        _ => return None,
    };
    Some(Ipv4Addr::from_bits(u32::from(high) << 16 | u32::from(low)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_public_addresses_are_classified_as_special_purpose() {
        for address in "0.0.0.0 0.1.2.3 10.0.0.1 10.255.255.255 100.64.0.1 100.100.100.200 100.127.255.255 \
            127.0.0.1 127.255.255.254 168.63.129.16 169.254.169.254 169.254.170.2 172.16.0.1 \
            172.31.255.255 192.0.0.192 192.0.2.1 192.88.99.1 192.168.1.1 198.18.0.1 198.19.255.255 \
            198.51.100.1 203.0.113.1 224.0.0.1 239.255.255.255 240.0.0.1 255.255.255.255 :: ::1 \
            ::7f00:1 ::8.8.8.8 ::ffff:127.0.0.1 ::ffff:a9fe:a9fe ::ffff:0:127.0.0.1 64:ff9b::10.0.0.1 \
            64:ff9b::a9fe:a9fe 64:ff9b:1::1 100::1 2001::1 2001:2::1 2001:10::1 2001:20::1 \
            2001:db8::1 2002:7f00:1::1 2002:a9fe:a9fe:: 3fff::1 4000::1 5f00::1 fc00::1 fd00:ec2::254 \
            fe80::1 fec0::1 ff02::1"
            .split_whitespace()
        {
            assert!(special_purpose(address.parse().unwrap()).is_some(), "{address}");
        }
        for address in "1.1.1.1 9.255.255.255 11.0.0.0 100.63.255.255 100.128.0.0 126.255.255.255 128.0.0.0 \
            168.63.129.17 172.15.255.255 172.32.0.0 192.0.1.1 198.17.255.255 198.20.0.0 \
            223.255.255.255 ::ffff:1.1.1.1 64:ff9b::1.1.1.1 2002:101:101::1 2001:200::1 \
            2606:4700::1111 2a00:1450::1 3ffe::1"
            .split_whitespace()
        {
            assert_eq!(special_purpose(address.parse().unwrap()), None, "{address}");
        }
    }

    #[test]
    fn cidr_contains_addresses_with_same_prefix() {
        let network = |text: &str, prefix_len| Cidr::new(text.parse().unwrap(), prefix_len);
        let contains =
            |network: Option<Cidr>, address: &str| network.unwrap().contains(address.parse().unwrap());
        assert!(
            contains(network("10.1.2.3", Some(8)), "10.9.9.9")
                && !contains(network("10.1.2.3", None), "10.1.2.4")
        );
        assert!(
            contains(network("0.0.0.0", Some(0)), "8.8.8.8") && !contains(network("0.0.0.0", Some(0)), "::1")
        );
        assert!(
            contains(network("::", Some(0)), "ff::1") && !contains(network("fd00::", Some(8)), "fc00::1")
        );
        assert!(network("10.0.0.0", Some(33)).is_none() && network("::", Some(129)).is_none());
    }
}
