//! The cluster key ring, authenticated encryption of gossip packets, and replay protection.
//!
//! The pre-shared keys for the TCP links between servers are derived from the same ring. Senders
//! are identified by their run ID, a UUIDv7 that is unique to each start of a server.

use bytes::{Buf, TryGetError};
use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305, XNonce};
use hkdf::Hkdf;
use hubbub_shared::{RunId, Timestamp};
use parking_lot::RwLock;
use sha2::Sha256;
use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::sync::Arc;

/// The format version, which is the first byte of every encrypted message.
pub const VERSION: u8 = 1;
/// The bytes that encryption adds: version, nonce and tag.
pub const SEAL_OVERHEAD: usize = 1 + 24 + 16;
/// The encoded size of a [`PacketHeader`].
pub const PACKET_HEADER_LEN: usize = 16 + 4 + 8;
/// The AEAD associated data that distinguishes gossip packets from other messages encrypted with
/// the same key.
const PACKET_AAD: &[u8] = b"hubbub gossip packet";
/// The maximum clock skew accepted in the first packet from a sender, in milliseconds.
pub const MAX_CLOCK_SKEW_MS: i64 = 60_000;
/// The maximum number of senders whose replay windows are tracked. This is four times the cluster
/// size that gossip is tuned for.
pub const MAX_SENDERS: usize = 4096;
/// The size of a replay window, in packets. Covers about a minute of peak gossip.
const WINDOW_SIZE: u64 = 1024;

/// The reason for rejecting a gossip packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PacketError {
    #[error("packet is too short")]
    TooShort,
    #[error("packet is too long")]
    TooLong,
    #[error("unsupported packet version: upgrade the older server")]
    VersionMismatch,
    /// No key in the ring decrypts the packet.
    #[error("cannot decrypt packet: different secret or cluster name, or corrupted in transit")]
    Unauthenticated,
    /// The sender is not registered in this server's database.
    #[error("sender is not registered in this database")]
    Unregistered,
    /// The packet is a duplicate, or is older than the sender's replay window.
    #[error("packet is a duplicate or too old")]
    Replayed,
    /// The timestamp in the sender's first packet is too far from the local clock.
    #[error("packet timestamp is too far from the local time: check the clocks of both servers")]
    ClockSkew,
    #[error("packets from other hosts require a cluster secret")]
    NotLoopback,
    /// The packet decrypts but cannot be decoded.
    #[error("malformed packet")]
    Malformed,
    #[error("packet was sent by this server")]
    FromSelf,
    /// The packet introduces new members, but the member limit has been reached.
    #[error("the cluster has too many members")]
    TooManyMembers,
    #[error("this server has left the cluster")]
    Left,
}

#[derive(Clone)]
struct ClusterKey {
    hkdf: Hkdf<Sha256>,
    cipher: XChaCha20Poly1305,
}

impl ClusterKey {
    fn new(cluster: &str, secret: &str) -> Self {
        let hkdf = Hkdf::<Sha256>::new(Some(b"hubbub cluster secret"), secret.as_bytes());
        let key = expand(&hkdf, &[b"hubbub message", b"\0", cluster.as_bytes()]);
        Self {
            hkdf,
            cipher: XChaCha20Poly1305::new(&key.into()),
        }
    }
}

/// The keys derived from the cluster secrets.
///
/// The first key encrypts and any key decrypts, which allows rotation. Clones share their state.
#[derive(Clone)]
pub struct KeyRing {
    cluster: String,
    keys: Arc<RwLock<Vec<ClusterKey>>>,
    /// The run IDs whose packets are accepted, or `None` to accept all.
    admitted: Arc<RwLock<Option<HashSet<RunId>>>>,
    has_secret: bool,
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cluster = &self.cluster;
        let keys = self.keys.read().len();
        f.debug_struct("KeyRing")
            .field("cluster", cluster)
            .field("keys", &keys)
            .finish_non_exhaustive()
    }
}

impl KeyRing {
    /// Derives one key from each non-empty secret. If there are no such secrets, uses a publicly
    /// known key.
    pub fn new(cluster: &str, secrets: &[String]) -> KeyRing {
        let mut keys: Vec<_> = secrets
            .iter()
            .filter(|secret| !secret.is_empty())
            .map(|secret| ClusterKey::new(cluster, secret))
            .collect();
        let has_secret = !keys.is_empty();
        if !has_secret {
            keys.push(ClusterKey::new(cluster, ""));
        }
        KeyRing {
            cluster: cluster.to_owned(),
            keys: Arc::new(RwLock::new(keys)),
            admitted: Arc::default(),
            has_secret,
        }
    }

    /// Replaces the set of admitted run IDs. Also replaces the keys, unless `secrets` is empty.
    pub fn update(&self, secrets: &[String], admitted: HashSet<RunId>) {
        if !secrets.is_empty() {
            *self.keys.write() = secrets
                .iter()
                .map(|secret| ClusterKey::new(&self.cluster, secret))
                .collect();
        }
        *self.admitted.write() = Some(admitted);
    }

    /// Returns `true` if the server with this run ID may join the cluster.
    pub fn admits(&self, run_id: RunId) -> bool {
        self.admitted
            .read()
            .as_ref()
            .is_none_or(|admitted| admitted.contains(&run_id))
    }

    /// Returns `true` if the keys are derived from a secret, and `false` if the publicly known key
    /// is used.
    pub fn has_secret(&self) -> bool {
        self.has_secret
    }

    /// Derives a key for `purpose` from each secret. The server that initiates a handshake uses the
    /// first key.
    pub fn derive<'a>(&'a self, purpose: &'a [u8]) -> impl Iterator<Item = [u8; 32]> + 'a {
        let derive =
            |key: &ClusterKey| expand(&key.hkdf, &[purpose, b"\0", self.cluster.as_bytes()]);
        self.keys
            .read()
            .iter()
            .map(derive)
            .collect::<Vec<_>>()
            .into_iter()
    }

    /// Encrypts a message with the first key. `nonce` must be unique, and `aad` identifies the kind
    /// of message.
    pub fn seal_message(&self, nonce: [u8; 24], aad: &[u8], msg: &[u8]) -> Vec<u8> {
        let cipher = &self.keys.read()[0].cipher;
        let sealed = cipher.encrypt(&XNonce::from(nonce), Payload { msg, aad });
        let sealed = sealed.expect("a message is shorter than 256 GiB");
        [&[VERSION], &nonce[..], &sealed].concat()
    }

    /// Like [`KeyRing::seal_message`]. Returns `None` if the OS provides no randomness.
    pub fn seal_with_random_nonce(&self, aad: &[u8], plaintext: &[u8]) -> Option<Vec<u8>> {
        let mut nonce = [0; 24];
        getrandom::fill(&mut nonce).ok()?;
        Some(self.seal_message(nonce, aad, plaintext))
    }

    /// Decrypts a message, trying each key in turn.
    pub fn open_message(&self, aad: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (&version, rest) = sealed.split_first()?;
        let (nonce, msg) = rest.split_first_chunk::<24>()?;
        if version != VERSION {
            return None;
        }
        let nonce = XNonce::from(*nonce);
        self.keys
            .read()
            .iter()
            .find_map(|key| key.cipher.decrypt(&nonce, Payload { msg, aad }).ok())
    }

    /// Encrypts a gossip packet.
    pub fn seal_packet(&self, nonce: [u8; 24], header: PacketHeader, data: &[u8]) -> Vec<u8> {
        let mut plaintext = Vec::with_capacity(PACKET_HEADER_LEN + data.len());
        plaintext.extend_from_slice(header.run_id.as_bytes());
        plaintext.extend_from_slice(&header.seconds.to_be_bytes());
        plaintext.extend_from_slice(&header.sequence.to_be_bytes());
        plaintext.extend_from_slice(data);
        self.seal_message(nonce, PACKET_AAD, &plaintext)
    }

    /// Decrypts a gossip packet and checks that its sender may join the cluster. Use
    /// [`ReplayFilter`] to detect duplicates.
    pub fn open_packet(&self, packet: &[u8]) -> Result<(PacketHeader, Vec<u8>), PacketError> {
        if packet.first().is_some_and(|version| *version != VERSION) {
            return Err(PacketError::VersionMismatch);
        }
        if packet.len() < SEAL_OVERHEAD + PACKET_HEADER_LEN {
            return Err(PacketError::TooShort);
        }
        let mut plaintext = self
            .open_message(PACKET_AAD, packet)
            .ok_or(PacketError::Unauthenticated)?;
        let header = PacketHeader::parse(&plaintext).map_err(|_| PacketError::TooShort)?;
        if !self.admits(header.run_id) {
            return Err(PacketError::Unregistered);
        }
        plaintext.drain(..PACKET_HEADER_LEN);
        Ok((header, plaintext))
    }
}

fn expand(hkdf: &Hkdf<Sha256>, info: &[&[u8]]) -> [u8; 32] {
    let mut key = [0; 32];
    hkdf.expand_multi_info(info, &mut key)
        .expect("32 bytes are within HKDF's limit of 255 hashes");
    key
}

/// Identifies a gossip packet and its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PacketHeader {
    pub run_id: RunId,
    /// The sender's wall clock, in seconds since the timestamp in its run ID.
    pub seconds: u32,
    /// A counter that the sender increments for each packet.
    pub sequence: u64,
}

impl PacketHeader {
    fn parse(mut plaintext: &[u8]) -> Result<PacketHeader, TryGetError> {
        Ok(PacketHeader {
            run_id: RunId::from_u128(plaintext.try_get_u128()?),
            seconds: plaintext.try_get_u32()?,
            sequence: plaintext.try_get_u64()?,
        })
    }
}

/// A sliding bitmap of the sequence numbers received from one sender.
struct ReplayWindow {
    highest: u64,
    seen: [u64; WINDOW_SIZE as usize / 64],
    /// The value of [`ReplayFilter::clock`] at the sender's latest packet.
    last_used: u64,
}

impl ReplayWindow {
    /// Sets or clears the bit for `sequence` and returns its previous value.
    fn set(&mut self, sequence: u64, value: bool) -> bool {
        let bit = sequence % WINDOW_SIZE;
        let word = &mut self.seen[bit as usize / 64];
        let mask = 1 << (bit % 64);
        let was_set = *word & mask != 0;
        *word = if value { *word | mask } else { *word & !mask };
        was_set
    }

    /// Records `sequence`. Returns `false` if it was already recorded or is older than the window.
    fn insert(&mut self, sequence: u64) -> bool {
        if sequence > self.highest {
            if sequence - self.highest >= WINDOW_SIZE {
                self.seen = [0; WINDOW_SIZE as usize / 64];
            } else {
                for skipped in self.highest + 1..sequence {
                    self.set(skipped, false);
                }
            }
            self.highest = sequence;
            self.set(sequence, true);
            return true;
        }
        self.highest - sequence < WINDOW_SIZE && !self.set(sequence, true)
    }
}

/// Rejects replayed packets, using one sliding window per sender.
///
/// Only a sender's first packet must have a current timestamp. Later packets are checked by
/// sequence number, so clock jumps are harmless.
#[derive(Default)]
pub struct ReplayFilter {
    windows: BTreeMap<RunId, ReplayWindow>,
    /// A logical clock for LRU eviction, incremented for each packet.
    clock: u64,
}

impl ReplayFilter {
    /// Records a packet, or fails if it is a replay or its sender's clock is skewed.
    pub fn admit(&mut self, header: PacketHeader, now: Timestamp) -> Result<(), PacketError> {
        self.clock += 1;
        if let Some(window) = self.windows.get_mut(&header.run_id) {
            window.last_used = self.clock;
            return if window.insert(header.sequence) {
                Ok(())
            } else {
                Err(PacketError::Replayed)
            };
        }

        let started_at = header.run_id.started_at().ok_or(PacketError::ClockSkew)?;
        let sent_at = started_at.add_ms(i64::from(header.seconds) * 1000);
        if sent_at.ms_since(now).unsigned_abs() > MAX_CLOCK_SKEW_MS as u64 {
            return Err(PacketError::ClockSkew);
        }

        if self.windows.len() >= MAX_SENDERS
            && let Some((&oldest, _)) = self
                .windows
                .iter()
                .min_by_key(|(_, window)| window.last_used)
        {
            self.windows.remove(&oldest);
        }
        let mut window = ReplayWindow {
            highest: header.sequence,
            seen: [0; WINDOW_SIZE as usize / 64],
            last_used: self.clock,
        };
        window.set(header.sequence, true);
        self.windows.insert(header.run_id, window);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    const NOW: Timestamp = Timestamp::from_unix_ms(1_777_627_800_000);

    fn ring(secrets: &[&str]) -> KeyRing {
        KeyRing::new(
            "lab",
            &secrets.iter().map(|s| (*s).to_owned()).collect::<Vec<_>>(),
        )
    }

    fn run_id(n: u64) -> RunId {
        let mut random_bits = [0; 10];
        random_bits[2..].copy_from_slice(&n.to_be_bytes());
        let builder = uuid::Builder::from_unix_timestamp_millis(NOW.unix_ms() as u64, &random_bits);
        RunId::from_u128(builder.into_uuid().as_u128())
    }

    fn header(sequence: u64) -> PacketHeader {
        PacketHeader {
            run_id: run_id(1),
            seconds: 3,
            sequence,
        }
    }

    #[test]
    fn first_key_encrypts_and_any_key_decrypts() {
        let old = ring(&["old"]);
        let both = ring(&["new", "old"]);
        let new = ring(&["new"]);
        let sealed = old.seal_message([1; 24], b"link", b"hello");
        assert_eq!(sealed.len(), 5 + SEAL_OVERHEAD);
        assert_eq!(both.open_message(b"link", &sealed), Some(b"hello".to_vec()));
        assert_eq!(new.open_message(b"link", &sealed), None);
        let newer = both.seal_message([2; 24], b"link", b"x");
        assert_eq!(new.open_message(b"link", &newer), Some(b"x".to_vec()));
        assert_eq!(old.open_message(b"link", &newer), None);
    }

    #[test]
    fn wrong_purpose_cluster_or_secret_fails_decryption() {
        let keys = ring(&["s"]);
        let packet = keys.seal_packet([1; 24], header(1), b"data");
        assert_eq!(keys.open_packet(&packet), Ok((header(1), b"data".to_vec())));
        assert_eq!(keys.open_message(b"link", &packet), None);
        assert_eq!(
            ring(&["t"]).open_packet(&packet),
            Err(PacketError::Unauthenticated)
        );
        assert_eq!(
            KeyRing::new("other", &["s".to_owned()]).open_packet(&packet),
            Err(PacketError::Unauthenticated)
        );
        assert_eq!(keys.open_packet(&packet[..60]), Err(PacketError::TooShort));
        assert_eq!(
            keys.open_packet(b"\x02more"),
            Err(PacketError::VersionMismatch)
        );
        assert_eq!(keys.open_packet(b""), Err(PacketError::TooShort));
    }

    #[test]
    fn derived_keys_are_distinct_and_hidden_from_debug() {
        let keys = ring(&["swordfish"]);
        let other = KeyRing::new("other", &["swordfish".to_owned()]);
        let both = ring(&["x", "swordfish"]);
        let all = keys
            .derive(b"a")
            .chain(keys.derive(b"b"))
            .chain(other.derive(b"a"))
            .chain(both.derive(b"a"));
        assert_eq!(
            all.collect::<BTreeSet<_>>().len(),
            4,
            "exactly two of the five keys share their secret, cluster and purpose"
        );
        assert_eq!(
            format!("{keys:?}"),
            r#"KeyRing { cluster: "lab", keys: 1, .. }"#
        );
        assert!(keys.has_secret());
        assert!(!ring(&[]).has_secret() && !ring(&[""]).has_secret());
        assert_eq!(ring(&[]).derive(b"a").count(), 1);
    }

    #[test]
    fn first_packet_requires_synchronized_clock() {
        let mut filter = ReplayFilter::default();
        assert_eq!(
            filter.admit(header(1), NOW.add_ms(3_000 + MAX_CLOCK_SKEW_MS + 1)),
            Err(PacketError::ClockSkew)
        );
        assert_eq!(
            filter.admit(header(1), NOW.add_ms(3_000 - MAX_CLOCK_SKEW_MS)),
            Ok(())
        );
        // Clock jumps no longer matter once the sender is known.
        assert_eq!(filter.admit(header(2), NOW.add_ms(86_400_000)), Ok(()));
        assert_eq!(
            filter.admit(
                PacketHeader {
                    run_id: RunId::NIL,
                    ..header(1)
                },
                Timestamp::EPOCH
            ),
            Err(PacketError::ClockSkew)
        );
    }

    #[test]
    fn least_recently_used_window_is_evicted() {
        let mut filter = ReplayFilter::default();
        for n in 0..MAX_SENDERS as u64 + 10 {
            assert_eq!(
                filter.admit(
                    PacketHeader {
                        run_id: run_id(n),
                        ..header(7)
                    },
                    NOW
                ),
                Ok(())
            );
            let result = filter.admit(
                PacketHeader {
                    run_id: run_id(0),
                    ..header(8 + n)
                },
                NOW,
            );
            assert_eq!(result, Ok(()), "the active sender is never evicted");
        }
        assert_eq!(filter.windows.len(), MAX_SENDERS);
        let replay = |filter: &mut ReplayFilter, n| {
            filter.admit(
                PacketHeader {
                    run_id: run_id(n),
                    ..header(7)
                },
                NOW,
            )
        };
        assert_eq!(
            replay(&mut filter, MAX_SENDERS as u64 + 9),
            Err(PacketError::Replayed)
        );
        assert_eq!(
            replay(&mut filter, 1),
            Ok(()),
            "the evicted sender is accepted as new"
        );
    }

    proptest! {
        #[test]
        fn window_matches_set_model(steps in prop::collection::vec(0u64..3000, 1..400)) {
            let mut filter = ReplayFilter::default();
            let mut seen = BTreeSet::new();
            for sequence in steps {
                let highest = seen.last().copied().unwrap_or(0);
                let is_in_window = seen.is_empty() || sequence + WINDOW_SIZE > highest;
                let is_new = !seen.contains(&sequence) && is_in_window;
                prop_assert_eq!(filter.admit(header(sequence), NOW).is_ok(), is_new);
                seen.insert(sequence);
            }
        }

        #[test]
        fn tampered_packet_is_rejected(at in 0usize..96, bit in 0u8..8, length in 0usize..96) {
            let keys = ring(&["s"]);
            let mut packet = keys.seal_packet([9; 24], header(1), &[7; 27]);
            prop_assert!(keys.open_packet(&packet[..length]).is_err());
            packet[at] ^= 1 << bit;
            prop_assert!(keys.open_packet(&packet).is_err());
        }
    }
}
