//! Two ends of a link, and what an attacker between them can do.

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
            id: Uuid::from_u128(id),
            generation: 2,
            name: name.to_owned(),
            pid: 4711,
            client_addr: "10.0.0.1:7000".parse().expect("an address"),
            peer_addr: "[fe80::1]:7001".parse().expect("an address"),
            version: "0.1.0".to_owned(),
        };
        let secrets: Vec<String> = secrets.iter().map(|secret| (*secret).to_owned()).collect();
        Server { me, keys: KeyRing::new(cluster, &secrets), is_local: false }
    }

    fn ours(&self) -> Ours<'_> {
        Ours { keys: &self.keys, me: &self.me, is_local: self.is_local, tls: None }
    }

    fn call(&self, to: &Server) -> (Dialing<'_>, Vec<u8>) {
        Dialing::new(self.ours(), to.me.id).expect("the system has random bytes")
    }

    /// Its answer to a first message, unless it refuses.
    fn hear(&self, hello: Vec<u8>) -> Result<(Accepting, Vec<u8>), Failure> {
        let mut answer = Vec::new();
        let accepting = Accepting::new(self.ours(), &message(hello)?, |_| Ok(()), &mut answer);
        assert!(answer.is_empty() || !matches!(accepting, Err(Failure::Unproven)), "strangers get no answer");
        Ok((accepting?, answer))
    }
}

fn pair() -> (Server, Server) {
    (Server::new("a", 1, "dev", &["secret"]), Server::new("b", 2, "dev", &["secret"]))
}

/// The only handshake message in `bytes`. If it is incomplete, the shell would wait until the timeout.
fn message(mut bytes: Vec<u8>) -> Result<Vec<u8>, Failure> {
    take_message(&mut bytes)?.ok_or_else(|| io::Error::from(io::ErrorKind::TimedOut).into())
}

/// A whole handshake. `touch` sees each message on the way.
fn meet(a: &Server, b: &Server, mut touch: impl FnMut(u8, &mut Vec<u8>)) -> Result<(Met, Met), Failure> {
    let (dialing, mut hello) = a.call(b);
    touch(1, &mut hello);
    let (accepting, mut answer) = b.hear(hello)?;
    touch(2, &mut answer);
    let (at_a, mut proof) = dialing.finish(&message(answer)?)?;
    touch(3, &mut proof);
    Ok((at_a, accepting.finish(&message(proof)?)?))
}

/// The sealing half of one end and the opening half of the other.
fn ends() -> (Seal, Open) {
    let (a, b) = pair();
    let (at_a, at_b) = meet(&a, &b, |_, _| ()).expect("they meet");
    (at_a.seal, at_b.open)
}

/// Sends a word each way.
fn talk(mut a: Met, mut b: Met) {
    for (seal, open) in [(&mut a.seal, &mut b.open), (&mut b.seal, &mut a.open)] {
        let (mut wire, mut plain) = (Vec::new(), Vec::new());
        seal.seal(&[b"hel", b"lo"], &mut wire);
        open.open(&mut wire, &mut plain).expect("both ends have the keys");
        assert_eq!(plain, b"hello");
    }
}

fn refusal<T>(result: Result<T, Failure>) -> (Code, String) {
    match result {
        Err(Failure::Refused(code, message)) => (code, message),
        Err(other) => panic!("not refused: {other}"),
        Ok(_) => panic!("not refused"),
    }
}

#[test]
fn two_servers_with_one_secret_meet_and_talk() {
    let (a, b) = pair();
    let (at_a, at_b) = meet(&a, &b, |_, _| ()).expect("they meet");
    assert_eq!((&at_a.peer, &at_b.peer), (&b.me, &a.me));
    talk(at_a, at_b);
}

#[test]
fn a_link_is_plain_only_if_both_ends_are_on_this_machine() {
    for (a_is_local, b_is_local) in [(true, true), (true, false), (false, true), (false, false)] {
        let (mut a, mut b) = pair();
        (a.is_local, b.is_local) = (a_is_local, b_is_local);
        let (at_a, at_b) = meet(&a, &b, |_, _| ()).expect("they meet");
        let is_plain = a_is_local && b_is_local;
        assert_eq!((at_a.is_plain, at_b.is_plain), (is_plain, is_plain));
    }
}

#[test]
fn servers_meet_while_the_secret_is_being_changed() {
    let step = |secrets: &[&str]| Server::new("a", 1, "dev", secrets);
    let steps = [step(&["old"]), step(&["old", "new"]), step(&["new", "old"]), step(&["new"])];
    for pair in steps.windows(2) {
        for (a, b) in [(&pair[0], &pair[1]), (&pair[1], &pair[0])] {
            let (at_a, at_b) = meet(a, b, |_, _| ()).expect("each knows the other's secret");
            talk(at_a, at_b);
        }
    }
    assert!(matches!(meet(&steps[0], &steps[3], |_, _| ()), Err(Failure::Unproven)));
}

#[test]
fn a_stranger_gets_no_answer() {
    let (a, b) = pair();
    for stranger in [Server::new("a", 1, "dev", &["guess"]), Server::new("a", 1, "prod", &["secret"])] {
        assert!(matches!(b.hear(stranger.call(&b).1), Err(Failure::Unproven)));
    }
    assert!(matches!(b.hear(b"GET / HTTP/1.1\r\n\r\n".to_vec()), Err(Failure::TooLong(0x4745))));
    assert!(matches!(b.hear(vec![0; 2]), Err(Failure::Unproven)));
    let (_, mut hello) = a.call(&b);
    hello.pop();
    assert!(matches!(b.hear(hello), Err(Failure::Lost(_))), "it waits for the rest");
}

#[test]
fn a_replayed_first_message_leads_nowhere() {
    let (a, b) = pair();
    let (dialing, hello) = a.call(&b);
    let (first, answer) = b.hear(hello.clone()).expect("it is ours");
    let (again, _) = b.hear(hello).expect("it looks like ours");
    let (_, proof) = dialing.finish(&message(answer).expect("whole")).expect("they meet");
    let proof = message(proof).expect("whole");
    assert!(matches!(again.finish(&proof), Err(Failure::Unproven)));
    first.finish(&proof).expect("they meet");
}

#[test]
fn only_the_answer_to_this_handshake_counts() {
    let (a, b) = pair();
    let (dialing, hello) = a.call(&b);
    assert!(matches!(dialing.finish(&message(hello.clone()).expect("whole")), Err(Failure::Unproven)));
    let (_, answer) = b.hear(hello).expect("it is ours");
    let (later, _) = a.call(&b);
    assert!(matches!(later.finish(&message(answer).expect("whole")), Err(Failure::Unproven)));
}

#[test]
fn a_server_that_is_refused_is_told_why() {
    let (a, b) = pair();
    let taken = (Code::NameTaken, "another server is called a".to_owned());
    let another = (Code::NotMe, format!("this is b, run {}", b.me.id));
    for (to, rule, why) in [(&b, Err(taken.clone()), taken), (&a, Ok(()), another)] {
        let ((dialing, hello), mut answer) = (a.call(to), Vec::new());
        let hello = message(hello).expect("whole");
        let accepting = Accepting::new(b.ours(), &hello, |_| rule, &mut answer);
        assert_eq!(refusal(accepting), why, "for the log");
        assert_eq!(refusal(dialing.finish(&message(answer).expect("whole"))), why);
    }
}

#[test]
fn invalid_names_and_versions_are_refused() {
    for (name, version) in
        [("two words", "1"), ("", "1"), ("a", ""), ("a", "1\u{1b}[2J"), ("a", &*"1".repeat(33))]
    {
        let (mut a, b) = pair();
        (a.me.name, a.me.version) = (name.to_owned(), version.to_owned());
        assert_eq!(refusal(meet(&a, &b, |_, _| ())).0, Code::BadMember, "{name:?} {version:?}");
        assert_eq!(
            refusal(meet(&b, &a, |_, _| ())).0,
            Code::BadMember,
            "{name:?} {version:?}, as the acceptor"
        );
    }
}

#[test]
fn servers_with_overlapping_versions_meet() {
    let (a, b) = pair();
    for (range, code) in [
        ([1, 9], None),
        ([0, 3], None),
        ([4, 5], Some(Code::OtherVersion)),
        ([1, 2], Some(Code::OtherVersion)),
    ] {
        let hello = Hello { protocol: range, ..Hello::new(a.ours(), b.me.id) };
        assert_eq!(hello.check(&b.me).map_err(|(code, _)| code).err(), code, "{range:?}");
    }
}

#[test]
fn additions_of_later_versions_are_ignored() {
    let (a, b) = pair();
    let mut hello = serde_json::to_value(Hello::new(a.ours(), b.me.id)).expect("JSON");
    hello["mood"] = "fine".into();
    serde_json::from_value::<Hello>(hello).expect("what it knows is there");
    let code: Code = serde_json::from_str("\"full-moon\"").expect("a reason that is not known yet");
    assert_eq!(code, Code::Unknown);
}

#[test]
fn the_largest_member_fits_into_a_message() {
    let (mut a, b) = pair();
    (a.me.name, a.me.version) = ("n".repeat(32), "v".repeat(32));
    a.me.client_addr = "[1111:2222:3333:4444:5555:6666:7777:8888]:65535".parse().expect("an address");
    let (_, hello) = a.call(&b);
    assert!(hello.len() < 1024, "{}", hello.len());
    b.hear(hello).expect("it is ours");
}

#[test]
fn pieces_are_packed_into_few_records() {
    let (mut seal, mut open) = ends();
    let pieces = [vec![1; 40_000], vec![], vec![2; 40_000], vec![3; 120_000]];
    let (mut wire, mut plain) = (Vec::new(), Vec::new());
    seal.seal(&pieces.each_ref().map(Vec::as_slice), &mut wire);
    assert_eq!(wire.len(), 200_000 + 4 * (HEAD + TAG));
    open.open(&mut wire, &mut plain).expect("untouched");
    assert_eq!((plain, wire.len()), (pieces.concat(), 0));
    seal.seal(&[&[0; MAX_PLAIN]], &mut wire);
    assert_eq!(wire.len(), HEAD + MAX_PLAIN + TAG, "nothing follows a full record");
    seal.seal(&[&[]], &mut wire);
    assert_eq!(wire.len(), HEAD + MAX_PLAIN + TAG, "no plaintext makes no record");
}

/// Each message in its own record, and the end that opens them.
fn sealed(messages: &[Vec<u8>]) -> (Vec<Vec<u8>>, Open) {
    let (mut seal, open) = ends();
    let record = |message: &Vec<u8>| {
        let mut out = Vec::new();
        seal.seal(&[message], &mut out);
        out
    };
    (messages.iter().map(record).collect(), open)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn any_pieces_give_the_same_bytes(
        messages in vec(vec(any::<u8>(), 0..300), 1..12),
        cuts in vec(1usize..400, 1..40),
    ) {
        let (a, b) = pair();
        let (dialing, hello) = a.call(&b);
        let (accepting, answer) = b.hear(hello).expect("it is ours");
        let (met, mut wire) = dialing.finish(&message(answer).expect("whole")).expect("they meet");
        let mut seal = met.seal;
        messages.iter().for_each(|message| seal.seal(&[message], &mut wire));

        // The records follow the last handshake message directly.
        let (mut waiting, mut open) = (Some(accepting), None);
        let (mut received, mut plain, mut rest) = (Vec::new(), Vec::new(), &wire[..]);
        for cut in cuts.iter().cycle() {
            let (now, later) = rest.split_at((*cut).min(rest.len()));
            received.extend_from_slice(now);
            rest = later;
            if waiting.is_some() {
                let Some(proof) = take_message(&mut received).expect("untouched") else { continue };
                open = waiting.take().map(|end| end.finish(&proof).expect("they meet").open);
            }
            open.as_mut().expect("they have met").open(&mut received, &mut plain).expect("untouched");
            if rest.is_empty() { break }
        }
        prop_assert_eq!((plain, received.len()), (messages.concat(), 0));
    }

    #[test]
    fn a_flipped_bit_ends_the_handshake(which in 1u8..=3, at in any::<prop::sample::Index>(), bit in 0u8..8) {
        let (mut a, mut b) = pair();
        // The link would be plain, but outsiders can neither force that nor join it.
        (a.is_local, b.is_local) = (true, true);
        let met = meet(&a, &b, |message, bytes| {
            if message == which {
                let at = at.index(bytes.len());
                bytes[at] ^= 1 << bit;
            }
        });
        // A greater length waits for bytes that never arrive.
        prop_assert!(matches!(met, Err(Failure::Unproven | Failure::TooLong(_) | Failure::Lost(_))), "{met:?}");
    }

    #[test]
    fn any_bytes_at_all_get_no_answer(bytes in vec(any::<u8>(), 0..600), framed: bool) {
        let (a, b) = pair();
        let framed = if framed { [&(bytes.len() as u16).to_be_bytes()[..], &bytes].concat() } else { bytes };
        prop_assert!(b.hear(framed.clone()).is_err());
        let (dialing, _) = a.call(&b);
        prop_assert!(message(framed).and_then(|answer| dialing.finish(&answer)).is_err());
    }

    #[test]
    fn a_flipped_bit_in_a_record_is_detected(
        messages in vec(vec(any::<u8>(), 1..100), 1..6),
        at in any::<prop::sample::Index>(),
        bit in 0u8..8,
    ) {
        let (records, mut open) = sealed(&messages);
        let (mut wire, mut plain) = (records.concat(), Vec::new());
        let at = at.index(wire.len());
        wire[at] ^= 1 << bit;
        // Either an error, or a greater length that waits for bytes that never arrive.
        prop_assert!(open.open(&mut wire, &mut plain).is_err() || !wire.is_empty());
        prop_assert!(messages.concat().starts_with(&plain) && plain.len() < messages.concat().len());
    }

    #[test]
    fn a_dropped_repeated_or_moved_record_is_an_error(
        messages in vec(vec(any::<u8>(), 1..100), 2..6),
        at in any::<prop::sample::Index>(),
        how in 0..3,
    ) {
        let (mut records, mut open) = sealed(&messages);
        let at = at.index(records.len() - 1); // not the last: a link that ends early is not a forgery
        match how {
            0 => drop(records.remove(at)),
            1 => records.insert(at, records[at].clone()),
            _ => records.swap(at, at + 1),
        }
        let mut plain = Vec::new();
        prop_assert!(matches!(open.open(&mut records.concat(), &mut plain), Err(Failure::Forged(_))));
        prop_assert!(messages.concat().starts_with(&plain));
    }
}
