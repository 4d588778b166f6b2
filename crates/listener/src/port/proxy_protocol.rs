//! Parses the PROXY protocol header
//! (<https://www.haproxy.org/download/2.9/doc/proxy-protocol.txt>), without I/O.
//!
//! This module finds the end of the header and gives only complete headers to `ppp`, which reports
//! some partial headers as invalid and some invalid ones as partial.

use std::net::SocketAddr;

use ppp::{v1, v2};

/// Maximum length of a version 1 header, including its line ending (§2.1).
const MAX_V1: usize = 107;
/// Maximum accepted length of a version 2 header, including extensions, as in nginx. The protocol
/// allows 64 KiB, which is too much to buffer for an unauthenticated client.
pub(crate) const MAX_V2: usize = 4096;

/// The version 1 signature, including its separator.
const V1_START: &[u8] = b"PROXY ";
/// Length of the fixed part of a version 2 header.
const V2_FIXED: usize = 16;

/// A complete header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProxyHeader {
    /// Its length in bytes. Later bytes belong to TLS or the stream.
    pub(crate) len: usize,
    /// The proxy's client. `None` for the proxy's own connections (LOCAL), an unknown or
    /// unspecified source, or a non-IP one; the socket's peer address applies then.
    pub(crate) source: Option<SocketAddr>,
}

/// Why a header is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProxyFault {
    /// The input does not start with a header.
    #[error("this port requires a PROXY protocol header: connect through the load balancer")]
    Missing,
    /// The header exceeds the maximum length.
    #[error("the PROXY protocol header is too long")]
    TooLong,
    /// A malformed version 1 header.
    #[error("malformed PROXY protocol header, version 1")]
    V1,
    /// A malformed version 2 header.
    #[error("malformed PROXY protocol header, version 2")]
    V2,
}

/// Parses the header at the start of `bytes`. Returns `None` if it is incomplete.
///
/// # Errors
///
/// When no further input can make the header valid.
pub(crate) fn read(bytes: &[u8]) -> Result<Option<ProxyHeader>, ProxyFault> {
    if is_prefix(bytes, V1_START) {
        read_v1(bytes)
    } else if is_prefix(bytes, v2::PROTOCOL_PREFIX) {
        read_v2(bytes)
    } else {
        Err(ProxyFault::Missing)
    }
}

/// Whether `bytes` and `start` agree up to the end of the shorter one.
fn is_prefix(bytes: &[u8], start: &[u8]) -> bool {
    bytes.iter().zip(start).all(|(a, b)| a == b)
}

fn read_v1(bytes: &[u8]) -> Result<Option<ProxyHeader>, ProxyFault> {
    let line = bytes.get(..MAX_V1).unwrap_or(bytes);
    let Some(end) = line.windows(2).position(|pair| pair == b"\r\n") else {
        return match line.len() {
            MAX_V1.. => Err(ProxyFault::TooLong),
            _ => Ok(None),
        };
    };
    let (text, len) = (&line[..end], end + 2);
    // The rest of such a line must be ignored (§2.1), and `ppp` does not ignore all of it.
    let is_unknown = text
        .strip_prefix(b"PROXY UNKNOWN")
        .is_some_and(|rest| rest.first().is_none_or(|byte| *byte == b' '));
    let source = match is_unknown {
        true => None,
        false => v1_source(&line[..len])?,
    };
    Ok(Some(ProxyHeader { len, source }))
}

fn v1_source(line: &[u8]) -> Result<Option<SocketAddr>, ProxyFault> {
    let header = v1::Header::try_from(line).map_err(|_| ProxyFault::V1)?;
    Ok(match header.addresses {
        v1::Addresses::Tcp4(addresses) => Some(SocketAddr::from((
            addresses.source_address,
            addresses.source_port,
        ))),
        v1::Addresses::Tcp6(addresses) => {
            Some(canonical((addresses.source_address, addresses.source_port)))
        }
        v1::Addresses::Unknown => None,
    })
}

fn read_v2(bytes: &[u8]) -> Result<Option<ProxyHeader>, ProxyFault> {
    let Some(fixed) = bytes.get(..V2_FIXED) else {
        return Ok(None);
    };
    let (version_and_command, length) = (fixed[12], [fixed[14], fixed[15]]);
    let len = V2_FIXED + usize::from(u16::from_be_bytes(length));
    if len > MAX_V2 {
        return Err(ProxyFault::TooLong);
    }
    // For LOCAL, the rest must be skipped unparsed (§2.2).
    let is_local = version_and_command == 0x20;
    // Report errors in the fixed part without waiting for the rest.
    let source = match (bytes.get(..len), is_local) {
        (None, true) => return Ok(None),
        (Some(_), true) => None,
        (header, false) => match v2::Header::try_from(header.unwrap_or(fixed)) {
            Ok(header) => v2_source(&header),
            Err(v2::ParseError::Partial(..)) => return Ok(None),
            Err(_) => return Err(ProxyFault::V2),
        },
    };
    Ok(Some(ProxyHeader { len, source }))
}

fn v2_source(header: &v2::Header<'_>) -> Option<SocketAddr> {
    match header.addresses {
        _ if header.protocol != v2::Protocol::Stream => None,
        v2::Addresses::IPv4(addresses) => Some(SocketAddr::from((
            addresses.source_address,
            addresses.source_port,
        ))),
        v2::Addresses::IPv6(addresses) => {
            Some(canonical((addresses.source_address, addresses.source_port)))
        }
        v2::Addresses::Unix(_) | v2::Addresses::Unspecified => None,
    }
}

/// Converts an IPv4-mapped address to IPv4, so that one client cannot count as two sources.
fn canonical(address: impl Into<SocketAddr>) -> SocketAddr {
    let mut address = address.into();
    address.set_ip(address.ip().to_canonical());
    address
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Builds a version 2 header from the wire command and family, then addresses and extensions.
    fn v2(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = u16::try_from(rest.len()).unwrap().to_be_bytes();
        let mut header = v2::PROTOCOL_PREFIX.to_vec();
        header.extend([0x20 | command, family]);
        header.extend(length);
        header.extend(rest);
        header
    }

    const IPV4: [u8; 12] = [192, 0, 2, 7, 127, 0, 0, 1, 0x12, 0x34, 0x22, 0xb8];

    fn valid() -> Vec<(Vec<u8>, Option<&'static str>)> {
        let mut ipv6 = [0; 36];
        ipv6[..2].copy_from_slice(&[0x20, 0x01]);
        ipv6[15] = 9;
        ipv6[33] = 80;
        let mut mapped = ipv6;
        mapped[..16].copy_from_slice(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 255, 192, 0, 2, 7]);
        let with_tlvs = [&IPV4[..], &[0x04, 0, 3, 0, 0, 0, 0xea, 0, 1, 7]].concat();
        // Extensions are not parsed, so one that overruns the header is accepted.
        let with_bad_tlv = [&IPV4[..], &[0x04, 0xff, 0xff, 0]].concat();
        let long_tlv = [&IPV4[..], &[0; MAX_V2 - V2_FIXED - 12]].concat();
        vec![
            (
                b"PROXY TCP4 192.0.2.7 127.0.0.1 4660 8888\r\n".to_vec(),
                Some("192.0.2.7:4660"),
            ),
            (
                b"PROXY TCP6 2001::9 ::1 80 8888\r\n".to_vec(),
                Some("[2001::9]:80"),
            ),
            (
                b"PROXY TCP6 ::ffff:192.0.2.7 ::1 80 8888\r\n".to_vec(),
                Some("192.0.2.7:80"),
            ),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (b"PROXY UNKNOWN a b c d e f g h \r i\xff\r\n".to_vec(), None),
            (v2(1, 0x11, &IPV4), Some("192.0.2.7:4660")),
            (v2(1, 0x11, &with_tlvs), Some("192.0.2.7:4660")),
            (v2(1, 0x11, &with_bad_tlv), Some("192.0.2.7:4660")),
            (v2(1, 0x11, &long_tlv), Some("192.0.2.7:4660")),
            (v2(1, 0x21, &ipv6), Some("[2001::9]:80")),
            (v2(1, 0x21, &mapped), Some("192.0.2.7:80")),
            (v2(1, 0x31, &[7; 216]), None),
            (v2(1, 0x00, &[]), None),
            (v2(1, 0x00, &[1, 2, 3]), None),
            (v2(0, 0x00, &[]), None),
            (v2(0, 0x11, &IPV4), None),
            // LOCAL with a leftover or unknown address family.
            (v2(0, 0x11, &[]), None),
            (v2(0, 0xff, &[1, 2, 3]), None),
        ]
    }

    #[test]
    fn contract_l_both_versions_are_parsed_without_consuming_later_bytes() {
        for (header, source) in valid() {
            let source = source.map(|source| source.parse().unwrap());
            let expected = ProxyHeader {
                len: header.len(),
                source,
            };
            assert_eq!(read(&header), Ok(Some(expected)), "{header:?}");
            let followed = [&header[..], b"<?xml version='1.0'?>\r\n"].concat();
            assert_eq!(read(&followed), Ok(Some(expected)), "{header:?}");
        }
    }

    #[test]
    fn contract_l_a_header_may_arrive_in_any_pieces() {
        for (header, _) in valid() {
            for end in 0..header.len() {
                assert_eq!(read(&header[..end]), Ok(None), "{header:?} up to {end}");
            }
        }
    }

    #[test]
    fn contract_l_bad_headers_are_refused() {
        let long_v1 = [&b"PROXY TCP4 "[..], &[b'1'; 200]].concat();
        let long_v2 = v2(1, 0x11, &[0; MAX_V2]);
        for (input, fault) in [
            (&b"<stream:stream "[..], ProxyFault::Missing),
            (b"\x16\x03\x01", ProxyFault::Missing),
            (b"proxy TCP4 ", ProxyFault::Missing),
            (b"PROXYTCP4 ", ProxyFault::Missing),
            (b"\r\n\r\nGET", ProxyFault::Missing),
            (b"PROXY \r\n", ProxyFault::V1),
            (b"PROXY TCP4\r\n", ProxyFault::V1),
            (b"PROXY UNKNOWNS\r\n", ProxyFault::V1),
            (b"PROXY UDP4 192.0.2.7 127.0.0.1 1 2\r\n", ProxyFault::V1),
            (b"PROXY TCP4 192.0.2.7 127.0.0.1 1\r\n", ProxyFault::V1),
            (
                b"PROXY TCP4 192.0.2.7 127.0.0.1 1 65536\r\n",
                ProxyFault::V1,
            ),
            (b"PROXY TCP4 192.0.2.7 127.0.0.1 1 2 3\r\n", ProxyFault::V1),
            (b"PROXY TCP4 ::1 ::1 1 2\r\n", ProxyFault::V1),
            (b"PROXY TCP6 192.0.2.7 127.0.0.1 1 2\r\n", ProxyFault::V1),
            (b"PROXY TCP4 \xff 127.0.0.1 1 2\r\n", ProxyFault::V1),
            (&long_v1, ProxyFault::TooLong),
            (&long_v2, ProxyFault::TooLong),
            (&v2(2, 0x11, &IPV4), ProxyFault::V2),
            (&v2(1, 0x41, &IPV4), ProxyFault::V2),
            (&v2(1, 0x13, &IPV4), ProxyFault::V2),
            (&v2(1, 0x11, &IPV4[..11]), ProxyFault::V2),
            (&v2(1, 0x21, &[0; 35]), ProxyFault::V2),
            (&v2(1, 0x31, &[0; 215]), ProxyFault::V2),
        ] {
            assert_eq!(read(input), Err(fault), "{input:?}");
        }
        let mut version_1 = v2(1, 0x11, &IPV4);
        version_1[12] = 0x11;
        assert_eq!(read(&version_1), Err(ProxyFault::V2));
    }

    proptest! {
        #[test]
        fn no_input_panics_or_waits_beyond_the_bound(
            start in prop_oneof![
                Just(V1_START.to_vec()),
                Just(v2::PROTOCOL_PREFIX.to_vec()),
                Just(b"PROXY TCP4 192.0.2.7 ".to_vec()),
                Just(Vec::new()),
            ],
            rest in proptest::collection::vec(prop_oneof![any::<u8>(), Just(b' '), Just(b'\r'), Just(b'\n')], 0..300),
        ) {
            let input = [start, rest].concat();
            let mut whole = None;
            for end in 0..=input.len() {
                let read = read(&input[..end]);
                // More input never changes a final result.
                if let Some(known) = &whole {
                    prop_assert_eq!(&read, known);
                }
                if let Ok(Some(header)) = &read {
                    prop_assert!(header.len <= end);
                }
                if read != Ok(None) {
                    whole = Some(read);
                }
            }
            let padded = [&input[..], &[b'x'; MAX_V2]].concat();
            prop_assert_ne!(read(&padded), Ok(None));
        }
    }
}
