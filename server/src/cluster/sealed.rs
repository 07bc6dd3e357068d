//! The cluster's keys and sealed packets: outsiders can neither read nor forge nor replay them. The membership
//! seals and opens its packets here, and links derive their handshake keys from the same ring. Never touches a
//! socket or a clock.

use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305, XNonce};
use hkdf::Hkdf;
use parking_lot::RwLock;
use sha2::Sha256;
use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::sync::Arc;
use uuid::Uuid;

/// The first byte of every sealed message.
pub const VERSION: u8 = 1;
/// What sealing adds: version, nonce and tag.
pub const SEALING: usize = 1 + 24 + 16;
/// What precedes the data in a packet: run id, seconds and sequence number.
pub const PACKET_HEAD: usize = 16 + 4 + 8;
/// Separates gossip packets from other messages that the same key seals.
const PACKET_AAD: &[u8] = b"hubbub gossip packet";
/// How far the clock of an unknown run may differ from ours: what NTP and a slow network leave between two
/// machines, with room.
pub const FRESH_MS: i64 = 60_000;
/// The most runs whose packets are remembered: four times the largest cluster that gossip is tuned for.
pub const MAX_RUNS: usize = 4096;
/// How far out of order a packet may arrive: a minute of the busiest gossip.
const WINDOW: u64 = 1024;

/// Why a packet was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// Shorter than any valid packet.
    #[error("the packet is too short")]
    TooShort,
    /// Longer than any valid packet.
    #[error("the packet is too long")]
    TooLong,
    /// From another version of the protocol.
    #[error("the packet uses another version of the protocol: upgrade the older server")]
    OtherVersion,
    /// None of our keys opens it.
    #[error("the packet has another secret or cluster name, or was altered on the way")]
    Forged,
    /// Its sender is not registered in the database of this server.
    #[error("the sender is not registered in this database")]
    Unregistered,
    /// A replay, or older than everything remembered of its run.
    #[error("the packet is a duplicate or too old")]
    Replayed,
    /// The first packet of a run, with a time too far from ours.
    #[error("the packet's time is too far from ours: compare the clocks of the two servers")]
    Stale,
    /// From another machine, although this server has no secret.
    #[error("the packet is from another machine, which requires a cluster secret")]
    NotLoopback,
    /// Sealed with our key, but not a valid message.
    #[error("the packet's content is invalid")]
    Malformed,
    /// One of our own packets.
    #[error("the packet is one of our own")]
    Ourselves,
    /// It names new members, and there is no room for them.
    #[error("the cluster has too many members")]
    Full,
    /// We have left the cluster.
    #[error("this server has left the cluster")]
    Left,
}

#[derive(Clone)]
struct Key {
    derive: Hkdf<Sha256>,
    cipher: XChaCha20Poly1305,
}

impl Key {
    fn new(cluster: &str, secret: &str) -> Key {
        let derive = Hkdf::<Sha256>::new(Some(b"hubbub cluster secret"), secret.as_bytes());
        let key = expand(&derive, &[b"hubbub message", b"\0", cluster.as_bytes()]);
        Key { derive, cipher: XChaCha20Poly1305::new(&key.into()) }
    }
}

/// The cluster's keys. The first one seals; any of them opens. Clones share their updates.
#[derive(Clone)]
pub struct KeyRing {
    cluster: String,
    keys: Arc<RwLock<Vec<Key>>>,
    /// The run ids whose packets are accepted. `None` accepts all.
    admitted: Arc<RwLock<Option<HashSet<Uuid>>>>,
    secret: bool,
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (cluster, keys) = (&self.cluster, self.keys.read().len());
        f.debug_struct("KeyRing").field("cluster", cluster).field("keys", &keys).finish_non_exhaustive()
    }
}

impl KeyRing {
    /// Derives one key from each secret. Without secrets, uses one key that everybody knows.
    pub fn new(cluster: &str, secrets: &[String]) -> KeyRing {
        let secret = secrets.iter().any(|s| !s.is_empty());
        let mut given: Vec<&str> = secrets.iter().map(String::as_str).filter(|s| !s.is_empty()).collect();
        if !secret {
            given.push("");
        }
        let keys = Arc::new(RwLock::new(given.into_iter().map(|secret| Key::new(cluster, secret)).collect()));
        KeyRing { cluster: cluster.to_owned(), keys, admitted: Arc::default(), secret }
    }

    /// Replaces the secrets, unless there are no new ones, and the set of run ids that are admitted.
    pub fn update(&self, secrets: &[String], admitted: HashSet<Uuid>) {
        if !secrets.is_empty() {
            *self.keys.write() = secrets.iter().map(|secret| Key::new(&self.cluster, secret)).collect();
        }
        *self.admitted.write() = Some(admitted);
    }

    /// Returns whether a run may be a member of the cluster.
    pub fn admits(&self, run: Uuid) -> bool {
        self.admitted.read().as_ref().is_none_or(|admitted| admitted.contains(&run))
    }

    /// Whether the keys come from a secret, so that outsiders do not have them.
    pub fn is_secret(&self) -> bool {
        self.secret
    }

    /// Derives another key from each secret, for one purpose. Use the first one to initiate.
    pub fn derive<'a>(&'a self, purpose: &'a [u8]) -> impl Iterator<Item = [u8; 32]> + 'a {
        let derive = |key: &Key| expand(&key.derive, &[purpose, b"\0", self.cluster.as_bytes()]);
        self.keys.read().iter().map(derive).collect::<Vec<_>>().into_iter()
    }

    /// Seals a message with the first key. Never reuse a nonce. `aad` names the purpose.
    pub fn seal_message(&self, nonce: [u8; 24], aad: &[u8], plain: &[u8]) -> Vec<u8> {
        let sealed = self.keys.read()[0].cipher.encrypt(&XNonce::from(nonce), Payload { msg: plain, aad });
        let sealed = sealed.expect("a message is shorter than 256 GiB");
        let mut out = Vec::with_capacity(1 + nonce.len() + sealed.len());
        out.push(VERSION);
        out.extend_from_slice(&nonce);
        out.extend_from_slice(&sealed);
        out
    }

    /// Opens a message with whichever key sealed it.
    pub fn open_message(&self, aad: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (&version, rest) = sealed.split_first()?;
        let (nonce, msg) = rest.split_first_chunk::<24>()?;
        if version != VERSION {
            return None;
        }
        let nonce = XNonce::from(*nonce);
        self.keys.read().iter().find_map(|key| key.cipher.decrypt(&nonce, Payload { msg, aad }).ok())
    }

    /// Seals a gossip packet.
    pub fn seal_packet(&self, nonce: [u8; 24], head: PacketHead, data: &[u8]) -> Vec<u8> {
        let mut plain = Vec::with_capacity(PACKET_HEAD + data.len());
        plain.extend_from_slice(head.run.as_bytes());
        plain.extend_from_slice(&head.seconds.to_be_bytes());
        plain.extend_from_slice(&head.sequence.to_be_bytes());
        plain.extend_from_slice(data);
        self.seal_message(nonce, PACKET_AAD, &plain)
    }

    /// Opens a gossip packet. [`Replays`] detects duplicates.
    pub fn open_packet(&self, packet: &[u8]) -> Result<(PacketHead, Vec<u8>), Refused> {
        if packet.first().is_some_and(|version| *version != VERSION) {
            return Err(Refused::OtherVersion);
        }
        if packet.len() < SEALING + PACKET_HEAD {
            return Err(Refused::TooShort);
        }
        let mut plain = self.open_message(PACKET_AAD, packet).ok_or(Refused::Forged)?;
        let head = PacketHead::parse(&plain).ok_or(Refused::TooShort)?;
        if !self.admits(head.run) {
            return Err(Refused::Unregistered);
        }
        plain.drain(..PACKET_HEAD);
        Ok((head, plain))
    }
}

fn expand(from: &Hkdf<Sha256>, info: &[&[u8]]) -> [u8; 32] {
    let mut key = [0; 32];
    from.expand_multi_info(info, &mut key).expect("32 bytes are within HKDF's limit of 255 hashes");
    key
}

/// Identifies a gossip packet and its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PacketHead {
    /// The sender's run id.
    pub run: Uuid,
    /// The sender's wall clock, in seconds since the timestamp in its run id.
    pub seconds: u32,
    /// The packet's number within the run.
    pub sequence: u64,
}

impl PacketHead {
    fn parse(plain: &[u8]) -> Option<PacketHead> {
        let (run, rest) = plain.split_first_chunk::<16>()?;
        let (seconds, rest) = rest.split_first_chunk::<4>()?;
        let (sequence, _) = rest.split_first_chunk::<8>()?;
        let (seconds, sequence) = (u32::from_be_bytes(*seconds), u64::from_be_bytes(*sequence));
        Some(PacketHead { run: Uuid::from_bytes(*run), seconds, sequence })
    }
}

/// The start of a run in milliseconds since 1970, from its uuid; `None` unless it is a v7 uuid.
pub fn started_ms(run: Uuid) -> Option<i64> {
    let first = (run.as_u128() >> 80) as i64; // 48 bits
    (run.get_version_num() == 7).then_some(first)
}

struct Window {
    highest: u64,
    seen: [u64; WINDOW as usize / 64],
    heard: u64,
}

impl Window {
    fn set(&mut self, sequence: u64, to: bool) -> bool {
        let bit = sequence % WINDOW;
        let (word, mask) = (&mut self.seen[bit as usize / 64], 1 << (bit % 64));
        let was = *word & mask != 0;
        *word = if to { *word | mask } else { *word & !mask };
        was
    }

    fn admit(&mut self, sequence: u64) -> bool {
        if sequence > self.highest {
            if sequence - self.highest >= WINDOW {
                self.seen = [0; WINDOW as usize / 64];
            } else {
                (self.highest + 1..sequence).for_each(|between| {
                    self.set(between, false);
                });
            }
            self.highest = sequence;
            self.set(sequence, true);
            return true;
        }
        self.highest - sequence < WINDOW && !self.set(sequence, true)
    }
}

/// The packets seen from each run, to refuse duplicates. The clock of an unknown run must be close to ours;
/// afterwards only the sequence number counts, so a clock that jumps does no harm.
#[derive(Default)]
pub struct Replays {
    runs: BTreeMap<Uuid, Window>,
    heard: u64,
}

impl Replays {
    /// Accepts a packet once.
    pub fn admit(&mut self, head: PacketHead, unix_ms: i64) -> Result<(), Refused> {
        self.heard += 1;
        if let Some(window) = self.runs.get_mut(&head.run) {
            window.heard = self.heard;
            return if window.admit(head.sequence) { Ok(()) } else { Err(Refused::Replayed) };
        }
        let started = started_ms(head.run).ok_or(Refused::Stale)?;
        let theirs = started.saturating_add(i64::from(head.seconds) * 1000);
        if theirs.abs_diff(unix_ms) > FRESH_MS as u64 {
            return Err(Refused::Stale);
        }
        if self.runs.len() >= MAX_RUNS {
            let longest_unheard = self.runs.iter().min_by_key(|(_, w)| w.heard).map(|(run, _)| *run);
            longest_unheard.map(|run| self.runs.remove(&run));
        }
        let mut window =
            Window { highest: head.sequence, seen: [0; WINDOW as usize / 64], heard: self.heard };
        window.set(head.sequence, true);
        self.runs.insert(head.run, window);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    const NOW: i64 = 1_777_627_800_000;

    fn ring(secrets: &[&str]) -> KeyRing {
        KeyRing::new("lab", &secrets.iter().map(|s| (*s).to_owned()).collect::<Vec<_>>())
    }

    fn run(n: u64) -> Uuid {
        let mut tail = [0; 10];
        tail[2..].copy_from_slice(&n.to_be_bytes());
        uuid::Builder::from_unix_timestamp_millis(NOW as u64, &tail).into_uuid()
    }

    fn head(sequence: u64) -> PacketHead {
        PacketHead { run: run(1), seconds: 3, sequence }
    }

    #[test]
    fn every_key_opens_and_the_first_seals() {
        let (old, both, new) = (ring(&["old"]), ring(&["new", "old"]), ring(&["new"]));
        let sealed = old.seal_message([1; 24], b"link", b"hello");
        assert_eq!(sealed.len(), 5 + SEALING);
        assert_eq!(both.open_message(b"link", &sealed), Some(b"hello".to_vec()));
        assert_eq!(new.open_message(b"link", &sealed), None);
        let newer = both.seal_message([2; 24], b"link", b"x");
        assert_eq!(new.open_message(b"link", &newer), Some(b"x".to_vec()));
        assert_eq!(old.open_message(b"link", &newer), None);
    }

    #[test]
    fn keys_for_another_purpose_cluster_or_secret_do_not_open() {
        let keys = ring(&["s"]);
        let packet = keys.seal_packet([1; 24], head(1), b"data");
        assert_eq!(keys.open_packet(&packet), Ok((head(1), b"data".to_vec())));
        assert_eq!(keys.open_message(b"link", &packet), None);
        assert_eq!(ring(&["t"]).open_packet(&packet), Err(Refused::Forged));
        assert_eq!(KeyRing::new("other", &["s".to_owned()]).open_packet(&packet), Err(Refused::Forged));
        assert_eq!(keys.open_packet(&packet[..60]), Err(Refused::TooShort));
        assert_eq!(keys.open_packet(b"\x02more"), Err(Refused::OtherVersion));
        assert_eq!(keys.open_packet(b""), Err(Refused::TooShort));
    }

    #[test]
    fn keys_differ_by_purpose_and_are_never_shown() {
        let keys = ring(&["swordfish"]);
        let other = KeyRing::new("other", &["swordfish".to_owned()]);
        let both = ring(&["x", "swordfish"]);
        let all =
            keys.derive(b"a").chain(keys.derive(b"b")).chain(other.derive(b"a")).chain(both.derive(b"a"));
        assert_eq!(all.collect::<BTreeSet<_>>().len(), 4, "only one of five has the same secret and purpose");
        assert_eq!(format!("{keys:?}"), r#"KeyRing { cluster: "lab", keys: 1, .. }"#);
        assert!(keys.is_secret());
        assert!(!ring(&[]).is_secret() && !ring(&[""]).is_secret());
        assert_eq!(ring(&[]).derive(b"a").count(), 1);
    }

    #[test]
    fn an_unknown_run_must_have_a_similar_clock() {
        let mut replays = Replays::default();
        assert_eq!(replays.admit(head(1), NOW + 3_000 + FRESH_MS + 1), Err(Refused::Stale));
        assert_eq!(replays.admit(head(1), NOW + 3_000 - FRESH_MS), Ok(()));
        // From here on the clocks may jump.
        assert_eq!(replays.admit(head(2), NOW + 86_400_000), Ok(()));
        assert_eq!(replays.admit(PacketHead { run: Uuid::nil(), ..head(1) }, 0), Err(Refused::Stale));
    }

    #[test]
    fn the_longest_silent_run_is_forgotten_first() {
        let mut replays = Replays::default();
        for n in 0..MAX_RUNS as u64 + 10 {
            assert_eq!(replays.admit(PacketHead { run: run(n), ..head(7) }, NOW), Ok(()));
            let again = replays.admit(PacketHead { run: run(0), ..head(8 + n) }, NOW);
            assert_eq!(again, Ok(()), "the active run stays");
        }
        assert_eq!(replays.runs.len(), MAX_RUNS);
        let again = |replays: &mut Replays, n| replays.admit(PacketHead { run: run(n), ..head(7) }, NOW);
        assert_eq!(again(&mut replays, MAX_RUNS as u64 + 9), Err(Refused::Replayed));
        assert_eq!(again(&mut replays, 1), Ok(()), "forgotten, and with a similar clock");
    }

    proptest! {
        #[test]
        fn the_window_admits_what_a_set_would(steps in prop::collection::vec(0u64..3000, 1..400)) {
            let (mut replays, mut seen) = (Replays::default(), BTreeSet::new());
            for sequence in steps {
                let highest = seen.last().copied().unwrap_or(0);
                let new = !seen.contains(&sequence) && (seen.is_empty() || sequence + WINDOW > highest);
                prop_assert_eq!(replays.admit(head(sequence), NOW).is_ok(), new);
                seen.insert(sequence);
            }
        }

        #[test]
        fn a_changed_packet_never_opens(at in 0usize..96, bit in 0u8..8, cut in 0usize..96) {
            let keys = ring(&["s"]);
            let mut packet = keys.seal_packet([9; 24], head(1), &[7; 27]);
            prop_assert!(keys.open_packet(&packet[..cut]).is_err());
            packet[at] ^= 1 << bit;
            prop_assert!(keys.open_packet(&packet).is_err());
        }
    }
}
