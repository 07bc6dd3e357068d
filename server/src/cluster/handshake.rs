//! The handshake that secures a link between two servers, and the encrypted records that follow it. Both ends
//! prove that they know the cluster's secret and say who they are. Both parts are messages of the [Noise
//! protocol](https://noiseprotocol.org/noise.html), from the `snow` crate. Bytes in, bytes out:
//! [`super::link`] has the sockets and timeouts.
//!
//! 1. The dialer says who it is and which run it wants to reach.
//! 2. The acceptor says who it is, or why it refuses.
//! 3. The dialer sends an empty record. Only an end that has read the answer can seal it.
//!
//! Each message starts with its length (u16, big-endian). The keys of a link come from the secret and from
//! random keys that both ends discard with the link, so a secret that leaks later does not decrypt recorded
//! traffic. An end that does not know the secret gets no answer. It can replay a recorded first message, but
//! the answer is useless to it, since it cannot send the third.

use super::sealed::KeyRing;
use super::Member;
use hubbub_shared::fingerprint::Fingerprint;
use hubbub_shared::names::ClientName;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use snow::{Builder, HandshakeState, StatelessTransportState};
use std::io;
use std::sync::Arc;
use uuid::Uuid;

/// Ephemeral keys on both ends plus a pre-shared key. SHA256, because gossip needs it anyway.
const PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_SHA256";
/// Separates the handshake's key from other keys derived from the secret.
const PURPOSE: &[u8] = b"hubbub link";
/// The oldest and the newest version of the link protocol that this server speaks.
const PROTOCOL: [u16; 2] = [3, 3];
/// The longest handshake message. Real ones have 300 to 500 bytes.
const MAX_MESSAGE: usize = 4 * 1024;
/// The longest version string: room for `10.20.30-nightly.20260501+abcdef`.
const MAX_VERSION: usize = 32;
/// The length in front of each message.
const HEAD: usize = 2;
/// What sealing adds to a message.
const TAG: usize = 16;
/// The most plaintext in a record: Noise messages have at most 65,535 bytes.
const MAX_PLAIN: usize = u16::MAX as usize - TAG;

/// This end of a handshake.
#[derive(Clone, Copy)]
pub struct Ours<'a> {
    /// The cluster's keys.
    pub keys: &'a KeyRing,
    /// This server.
    pub me: &'a Member,
    /// Whether both addresses of the connection are loopback. If both ends agree, the link stays on this
    /// machine and is not sealed.
    pub is_local: bool,
    /// The fingerprint of the certificate that clients see here.
    pub tls: Option<Fingerprint>,
}

/// Why a server that knows the secret is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Code {
    /// Another server in the cluster has this name.
    NameTaken,
    /// The two servers share no version of the link protocol.
    OtherVersion,
    /// The dialer was looking for another run.
    NotMe,
    /// The server is about to stop.
    Draining,
    /// The name or the version is not valid.
    BadMember,
    /// A reason that this version does not know.
    #[serde(other)]
    Unknown,
}

/// Why a handshake or a link failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// Longer than any handshake message.
    #[error("a handshake message of {0} bytes is over the limit of {MAX_MESSAGE}")]
    TooLong(usize),
    /// No key decrypts it.
    #[error("the other end has another secret, cluster name or protocol, or its message was altered")]
    Unproven,
    /// It decrypts, but its content is wrong.
    #[error("unexpected message: {0}")]
    Malformed(#[from] serde_json::Error),
    /// One end refused the other.
    #[error("{1}")]
    Refused(Code, String),
    /// A record was altered, dropped, repeated or reordered.
    #[error("record {0} is not what the other server sealed")]
    Forged(u64),
    /// The connection failed.
    #[error(transparent)]
    Lost(#[from] io::Error),
}

/// The result of a handshake: the peer and the keys of the link.
#[derive(Debug)]
pub struct Met {
    /// The other server, as it describes itself.
    pub peer: Member,
    /// The fingerprint of the certificate that clients see there.
    pub tls: Option<Fingerprint>,
    /// Whether the link stays on this machine and needs no encryption.
    pub is_plain: bool,
    /// Encrypts what is sent.
    pub seal: Seal,
    /// Decrypts what is received.
    pub open: Open,
}

/// What each end says about itself.
#[derive(Serialize, Deserialize)]
struct Hello {
    from: Member,
    to: Uuid,
    protocol: [u16; 2],
    is_local: bool,
    #[serde(default)]
    tls: Option<Fingerprint>,
}

impl Hello {
    fn new(ours: Ours, to: Uuid) -> Hello {
        let Ours { me, is_local, tls, .. } = ours;
        Hello { from: me.clone(), to, protocol: PROTOCOL, is_local, tls }
    }

    fn check(&self, me: &Member) -> Result<(), (Code, String)> {
        let [oldest, newest] = PROTOCOL;
        if self.protocol[0] > newest || self.protocol[1] < oldest {
            let speaks = format!("speaks versions {oldest} to {newest} of the protocol between servers");
            return Err((Code::OtherVersion, format!("{} ({}) {speaks}", me.name, me.version)));
        }
        if self.to != me.id {
            return Err((Code::NotMe, format!("this is {}, run {}", me.name, me.id)));
        }
        // Both are shown to people and included in messages.
        ClientName::parse(&self.from.name).map_err(|refusal| (Code::BadMember, refusal.to_string()))?;
        let version = self.from.version.as_bytes();
        if version.is_empty() || version.len() > MAX_VERSION || !version.iter().all(u8::is_ascii_graphic) {
            let message = format!("a version is 1 to {MAX_VERSION} printable ASCII characters");
            return Err((Code::BadMember, message));
        }
        Ok(())
    }

    fn met(self, ours: Ours, noise: HandshakeState) -> Met {
        let keys = Arc::new(noise.into_stateless_transport_mode().expect("both messages are done"));
        let seal = Seal { keys: keys.clone(), next: 0, plain: Vec::new() };
        let is_plain = self.is_local && ours.is_local;
        Met { peer: self.from, tls: self.tls, is_plain, seal, open: Open { keys, next: 0 } }
    }
}

/// The dialing end, waiting for the answer.
pub struct Dialing<'a> {
    ours: Ours<'a>,
    to: Uuid,
    noise: HandshakeState,
}

impl<'a> Dialing<'a> {
    /// Starts a handshake with the run `to`. Returns the first message to send.
    pub fn new(ours: Ours<'a>, to: Uuid) -> Result<(Self, Vec<u8>), Failure> {
        let key = ours.keys.derive(PURPOSE).next().expect("a key ring is never empty");
        let mut noise = builder(&key).build_initiator().expect("the pattern needs this key only");
        let hello = write(&mut noise, &Hello::new(ours, to))?;
        Ok((Dialing { ours, to, noise }, hello))
    }

    /// Reads the answer. Returns the bytes to send before anything else.
    pub fn finish(mut self, answer: &[u8]) -> Result<(Met, Vec<u8>), Failure> {
        let answer: Result<Hello, (Code, String)> = read(&mut self.noise, answer)?;
        let hello = answer.and_then(|hello| hello.check(self.ours.me).map(|()| hello));
        let hello = hello.map_err(|(code, message)| Failure::Refused(code, message))?;
        if hello.from.id != self.to {
            return Err(Failure::Refused(Code::NotMe, format!("run {} has answered", hello.from.id)));
        }
        let (mut met, mut proof) = (hello.met(self.ours, self.noise), Vec::new());
        met.seal.close_record(&mut proof);
        Ok((met, proof))
    }
}

/// The accepting end, waiting for proof that the dialer is live and not a recording.
pub struct Accepting(Met);

impl Accepting {
    /// Reads the first message. `admit` is the caller's check on the peer. Always send what is in `answer`
    /// afterwards: it tells a refused server why.
    pub fn new(
        ours: Ours,
        hello: &[u8],
        admit: impl FnOnce(&Member) -> Result<(), (Code, String)>,
        answer: &mut Vec<u8>,
    ) -> Result<Self, Failure> {
        // A stranger costs a few hashes for each configured secret. The expensive key exchange happens in the
        // answer.
        let mut opened = ours.keys.derive(PURPOSE).map(|key| {
            let mut noise = builder(&key).build_responder().expect("the pattern needs this key only");
            read::<Hello>(&mut noise, hello).map(|hello| (noise, hello))
        });
        let opened = opened.find(|opened| !matches!(opened, Err(Failure::Unproven)));
        let (mut noise, hello) = opened.unwrap_or(Err(Failure::Unproven))?;
        let verdict = hello.check(ours.me).and_then(|()| admit(&hello.from));
        *answer = write(&mut noise, &verdict.as_ref().map(|()| Hello::new(ours, hello.from.id)))?;
        verdict.map_err(|(code, message)| Failure::Refused(code, message))?;
        Ok(Accepting(hello.met(ours, noise)))
    }

    /// Reads the third message.
    pub fn finish(mut self, proof: &[u8]) -> Result<Met, Failure> {
        self.0.open.open_record(proof, &mut Vec::new()).map_err(|_| Failure::Unproven)?;
        Ok(self.0)
    }
}

fn builder(key: &[u8; 32]) -> Builder<'_> {
    let pattern = PATTERN.parse().expect("snow has this pattern");
    Builder::new(pattern).psk(0, key).expect("it is the only key")
}

fn write(noise: &mut HandshakeState, body: &impl Serialize) -> Result<Vec<u8>, Failure> {
    let (body, mut message) = (serde_json::to_vec(body)?, vec![0; HEAD + MAX_MESSAGE]);
    // Fails only if the system has no random bytes.
    let length = noise.write_message(&body, &mut message[HEAD..]).map_err(io::Error::other)?;
    message.truncate(HEAD + length);
    put_length(&mut message);
    Ok(message)
}

fn read<T: DeserializeOwned>(noise: &mut HandshakeState, message: &[u8]) -> Result<T, Failure> {
    let mut body = vec![0; message.len()];
    let length = noise.read_message(message, &mut body).map_err(|_| Failure::Unproven)?;
    Ok(serde_json::from_slice(&body[..length])?)
}

/// Writes the length of a message into the space in front of it.
fn put_length(message: &mut [u8]) {
    let length = u16::try_from(message.len() - HEAD).expect("Noise messages fit in a u16");
    message[..HEAD].copy_from_slice(&length.to_be_bytes());
}

/// The length of the first message in `bytes`.
fn length(bytes: &[u8]) -> Option<usize> {
    bytes.first_chunk().map(|length| u16::from_be_bytes(*length).into())
}

/// Removes the next handshake message from `received`, if it is complete.
pub fn take_message(received: &mut Vec<u8>) -> Result<Option<Vec<u8>>, Failure> {
    match length(received) {
        Some(length) if length > MAX_MESSAGE => Err(Failure::TooLong(length)),
        Some(length) if received.len() >= HEAD + length => {
            Ok(Some(received.drain(..HEAD + length).skip(HEAD).collect()))
        }
        _ => Ok(None),
    }
}

/// Encrypts what is sent. The record number is the nonce; a link would have to send 2^64 records to run out.
#[derive(Debug)]
pub struct Seal {
    keys: Arc<StatelessTransportState>,
    next: u64,
    /// The plaintext of the current record.
    plain: Vec<u8>,
}

impl Seal {
    /// Appends all of `plain` to `out`, in as few records as possible.
    pub fn seal(&mut self, plain: &[&[u8]], out: &mut Vec<u8>) {
        for mut piece in plain.iter().copied() {
            while !piece.is_empty() {
                let (now, later) = piece.split_at(piece.len().min(MAX_PLAIN - self.plain.len()));
                self.plain.extend_from_slice(now);
                piece = later;
                if self.plain.len() == MAX_PLAIN {
                    self.close_record(out);
                }
            }
        }
        if !self.plain.is_empty() {
            self.close_record(out);
        }
    }

    fn close_record(&mut self, out: &mut Vec<u8>) {
        let start = out.len();
        out.resize(start + HEAD + self.plain.len() + TAG, 0);
        let sealed = self.keys.write_message(self.next, &self.plain, &mut out[start + HEAD..]);
        sealed.expect("the buffer has room, and no link sends 2^64 records");
        put_length(&mut out[start..]);
        self.next += 1;
        self.plain.clear();
    }
}

/// Decrypts what is received.
#[derive(Debug)]
pub struct Open {
    keys: Arc<StatelessTransportState>,
    next: u64,
}

impl Open {
    /// Removes all complete records from `received` and appends their plaintext to `out`. After an error the
    /// link has to end.
    pub fn open(&mut self, received: &mut Vec<u8>, out: &mut Vec<u8>) -> Result<(), Failure> {
        let mut used = 0;
        while let Some(length) = length(&received[used..]) {
            let Some(record) = received.get(used + HEAD..used + HEAD + length) else { break };
            self.open_record(record, out)?;
            used += HEAD + length;
        }
        received.drain(..used);
        Ok(())
    }

    fn open_record(&mut self, record: &[u8], out: &mut Vec<u8>) -> Result<(), Failure> {
        let start = out.len();
        out.resize(start + record.len(), 0);
        let opened = self.keys.read_message(self.next, record, &mut out[start..]);
        out.truncate(start + opened.as_ref().map_or(0, |length| *length));
        opened.map_err(|_| Failure::Forged(self.next))?;
        self.next += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
