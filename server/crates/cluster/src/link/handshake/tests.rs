//! Tests of the handshake and record layer, including tampering by an on-path attacker.

use super::*;
use proptest::collection::vec;
use proptest::prelude::*;

struct Server {
    me: Member,
    keys: KeyRing,
    is_local: bool,
}

impl Server {
    fn new(name: &str, id: u128, cluster: &str, secrets: &[&str]) -> Self {
        let me = Member {
            id: RunId::from_u128(id),
            generation: 2,
            name: name.to_owned(),
            pid: 4711,
            client_addr: "10.0.0.1:7000".parse().expect("valid address"),
            peer_addr: "[fe80::1]:7001".parse().expect("valid address"),
            version: "0.1.0".to_owned(),
        };
        let secrets: Vec<String> = secrets.iter().map(|secret| (*secret).to_owned()).collect();
        Server {
            me,
            keys: KeyRing::new(cluster, &secrets),
            is_local: false,
        }
    }

    fn config(&self) -> HandshakeConfig<'_> {
        HandshakeConfig {
            keys: &self.keys,
            me: &self.me,
            is_local: self.is_local,
            tls: None,
        }
    }

    fn initiate(&self, to: &Server) -> (Initiator<'_>, Vec<u8>) {
        Initiator::new(self.config(), to.me.id).expect("OS randomness is available")
    }

    /// Processes a first message and returns the responder with its response.
    fn respond(&self, hello: Vec<u8>) -> Result<(Responder, Vec<u8>), HandshakeError> {
        let mut response = Vec::new();
        let responder = Responder::new(self.config(), &unframe(hello)?, |_| Ok(()), &mut response);
        assert!(
            response.is_empty() || !matches!(responder, Err(HandshakeError::Unauthenticated)),
            "unauthenticated peers must get no response"
        );
        Ok((responder?, response))
    }
}

fn pair() -> (Server, Server) {
    (
        Server::new("a", 1, "dev", &["secret"]),
        Server::new("b", 2, "dev", &["secret"]),
    )
}

/// Strips the length prefix from a handshake message. An incomplete message is reported as a
/// timeout, as on a real link.
fn unframe(mut bytes: Vec<u8>) -> Result<Vec<u8>, HandshakeError> {
    take_message(&mut bytes)?.ok_or_else(|| io::Error::from(io::ErrorKind::TimedOut).into())
}

/// Runs a full handshake, passing each message and its number (1 to 3) to `tamper`.
fn handshake(
    a: &Server,
    b: &Server,
    mut tamper: impl FnMut(u8, &mut Vec<u8>),
) -> Result<(LinkSession, LinkSession), HandshakeError> {
    let (initiator, mut hello) = a.initiate(b);
    tamper(1, &mut hello);
    let (responder, mut response) = b.respond(hello)?;
    tamper(2, &mut response);
    let (session_a, mut proof) = initiator.finish(&unframe(response)?)?;
    tamper(3, &mut proof);
    Ok((session_a, responder.finish(&unframe(proof)?)?))
}

/// Returns the encryptor of one end and the matching decryptor of the other.
fn record_pair() -> (Encryptor, Decryptor) {
    let (a, b) = pair();
    let (session_a, session_b) = handshake(&a, &b, |_, _| ()).expect("handshake succeeds");
    (session_a.encryptor, session_b.decryptor)
}

/// Asserts that a message decrypts in each direction.
fn assert_round_trip(mut a: LinkSession, mut b: LinkSession) {
    for (encryptor, decryptor) in [
        (&mut a.encryptor, &mut b.decryptor),
        (&mut b.encryptor, &mut a.decryptor),
    ] {
        let mut wire = Vec::new();
        let mut plaintext = Vec::new();
        encryptor.encrypt(&[b"hel", b"lo"], &mut wire);
        decryptor
            .decrypt(&mut wire, &mut plaintext)
            .expect("both ends have the keys");
        assert_eq!(plaintext, b"hello");
    }
}

fn expect_rejection<T>(result: Result<T, HandshakeError>) -> (RejectCode, String) {
    match result {
        Err(HandshakeError::Rejected(code, message)) => (code, message),
        Err(other) => panic!("expected a rejection, got: {other}"),
        Ok(_) => panic!("expected a rejection"),
    }
}

#[test]
fn handshake_succeeds_with_shared_secret() {
    let (a, b) = pair();
    let (session_a, session_b) = handshake(&a, &b, |_, _| ()).expect("handshake succeeds");
    assert_eq!((&session_a.peer, &session_b.peer), (&b.me, &a.me));
    assert_round_trip(session_a, session_b);
}

#[test]
fn link_is_plaintext_only_if_both_ends_are_local() {
    for (a_is_local, b_is_local) in [(true, true), (true, false), (false, true), (false, false)] {
        let (mut a, mut b) = pair();
        (a.is_local, b.is_local) = (a_is_local, b_is_local);
        let (session_a, session_b) = handshake(&a, &b, |_, _| ()).expect("handshake succeeds");
        let is_plaintext = a_is_local && b_is_local;
        assert_eq!(
            (session_a.is_plaintext, session_b.is_plaintext),
            (is_plaintext, is_plaintext)
        );
    }
}

#[test]
fn handshake_succeeds_during_secret_rotation() {
    let step = |secrets: &[&str]| Server::new("a", 1, "dev", secrets);
    let steps = [
        step(&["old"]),
        step(&["old", "new"]),
        step(&["new", "old"]),
        step(&["new"]),
    ];
    for pair in steps.windows(2) {
        for (a, b) in [(&pair[0], &pair[1]), (&pair[1], &pair[0])] {
            let (session_a, session_b) =
                handshake(a, b, |_, _| ()).expect("adjacent steps share a secret");
            assert_round_trip(session_a, session_b);
        }
    }
    assert!(matches!(
        handshake(&steps[0], &steps[3], |_, _| ()),
        Err(HandshakeError::Unauthenticated)
    ));
}

#[test]
fn unauthenticated_peer_gets_no_response() {
    let (a, b) = pair();
    for misconfigured in [
        Server::new("a", 1, "dev", &["guess"]),
        Server::new("a", 1, "prod", &["secret"]),
    ] {
        assert!(matches!(
            b.respond(misconfigured.initiate(&b).1),
            Err(HandshakeError::Unauthenticated)
        ));
    }
    assert!(matches!(
        b.respond(b"GET / HTTP/1.1\r\n\r\n".to_vec()),
        Err(HandshakeError::TooLong(0x4745))
    ));
    assert!(matches!(
        b.respond(vec![0; 2]),
        Err(HandshakeError::Unauthenticated)
    ));
    let (_, mut hello) = a.initiate(&b);
    hello.pop();
    assert!(
        matches!(b.respond(hello), Err(HandshakeError::Io(_))),
        "an incomplete message times out"
    );
}

#[test]
fn replayed_hello_cannot_complete_handshake() {
    let (a, b) = pair();
    let (initiator, hello) = a.initiate(&b);
    let (first, response) = b.respond(hello.clone()).expect("hello is accepted");
    let (replayed, _) = b.respond(hello).expect("a replayed hello is accepted");
    let (_, proof) = initiator
        .finish(&unframe(response).expect("message is complete"))
        .expect("handshake succeeds");
    let proof = unframe(proof).expect("message is complete");
    assert!(matches!(
        replayed.finish(&proof),
        Err(HandshakeError::Unauthenticated)
    ));
    first.finish(&proof).expect("handshake succeeds");
}

#[test]
fn reflected_and_stale_responses_are_rejected() {
    let (a, b) = pair();
    let (initiator, hello) = a.initiate(&b);
    assert!(matches!(
        initiator.finish(&unframe(hello.clone()).expect("message is complete")),
        Err(HandshakeError::Unauthenticated)
    ));
    let (_, response) = b.respond(hello).expect("hello is accepted");
    let (second, _) = a.initiate(&b);
    assert!(matches!(
        second.finish(&unframe(response).expect("message is complete")),
        Err(HandshakeError::Unauthenticated)
    ));
}

#[test]
fn rejection_reason_reaches_both_ends() {
    let (a, b) = pair();
    let name_taken = (
        RejectCode::NameTaken,
        "another server is called a".to_owned(),
    );
    let wrong_run_id = (
        RejectCode::WrongRunId,
        format!("this is b with run ID {}", b.me.id),
    );
    for (to, verdict, expected) in [
        (&b, Err(name_taken.clone()), name_taken),
        (&a, Ok(()), wrong_run_id),
    ] {
        let (initiator, hello) = a.initiate(to);
        let mut response = Vec::new();
        let hello = unframe(hello).expect("message is complete");
        let responder = Responder::new(b.config(), &hello, |_| verdict, &mut response);
        assert_eq!(expect_rejection(responder), expected, "on the responder");
        assert_eq!(
            expect_rejection(initiator.finish(&unframe(response).expect("message is complete"))),
            expected
        );
    }
}

#[test]
fn invalid_names_and_versions_are_rejected() {
    for (name, version) in [
        ("two words", "1"),
        ("", "1"),
        ("a", ""),
        ("a", "1\u{1b}[2J"),
        ("a", &*"1".repeat(33)),
    ] {
        let (mut a, b) = pair();
        (a.me.name, a.me.version) = (name.to_owned(), version.to_owned());
        assert_eq!(
            expect_rejection(handshake(&a, &b, |_, _| ())).0,
            RejectCode::BadMember,
            "{name:?} {version:?}"
        );
        assert_eq!(
            expect_rejection(handshake(&b, &a, |_, _| ())).0,
            RejectCode::BadMember,
            "{name:?} {version:?}, as the responder"
        );
    }
}

#[test]
fn protocol_version_ranges_must_overlap() {
    let (a, b) = pair();
    let [oldest, newest] = PROTOCOL_VERSIONS;
    for (range, code) in [
        ([0, newest + 1], None),
        ([0, oldest], None),
        ([newest + 1, newest + 2], Some(RejectCode::VersionMismatch)),
        ([0, oldest - 1], Some(RejectCode::VersionMismatch)),
    ] {
        let hello = Hello {
            protocol: range,
            ..Hello::new(a.config(), b.me.id)
        };
        assert_eq!(
            hello.validate(&b.me).map_err(|(code, _)| code).err(),
            code,
            "{range:?}"
        );
    }
}

#[test]
fn unknown_fields_and_codes_are_tolerated() {
    let (a, b) = pair();
    let mut hello = serde_json::to_value(Hello::new(a.config(), b.me.id)).expect("JSON");
    hello["future_field"] = "value".into();
    serde_json::from_value::<Hello>(hello).expect("unknown fields are ignored");
    let code: RejectCode =
        serde_json::from_str("\"future-code\"").expect("unknown codes are accepted");
    assert_eq!(code, RejectCode::Unknown);
}

#[test]
fn largest_member_fits_into_message() {
    let (mut a, b) = pair();
    (a.me.name, a.me.version) = ("n".repeat(32), "v".repeat(32));
    a.me.client_addr = "[1111:2222:3333:4444:5555:6666:7777:8888]:65535"
        .parse()
        .expect("valid address");
    let (_, hello) = a.initiate(&b);
    assert!(hello.len() < 1024, "{}", hello.len());
    b.respond(hello).expect("hello is accepted");
}

#[test]
fn slices_are_packed_into_fewest_records() {
    let (mut encryptor, mut decryptor) = record_pair();
    let pieces = [vec![1; 40_000], vec![], vec![2; 40_000], vec![3; 120_000]];
    let mut wire = Vec::new();
    let mut plaintext = Vec::new();
    encryptor.encrypt(&pieces.each_ref().map(Vec::as_slice), &mut wire);
    assert_eq!(wire.len(), 200_000 + 4 * (PREFIX_LEN + TAG_LEN));
    decryptor
        .decrypt(&mut wire, &mut plaintext)
        .expect("data is intact");
    assert_eq!((plaintext, wire.len()), (pieces.concat(), 0));
    encryptor.encrypt(&[&[0; MAX_PLAINTEXT]], &mut wire);
    assert_eq!(
        wire.len(),
        PREFIX_LEN + MAX_PLAINTEXT + TAG_LEN,
        "nothing follows a full record"
    );
    encryptor.encrypt(&[&[]], &mut wire);
    assert_eq!(
        wire.len(),
        PREFIX_LEN + MAX_PLAINTEXT + TAG_LEN,
        "empty input produces no record"
    );
}

/// Encrypts each message into its own record. Also returns the matching decryptor.
fn encrypt_each(messages: &[Vec<u8>]) -> (Vec<Vec<u8>>, Decryptor) {
    let (mut encryptor, decryptor) = record_pair();
    let record = |message: &Vec<u8>| {
        let mut out = Vec::new();
        encryptor.encrypt(&[message], &mut out);
        out
    };
    (messages.iter().map(record).collect(), decryptor)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn decryption_is_independent_of_chunking(
        messages in vec(vec(any::<u8>(), 0..300), 1..12),
        chunk_sizes in vec(1usize..400, 1..40),
    ) {
        let (a, b) = pair();
        let (initiator, hello) = a.initiate(&b);
        let (responder, response) = b.respond(hello).expect("hello is accepted");
        let response = unframe(response).expect("message is complete");
        let (session, mut wire) = initiator.finish(&response).expect("handshake succeeds");
        let mut encryptor = session.encryptor;
        for message in &messages { encryptor.encrypt(&[message], &mut wire); }

        // The records follow the last handshake message directly.
        let mut pending_responder = Some(responder);
        let mut decryptor = None;
        let mut received = Vec::new();
        let mut plaintext = Vec::new();
        let mut rest = &wire[..];
        for size in chunk_sizes.iter().cycle() {
            let (chunk, remainder) = rest.split_at((*size).min(rest.len()));
            received.extend_from_slice(chunk);
            rest = remainder;
            if pending_responder.is_some() {
                let Some(proof) = take_message(&mut received).expect("data is intact") else {
                    continue;
                };
                decryptor = pending_responder
                    .take()
                    .map(|end| end.finish(&proof).expect("handshake succeeds").decryptor);
            }
            decryptor
                .as_mut()
                .expect("handshake is complete")
                .decrypt(&mut received, &mut plaintext)
                .expect("data is intact");
            if rest.is_empty() { break }
        }
        prop_assert_eq!((plaintext, received.len()), (messages.concat(), 0));
    }

    #[test]
    fn bit_flip_fails_handshake(
        target in 1u8..=3,
        at in any::<prop::sample::Index>(),
        bit in 0u8..8,
    ) {
        let (mut a, mut b) = pair();
        // The handshake is authenticated even if the link itself would be unencrypted.
        (a.is_local, b.is_local) = (true, true);
        let result = handshake(&a, &b, |message, bytes| {
            if message == target {
                let at = at.index(bytes.len());
                bytes[at] ^= 1 << bit;
            }
        });
        // A corrupted length prefix can make the receiver wait for bytes that never arrive.
        let is_expected_error = matches!(
            result,
            Err(HandshakeError::Unauthenticated
                | HandshakeError::TooLong(_)
                | HandshakeError::Io(_))
        );
        prop_assert!(is_expected_error, "{result:?}");
    }

    #[test]
    fn arbitrary_bytes_are_rejected(bytes in vec(any::<u8>(), 0..600), framed: bool) {
        let (a, b) = pair();
        let framed = if framed {
            [&(bytes.len() as u16).to_be_bytes()[..], &bytes].concat()
        } else {
            bytes
        };
        prop_assert!(b.respond(framed.clone()).is_err());
        let (initiator, _) = a.initiate(&b);
        prop_assert!(unframe(framed).and_then(|response| initiator.finish(&response)).is_err());
    }

    #[test]
    fn bit_flip_in_record_is_detected(
        messages in vec(vec(any::<u8>(), 1..100), 1..6),
        at in any::<prop::sample::Index>(),
        bit in 0u8..8,
    ) {
        let (records, mut decryptor) = encrypt_each(&messages);
        let mut wire = records.concat();
        let mut plaintext = Vec::new();
        let at = at.index(wire.len());
        wire[at] ^= 1 << bit;
        // Either decryption fails, or a corrupted length prefix leaves the record incomplete.
        prop_assert!(decryptor.decrypt(&mut wire, &mut plaintext).is_err() || !wire.is_empty());
        let original = messages.concat();
        prop_assert!(original.starts_with(&plaintext) && plaintext.len() < original.len());
    }

    #[test]
    fn dropped_repeated_or_reordered_record_is_detected(
        messages in vec(vec(any::<u8>(), 1..100), 2..6),
        at in any::<prop::sample::Index>(),
        attack in 0..3,
    ) {
        let (mut records, mut decryptor) = encrypt_each(&messages);
        // Never pick the last record: dropping it is indistinguishable from a delay.
        let at = at.index(records.len() - 1);
        match attack {
            0 => drop(records.remove(at)),
            1 => records.insert(at, records[at].clone()),
            _ => records.swap(at, at + 1),
        }
        let mut plaintext = Vec::new();
        let result = decryptor.decrypt(&mut records.concat(), &mut plaintext);
        prop_assert!(matches!(result, Err(HandshakeError::BadRecord(_))));
        prop_assert!(messages.concat().starts_with(&plaintext));
    }
}
