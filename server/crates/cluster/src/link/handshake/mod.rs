//! The handshake and record encryption for the TCP links between servers. Built on the
//! [Noise](https://noiseprotocol.org/noise.html) protocol; performs no I/O.
//!
//! Both ends prove knowledge of the cluster secret and exchange their identities:
//!
//! 1. The initiator sends its identity and the run ID (process UUID) of the server that it dialed.
//! 2. The responder sends its identity or a rejection.
//! 3. The initiator sends an empty record, which proves that it could decrypt the response.
//!
//! Each message has a big-endian `u16` length prefix. Session keys are derived from the secret and
//! from ephemeral keys, which provides forward secrecy. An initiator without the secret receives no
//! response. It can replay a recorded first message, but can neither decrypt the response nor
//! produce the third message.

use crate::Member;
use crate::crypto::KeyRing;
use crate::membership::member::MAX_VERSION_BYTES;
use hubbub_shared::RunId;
use hubbub_shared::fingerprint::Fingerprint;
use hubbub_shared::names::ClientName;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use snow::{Builder, HandshakeState, StatelessTransportState};
use std::io;
use std::sync::Arc;

/// A pattern with ephemeral keys on both ends and a pre-shared key. The hash is SHA-256 because
/// gossip already uses it.
const NOISE_PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_SHA256";
/// The label for deriving the handshake's key, which makes it differ from other keys derived from
/// the same secret.
const KEY_LABEL: &[u8] = b"hubbub link";
/// The minimum and maximum supported versions of the link protocol.
const PROTOCOL_VERSIONS: [u16; 2] = [6, 6];
/// The maximum size of a handshake message, in bytes. A typical message has 300 to 500 bytes.
const MAX_MESSAGE: usize = 4 * 1024;
/// The size of the length prefix.
const PREFIX_LEN: usize = 2;
/// The size of the authentication tag.
const TAG_LEN: usize = 16;
/// The maximum plaintext per record, given Noise's message limit of 65,535 bytes.
const MAX_PLAINTEXT: usize = u16::MAX as usize - TAG_LEN;

/// The local parameters of a handshake.
#[derive(Clone, Copy)]
pub struct HandshakeConfig<'a> {
    pub keys: &'a KeyRing,
    /// This server's identity.
    pub me: &'a Member,
    /// Whether both addresses of the connection are loopback. The link is unencrypted if both ends
    /// report this.
    pub is_local: bool,
    /// The fingerprint of this server's TLS certificate.
    pub tls: Option<Fingerprint>,
}

/// The reason for rejecting an authenticated peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RejectCode {
    /// Another server in the cluster has this name.
    NameTaken,
    /// The servers have no link protocol version in common.
    VersionMismatch,
    /// The responder does not have the run ID that the initiator expected.
    WrongRunId,
    /// The server is shutting down.
    Draining,
    /// The peer's name or version string is invalid.
    BadMember,
    /// A code introduced by a later version.
    #[serde(other)]
    Unknown,
}

/// An error in the handshake or the record layer.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The length prefix exceeds the limit for handshake messages.
    #[error("handshake message of {0} bytes exceeds the limit of {MAX_MESSAGE}")]
    TooLong(usize),
    /// No key decrypts the message.
    #[error(
        "authentication failed: different secret, cluster name or protocol, or a corrupted message"
    )]
    Unauthenticated,
    /// The message decrypts but cannot be parsed.
    #[error("unexpected message: {0}")]
    Malformed(#[from] serde_json::Error),
    /// One end rejected the other.
    #[error("{1}")]
    Rejected(RejectCode, String),
    /// A record was altered, dropped, repeated or reordered.
    #[error("record {0} failed authentication")]
    BadRecord(u64),
    /// The connection failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The result of a completed handshake.
#[derive(Debug)]
pub struct LinkSession {
    /// The peer's self-reported identity.
    pub peer: Member,
    /// The fingerprint of the peer's TLS certificate.
    pub tls: Option<Fingerprint>,
    /// Whether both ends are on the same host, so that frames are sent unencrypted.
    pub is_plaintext: bool,
    pub encryptor: Encryptor,
    pub decryptor: Decryptor,
}

/// The identity and link parameters that each end sends.
#[derive(Serialize, Deserialize)]
struct Hello {
    from: Member,
    to: RunId,
    protocol: [u16; 2],
    is_local: bool,
    tls: Option<Fingerprint>,
}

impl Hello {
    fn new(config: HandshakeConfig, to: RunId) -> Hello {
        Hello {
            from: config.me.clone(),
            to,
            protocol: PROTOCOL_VERSIONS,
            is_local: config.is_local,
            tls: config.tls,
        }
    }

    fn validate(&self, me: &Member) -> Result<(), (RejectCode, String)> {
        let [oldest, newest] = PROTOCOL_VERSIONS;
        if self.protocol[0] > newest || self.protocol[1] < oldest {
            let supported = format!("supports link protocol versions {oldest} to {newest}");
            let message = format!("{} ({}) {supported}", me.name, me.version);
            return Err((RejectCode::VersionMismatch, message));
        }
        if self.to != me.id {
            let message = format!("this is {} with run ID {}", me.name, me.id);
            return Err((RejectCode::WrongRunId, message));
        }

        // The name and version are displayed to users and embedded in messages.
        ClientName::parse(&self.from.name)
            .map_err(|error| (RejectCode::BadMember, error.to_string()))?;
        let version = self.from.version.as_bytes();
        if version.is_empty()
            || version.len() > MAX_VERSION_BYTES
            || !version.iter().all(u8::is_ascii_graphic)
        {
            let message =
                format!("version must be 1 to {MAX_VERSION_BYTES} printable ASCII characters");
            return Err((RejectCode::BadMember, message));
        }
        Ok(())
    }

    fn into_session(self, config: HandshakeConfig, noise: HandshakeState) -> LinkSession {
        let keys = noise.into_stateless_transport_mode();
        let keys = Arc::new(keys.expect("handshake is complete"));
        let encryptor = Encryptor {
            keys: keys.clone(),
            next_nonce: 0,
            plaintext: Vec::new(),
        };
        let is_plaintext = self.is_local && config.is_local;
        LinkSession {
            peer: self.from,
            tls: self.tls,
            is_plaintext,
            encryptor,
            decryptor: Decryptor {
                keys,
                next_nonce: 0,
            },
        }
    }
}

/// The dialing end of a handshake, waiting for the response.
pub struct Initiator<'a> {
    config: HandshakeConfig<'a>,
    to: RunId,
    noise: HandshakeState,
}

impl<'a> Initiator<'a> {
    /// Starts a handshake with the server whose run ID is `to`. Returns the initiator and the first
    /// message to send.
    pub fn new(config: HandshakeConfig<'a>, to: RunId) -> Result<(Self, Vec<u8>), HandshakeError> {
        let key = config
            .keys
            .derive(KEY_LABEL)
            .next()
            .expect("a key ring is never empty");
        let mut noise = builder(&key)
            .build_initiator()
            .expect("the pattern requires only a PSK");
        let hello = write(&mut noise, &Hello::new(config, to))?;
        Ok((Initiator { config, to, noise }, hello))
    }

    /// Processes the response. Returns the session and the third message, which must be sent before
    /// any other data.
    pub fn finish(mut self, response: &[u8]) -> Result<(LinkSession, Vec<u8>), HandshakeError> {
        let response: Result<Hello, (RejectCode, String)> = read(&mut self.noise, response)?;
        let hello = response.and_then(|hello| hello.validate(self.config.me).map(|()| hello));
        let hello = hello.map_err(|(code, message)| HandshakeError::Rejected(code, message))?;
        if hello.from.id != self.to {
            let message = format!("unexpected responder with run ID {}", hello.from.id);
            return Err(HandshakeError::Rejected(RejectCode::WrongRunId, message));
        }
        let mut session = hello.into_session(self.config, self.noise);
        let mut proof = Vec::new();
        session.encryptor.finish_record(&mut proof);
        Ok((session, proof))
    }
}

/// The accepting end of a handshake, waiting for proof that the first message was not a replay.
pub struct Responder(LinkSession);

impl Responder {
    /// Processes the first message, calling `admit` to authorize the peer, and writes the second
    /// message to `response`.
    ///
    /// The caller must send `response` even on error, because it may carry the reason for a
    /// rejection.
    pub fn new(
        config: HandshakeConfig,
        hello: &[u8],
        admit: impl FnOnce(&Member) -> Result<(), (RejectCode, String)>,
        response: &mut Vec<u8>,
    ) -> Result<Self, HandshakeError> {
        // Try each secret in turn. This takes only a few hashes per secret, so unauthenticated
        // clients cause little load. The expensive key exchange happens later, when the response is
        // written.
        let mut attempts = config.keys.derive(KEY_LABEL).map(|key| {
            let mut noise = builder(&key)
                .build_responder()
                .expect("the pattern requires only a PSK");
            read::<Hello>(&mut noise, hello).map(|hello| (noise, hello))
        });
        let attempt =
            attempts.find(|attempt| !matches!(attempt, Err(HandshakeError::Unauthenticated)));
        let (mut noise, hello) = attempt.unwrap_or(Err(HandshakeError::Unauthenticated))?;

        let verdict = hello.validate(config.me).and_then(|()| admit(&hello.from));
        *response = write(
            &mut noise,
            &verdict.as_ref().map(|()| Hello::new(config, hello.from.id)),
        )?;
        verdict.map_err(|(code, message)| HandshakeError::Rejected(code, message))?;
        Ok(Responder(hello.into_session(config, noise)))
    }

    /// Verifies the third message and completes the handshake.
    pub fn finish(mut self, proof: &[u8]) -> Result<LinkSession, HandshakeError> {
        self.0
            .decryptor
            .decrypt_record(proof, &mut Vec::new())
            .map_err(|_| HandshakeError::Unauthenticated)?;
        Ok(self.0)
    }
}

fn builder(key: &[u8; 32]) -> Builder<'_> {
    let pattern = NOISE_PATTERN.parse().expect("snow supports the pattern");
    Builder::new(pattern)
        .psk(0, key)
        .expect("PSK slot 0 is unset")
}

fn write(noise: &mut HandshakeState, body: &impl Serialize) -> Result<Vec<u8>, HandshakeError> {
    let body = serde_json::to_vec(body)?;
    let mut message = vec![0; PREFIX_LEN + MAX_MESSAGE];
    // Fails only if the OS cannot supply random bytes.
    let length = noise
        .write_message(&body, &mut message[PREFIX_LEN..])
        .map_err(io::Error::other)?;
    message.truncate(PREFIX_LEN + length);
    put_length(&mut message);
    Ok(message)
}

fn read<T: DeserializeOwned>(
    noise: &mut HandshakeState,
    message: &[u8],
) -> Result<T, HandshakeError> {
    let mut body = vec![0; message.len()];
    let length = noise
        .read_message(message, &mut body)
        .map_err(|_| HandshakeError::Unauthenticated)?;
    Ok(serde_json::from_slice(&body[..length])?)
}

/// Fills in the length prefix at the start of `message`.
fn put_length(message: &mut [u8]) {
    let length = u16::try_from(message.len() - PREFIX_LEN).expect("Noise messages fit in a u16");
    message[..PREFIX_LEN].copy_from_slice(&length.to_be_bytes());
}

/// Returns the length prefix at the start of `bytes`, if it is complete.
fn peek_length(bytes: &[u8]) -> Option<usize> {
    bytes
        .first_chunk()
        .map(|length| u16::from_be_bytes(*length).into())
}

/// Removes the next handshake message from `received`, if it is complete.
pub fn take_message(received: &mut Vec<u8>) -> Result<Option<Vec<u8>>, HandshakeError> {
    match peek_length(received) {
        Some(length) if length > MAX_MESSAGE => Err(HandshakeError::TooLong(length)),
        Some(length) if received.len() >= PREFIX_LEN + length => Ok(Some(
            received
                .drain(..PREFIX_LEN + length)
                .skip(PREFIX_LEN)
                .collect(),
        )),
        _ => Ok(None),
    }
}

/// The sending half of the record layer. The record number serves as the nonce.
#[derive(Debug)]
pub struct Encryptor {
    keys: Arc<StatelessTransportState>,
    next_nonce: u64,
    /// The plaintext of the current record.
    plaintext: Vec<u8>,
}

impl Encryptor {
    /// Encrypts the concatenation of `plaintext` into as few records as possible, and appends them
    /// to `out`.
    pub fn encrypt(&mut self, plaintext: &[&[u8]], out: &mut Vec<u8>) {
        for mut piece in plaintext.iter().copied() {
            while !piece.is_empty() {
                let (fitting, rest) =
                    piece.split_at(piece.len().min(MAX_PLAINTEXT - self.plaintext.len()));
                self.plaintext.extend_from_slice(fitting);
                piece = rest;
                if self.plaintext.len() == MAX_PLAINTEXT {
                    self.finish_record(out);
                }
            }
        }
        if !self.plaintext.is_empty() {
            self.finish_record(out);
        }
    }

    fn finish_record(&mut self, out: &mut Vec<u8>) {
        let start = out.len();
        out.resize(start + PREFIX_LEN + self.plaintext.len() + TAG_LEN, 0);
        let result = self.keys.write_message(
            self.next_nonce,
            &self.plaintext,
            &mut out[start + PREFIX_LEN..],
        );
        result.expect("the buffer is large enough and the nonce cannot overflow");
        put_length(&mut out[start..]);
        self.next_nonce += 1;
        self.plaintext.clear();
    }
}

/// The receiving half of the record layer.
#[derive(Debug)]
pub struct Decryptor {
    keys: Arc<StatelessTransportState>,
    next_nonce: u64,
}

impl Decryptor {
    /// Removes all complete records from `received` and appends their plaintext to `out`. Any error
    /// is fatal for the link.
    pub fn decrypt(
        &mut self,
        received: &mut Vec<u8>,
        out: &mut Vec<u8>,
    ) -> Result<(), HandshakeError> {
        let mut consumed = 0;
        while let Some(length) = peek_length(&received[consumed..]) {
            let Some(record) = received.get(consumed + PREFIX_LEN..consumed + PREFIX_LEN + length)
            else {
                break;
            };
            self.decrypt_record(record, out)?;
            consumed += PREFIX_LEN + length;
        }
        received.drain(..consumed);
        Ok(())
    }

    fn decrypt_record(&mut self, record: &[u8], out: &mut Vec<u8>) -> Result<(), HandshakeError> {
        let start = out.len();
        out.resize(start + record.len(), 0);
        let result = self
            .keys
            .read_message(self.next_nonce, record, &mut out[start..]);
        out.truncate(start + result.as_ref().map_or(0, |length| *length));
        result.map_err(|_| HandshakeError::BadRecord(self.next_nonce))?;
        self.next_nonce += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
