//! The binary encoding of gossip headers and members, as a [`foca::Codec`].
//!
//! A member has two encodings. The full one is used for the sender and for membership updates. The
//! short one, called the *key*, is used for the recipient and for the third server in an indirect
//! probe. It holds only the run ID, the generation (the number of times that the server has
//! rejoined) and the address.
//!
//! Names, addresses and lengths are validated during decoding.

use super::member::{MAX_VERSION_BYTES, Member};
use bytes::{Buf, BufMut, TryGetError};
use foca::{Header, Message, State};
use hubbub_shared::RunId;
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::limits::MAX_NAME_BYTES;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A member's identity in foca. Equality considers only the run ID, generation and address.
#[derive(Debug, Clone)]
pub(super) struct FocaId {
    pub(super) member: Arc<Member>,
    /// A copy of `member.peer_addr`, which foca compares frequently.
    pub(super) addr: SocketAddr,
    /// Whether the member left gracefully. Meaningful only in the `Down` state.
    pub(super) left: bool,
}

impl FocaId {
    pub(super) fn new(mut member: Member) -> Self {
        member.peer_addr = canonical_addr(member.peer_addr);
        member.client_addr = canonical_addr(member.client_addr);
        Self {
            addr: member.peer_addr,
            member: Arc::new(member),
            left: false,
        }
    }

    /// Returns an identity for contacting an address whose member is not yet known.
    pub(super) fn placeholder(addr: SocketAddr) -> Self {
        Self::from_key(RunId::NIL, 0, addr)
    }

    fn from_key(id: RunId, generation: u16, addr: SocketAddr) -> Self {
        Self::new(Member {
            id,
            generation,
            name: String::new(),
            pid: 0,
            client_addr: addr,
            peer_addr: addr,
            version: String::new(),
        })
    }

    fn precedence(&self) -> (RunId, u16) {
        (self.member.id, self.member.generation)
    }
}

/// Strips the IPv6 scope ID and flow label, and converts IPv4-mapped addresses to IPv4.
fn canonical_addr(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

impl PartialEq for FocaId {
    fn eq(&self, other: &Self) -> bool {
        self.addr == other.addr && self.precedence() == other.precedence()
    }
}

impl Eq for FocaId {}

impl foca::Identity for FocaId {
    type Addr = SocketAddr;

    fn renew(&self) -> Option<Self> {
        let generation = self.member.generation.checked_add(1)?;
        Some(Self::new(Member {
            generation,
            ..(*self.member).clone()
        }))
    }

    fn addr(&self) -> SocketAddr {
        self.addr
    }

    fn win_addr_conflict(&self, other: &Self) -> bool {
        self.precedence() > other.precedence()
    }
}

/// A malformed packet, or a member that does not fit into the packet.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct CodecError(&'static str);

impl From<TryGetError> for CodecError {
    fn from(_: TryGetError) -> Self {
        CodecError("unexpected end of packet")
    }
}

/// The encoder and decoder for foca's packets.
pub(super) struct Codec {
    /// This server's peer address. A packet that is addressed to a placeholder identity is treated
    /// as addressed to this server.
    pub(super) local_addr: SocketAddr,
    /// This server's run ID.
    pub(super) run_id: RunId,
    /// Whether to reject members on other hosts.
    pub(super) loopback_only: bool,
    /// Set while this server is leaving, so that its own `Down` update is encoded as a graceful
    /// leave.
    pub(super) leaving: Arc<AtomicBool>,
}

// Flags in the first byte of a fully encoded member.
const V6_PEER: u8 = 1;
const V6_CLIENT: u8 = 2;
const SAME_IP: u8 = 4;

/// The state byte of a member that left gracefully. It extends foca's three states, 0 to 2.
const STATE_LEFT: u8 = 3;

fn put_ip(buf: &mut impl BufMut, ip: IpAddr) {
    match ip {
        IpAddr::V4(ip) => buf.put_slice(&ip.octets()),
        IpAddr::V6(ip) => buf.put_slice(&ip.octets()),
    }
}

fn get_ip(buf: &mut impl Buf, v6: bool) -> Result<IpAddr, CodecError> {
    let ip = if v6 {
        Ipv6Addr::from_bits(buf.try_get_u128()?).into()
    } else {
        Ipv4Addr::from_bits(buf.try_get_u32()?).into()
    };
    Ok(IpAddr::to_canonical(&ip))
}

fn get_text(buf: &mut impl Buf, max_length: usize) -> Result<String, CodecError> {
    let length = usize::from(buf.try_get_u8()?);
    if length > max_length {
        return Err(CodecError("string too long"));
    }
    let mut text = vec![0; length];
    buf.try_copy_to_slice(&mut text)?;
    String::from_utf8(text).map_err(|_| CodecError("invalid UTF-8"))
}

impl Codec {
    /// The maximum size of a member's full encoding, excluding the contents of its strings.
    const MAX_FULL_LEN: usize = 1 + 16 + 2 + 4 + 2 * 18 + 2;
    /// The maximum size of a member's short encoding.
    const MAX_KEY_LEN: usize = 1 + 16 + 2 + 18;

    fn put_full(&self, id: &FocaId, buf: &mut impl BufMut) -> Result<(), CodecError> {
        let member = &*id.member;
        let version = member
            .version
            .get(..member.version.len().min(MAX_VERSION_BYTES))
            .unwrap_or_default();
        if member.name.len() > MAX_NAME_BYTES {
            return Err(CodecError("name too long"));
        }
        if buf.remaining_mut() < Self::MAX_FULL_LEN + member.name.len() + version.len() {
            return Err(CodecError("packet is full"));
        }

        let same_ip = member.client_addr.ip() == member.peer_addr.ip();
        let flag = |on: bool, flag: u8| {
            if on { flag } else { 0 }
        };
        buf.put_u8(
            flag(member.peer_addr.is_ipv6(), V6_PEER)
                | flag(member.client_addr.is_ipv6(), V6_CLIENT)
                | flag(same_ip, SAME_IP),
        );
        buf.put_slice(member.id.as_bytes());
        buf.put_u16(member.generation);
        buf.put_u32(member.pid);
        put_ip(buf, member.peer_addr.ip());
        buf.put_u16(member.peer_addr.port());
        if !same_ip {
            put_ip(buf, member.client_addr.ip());
        }
        buf.put_u16(member.client_addr.port());
        for text in [&member.name, version] {
            buf.put_u8(text.len() as u8);
            buf.put_slice(text.as_bytes());
        }
        Ok(())
    }

    fn get_full(&self, buf: &mut impl Buf) -> Result<FocaId, CodecError> {
        let flags = buf.try_get_u8()?;
        let id = RunId::from_u128(buf.try_get_u128()?);
        let generation = buf.try_get_u16()?;
        let pid = buf.try_get_u32()?;
        let peer_ip = get_ip(buf, flags & V6_PEER != 0)?;
        let peer_addr = SocketAddr::new(peer_ip, buf.try_get_u16()?);
        let client_ip = if flags & SAME_IP != 0 {
            peer_ip
        } else {
            get_ip(buf, flags & V6_CLIENT != 0)?
        };
        let client_addr = SocketAddr::new(client_ip, buf.try_get_u16()?);
        let name = get_text(buf, MAX_NAME_BYTES)?;
        let version = get_text(buf, MAX_VERSION_BYTES)?;

        self.check_addr(peer_addr)?;
        if id == RunId::NIL || ClientName::parse(&name).is_err() {
            return Err(CodecError("invalid server name or run ID"));
        }
        if !version.bytes().all(|b| b.is_ascii_graphic()) {
            return Err(CodecError("version is not printable ASCII"));
        }
        Ok(FocaId::new(Member {
            id,
            generation,
            name,
            pid,
            client_addr,
            peer_addr,
            version,
        }))
    }

    fn put_key(id: &FocaId, buf: &mut impl BufMut) -> Result<(), CodecError> {
        if buf.remaining_mut() < Self::MAX_KEY_LEN {
            return Err(CodecError("packet is full"));
        }
        buf.put_slice(id.member.id.as_bytes());
        if id.member.id != RunId::NIL {
            buf.put_u16(id.member.generation);
            buf.put_u8(u8::from(id.addr.is_ipv6()));
            put_ip(buf, id.addr.ip());
            buf.put_u16(id.addr.port());
        }
        Ok(())
    }

    fn get_key(&self, buf: &mut impl Buf) -> Result<FocaId, CodecError> {
        let id = RunId::from_u128(buf.try_get_u128()?);
        if id == RunId::NIL {
            return Ok(FocaId::placeholder(self.local_addr));
        }
        let generation = buf.try_get_u16()?;
        let v6 = buf.try_get_u8()? != 0;
        let addr = SocketAddr::new(get_ip(buf, v6)?, buf.try_get_u16()?);
        self.check_addr(addr)?;
        Ok(FocaId::from_key(id, generation, addr))
    }

    fn check_addr(&self, addr: SocketAddr) -> Result<(), CodecError> {
        if addr.port() == 0 || addr.ip().is_unspecified() || addr.ip().is_multicast() {
            return Err(CodecError("address is not a unicast address with a port"));
        }
        if self.loopback_only && !addr.ip().is_loopback() {
            return Err(CodecError("member is on another host"));
        }
        Ok(())
    }
}

impl foca::Codec<FocaId> for Codec {
    type Error = CodecError;

    fn encode_header(
        &mut self,
        header: &Header<FocaId>,
        mut buf: impl BufMut,
    ) -> Result<(), CodecError> {
        self.put_full(&header.src, &mut buf)?;
        if buf.remaining_mut() < 2 + 2 * Self::MAX_KEY_LEN + 2 {
            return Err(CodecError("packet is full"));
        }
        buf.put_u16(header.src_incarnation);
        Self::put_key(&header.dst, &mut buf)?;
        let (kind, third_party, number) = match &header.message {
            Message::Ping(number) => (0, None, *number),
            Message::Ack(number) => (1, None, *number),
            Message::PingReq {
                target,
                probe_number,
            } => (2, Some(target), *probe_number),
            Message::IndirectPing {
                origin,
                probe_number,
            } => (3, Some(origin), *probe_number),
            Message::IndirectAck {
                target,
                probe_number,
            } => (4, Some(target), *probe_number),
            Message::ForwardedAck {
                origin,
                probe_number,
            } => (5, Some(origin), *probe_number),
            Message::Announce => (6, None, 0),
            Message::Feed => (7, None, 0),
            Message::Gossip => (8, None, 0),
            Message::Broadcast => (9, None, 0),
            Message::TurnUndead => (10, None, 0),
        };
        buf.put_u8(kind);
        buf.put_u8(number);
        third_party.map_or(Ok(()), |id| Self::put_key(id, &mut buf))
    }

    fn decode_header(&mut self, mut buf: impl Buf) -> Result<Header<FocaId>, CodecError> {
        let src = self.get_full(&mut buf)?;
        let src_incarnation = buf.try_get_u16()?;
        let dst = self.get_key(&mut buf)?;
        let kind = buf.try_get_u8()?;
        let probe_number = buf.try_get_u8()?;
        let mut third_party = || self.get_key(&mut buf);
        let message = match kind {
            0 => Message::Ping(probe_number),
            1 => Message::Ack(probe_number),
            2 => Message::PingReq {
                target: third_party()?,
                probe_number,
            },
            3 => Message::IndirectPing {
                origin: third_party()?,
                probe_number,
            },
            4 => Message::IndirectAck {
                target: third_party()?,
                probe_number,
            },
            5 => Message::ForwardedAck {
                origin: third_party()?,
                probe_number,
            },
            6 => Message::Announce,
            7 => Message::Feed,
            8 => Message::Gossip,
            9 => Message::Broadcast,
            10 => Message::TurnUndead,
            _ => return Err(CodecError("unknown message kind")),
        };
        Ok(Header {
            src,
            src_incarnation,
            dst,
            message,
        })
    }

    fn encode_member(
        &mut self,
        member: &foca::Member<FocaId>,
        mut buf: impl BufMut,
    ) -> Result<(), CodecError> {
        let id = member.id();
        if buf.remaining_mut() < 3 {
            return Err(CodecError("packet is full"));
        }
        let is_own_leave = || id.member.id == self.run_id && self.leaving.load(Ordering::Relaxed);
        buf.put_u8(match member.state() {
            State::Alive => 0,
            State::Suspect => 1,
            State::Down if id.left || is_own_leave() => STATE_LEFT,
            State::Down => 2,
        });
        buf.put_u16(member.incarnation());
        self.put_full(id, &mut buf)
    }

    fn decode_member(&mut self, mut buf: impl Buf) -> Result<foca::Member<FocaId>, CodecError> {
        let kind = buf.try_get_u8()?;
        let incarnation = buf.try_get_u16()?;
        let state = match kind {
            0 => State::Alive,
            1 => State::Suspect,
            2 | STATE_LEFT => State::Down,
            _ => return Err(CodecError("unknown member state")),
        };
        let mut id = self.get_full(&mut buf)?;
        id.left = kind == STATE_LEFT;
        Ok(foca::Member::new(id, incarnation, state))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use foca::Codec as _;
    use proptest::prelude::*;

    fn codec() -> Codec {
        let local_addr = SocketAddr::from(([10, 0, 0, 1], 7001));
        Codec {
            local_addr,
            run_id: RunId::from_u128(1),
            loopback_only: false,
            leaving: Arc::default(),
        }
    }

    fn member(name: &str, peer: &str, client: &str) -> FocaId {
        let peer_addr = peer.parse().expect("valid address");
        let client_addr = client.parse().expect("valid address");
        let id = RunId::from_u128(7);
        let version = "0.1.0".to_owned();
        let name = name.to_owned();
        FocaId::new(Member {
            id,
            generation: 3,
            name,
            pid: 4,
            client_addr,
            peer_addr,
            version,
        })
    }

    #[test]
    fn members_round_trip() {
        for (peer, client) in [
            ("10.0.0.2:7001", "10.0.0.2:7000"),
            ("10.0.0.2:7001", "[2001:db8::1]:7000"),
            ("[2001:db8::2]:7001", "10.0.0.2:7000"),
            ("[2001:db8::2]:7001", "[2001:db8::2]:7000"),
        ] {
            let mut id = member("web-1", peer, client);
            id.left = true;
            let mut bytes = Vec::new();
            let update = foca::Member::new(id.clone(), 9, State::Down);
            codec()
                .encode_member(&update, &mut bytes)
                .expect("buffer is unbounded");
            let decoded = codec()
                .decode_member(&bytes[..])
                .expect("encoding is valid");
            assert_eq!(
                (decoded.incarnation(), decoded.state(), decoded.id().left),
                (9, State::Down, true)
            );
            assert_eq!(*decoded.id().member, *id.member);
            for length in 0..bytes.len() {
                assert!(codec().decode_member(&bytes[..length]).is_err());
                let mut small = Vec::new().limit(length);
                assert!(codec().encode_member(&update, &mut small).is_err());
            }
        }
    }

    #[test]
    fn invalid_members_are_rejected() {
        for (name, peer) in [
            ("no blanks", "10.0.0.2:1"),
            ("", "10.0.0.2:1"),
            ("web", "0.0.0.0:1"),
            ("web", "10.0.0.2:0"),
            ("web", "224.0.0.1:1"),
            ("web", "[::]:1"),
        ] {
            let mut bytes = Vec::new();
            let update = foca::Member::alive(member(name, peer, "10.0.0.2:7000"));
            codec()
                .encode_member(&update, &mut bytes)
                .expect("buffer is unbounded");
            assert!(codec().decode_member(&bytes[..]).is_err(), "{name} {peer}");
        }
        let long = foca::Member::alive(member(&"x".repeat(33), "10.0.0.2:1", "10.0.0.2:7000"));
        assert!(codec().encode_member(&long, Vec::new()).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = codec().decode_header(&bytes[..]);
            let _ = codec().decode_member(&bytes[..]);
        }
    }
}
