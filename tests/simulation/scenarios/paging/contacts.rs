//! The verification of contact methods, and private topics that no app reads.

use crate::fixture::{Fixture, text};
use hubbub_shared::protocol::limits::{
    MAX_VERIFICATION_ATTEMPTS, MAX_VERIFICATION_CODES_PER_HOUR, VERIFICATION_CODE_TTL,
};
use hubbub_simulation::{HOUR, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::Client;
use hubbub_tests::environment::receiver::Response;
use serde_json::Value;

simulate!(
    address_gets_nothing_until_it_is_verified,
    admin_verifies_by_adding_but_not_by_editing,
    code_ends_with_its_attempts_its_time_and_its_successor,
    codes_are_limited_per_account_and_per_address,
    waiting_page_neither_escalates_early_nor_alerts_the_admins,
);

/// The path at which the receiver stands in for Telegram.
const BOT: &str = "bot1:secret/sendMessage";

fn start(world: &World) -> Fixture {
    let mut f = Fixture::with_accounts(world.hub());
    f.run("provider set telegram http://1:secret@127.0.0.1:8080");
    f
}

/// Adds a Telegram chat, and returns the reply.
#[track_caller]
fn add(client: &mut Client, chat: u64) -> Value {
    let command = format!("contact add telegram:{chat}");
    client.call(&command).json().clone()
}

/// Returns the code in the only message that has arrived.
#[track_caller]
fn code() -> String {
    let requests = Receiver.take(BOT);
    assert_eq!(requests.len(), 1);
    let message = text(&requests[0].json()["text"]);
    message.split_once("code is ").unwrap().1[..6].to_owned()
}

fn address_gets_nothing_until_it_is_verified(world: &World) {
    let mut f = start(world);
    let mut ann = f.account("ann", "role=member");
    let added = add(&mut ann, 42);
    assert_eq!(added["contact"]["state"], "unverified");
    assert_eq!(added["code_sent"], true);
    let id = &added["contact"]["id"];
    let code = code();
    assert!(!added.to_string().contains(&code), "{added}");

    assert_eq!(add(&mut ann, 42)["created"], false);
    ann.call("conversation add ops notify=all").ok();
    assert_eq!(
        ann.call(&format!("contact test {id}")).code(),
        "bad-argument"
    );
    f.run("policy set ops channels=ops person:ann");
    f.run("msg ann psst");
    f.run("publish ops hello @ann");
    f.run("alert open ops key=a fire");
    world.advance(10 * SECOND);
    assert!(Receiver.take(BOT).is_empty());
    assert_eq!(f.skipped("ops", "a"), ["ann no-contact-method"]);

    f.hub.kill();
    let mut f = Fixture::start(world.hub());
    let verify = format!("contact verify {id} {code}");
    assert_eq!(
        f.account("eve", "role=member").call(&verify).code(),
        "bad-argument"
    );
    let token = f.token("ann");
    let mut ann = f.login(&token);
    for _ in 0..2 {
        assert_ne!(ann.call(&verify).json()["contact"]["state"], "unverified");
    }
    assert!(text(&Receiver.next(BOT).json()["text"]).contains("fire"));
}

fn admin_verifies_by_adding_but_not_by_editing(world: &World) {
    let mut f = start(world);
    let id = add(&mut f.account("ann", "role=member"), 42)["contact"]["id"].clone();
    let mut state = |arguments: &str| {
        let reply = f.run(&format!("contact add person=ann {arguments}"));
        text(&reply["contact"]["state"])
    };

    assert_eq!(state(&id.to_string()), "unverified");
    for option in ["label=Work", "after=5m", "priority=4", "hours=8-22 tz=UTC"] {
        assert_eq!(state(&format!("{id} {option}")), "unverified");
        assert_eq!(state(&format!("telegram:42 {option}")), "unverified");
    }
    assert_ne!(state("telegram:42"), "unverified");
    assert_ne!(state("telegram:43 label=Home"), "unverified");
}

fn code_ends_with_its_attempts_its_time_and_its_successor(world: &World) {
    let mut f = start(world);
    let mut ann = f.account("ann", "role=member");
    let verify = format!("contact verify {}", add(&mut ann, 42)["contact"]["id"]);
    let refusal = |ann: &mut Client, code: &str| ann.call(&format!("{verify} {code}")).error().1;

    let guessed = code();
    for _ in 0..MAX_VERIFICATION_ATTEMPTS {
        assert!(refusal(&mut ann, "1234567").contains("not the latest code"));
    }
    f.hub.kill();
    let mut f = Fixture::start(world.hub());
    let token = f.token("ann");
    let mut ann = f.login(&token);
    assert!(refusal(&mut ann, &guessed).contains("too many attempts"));

    ann.call(&verify).ok();
    let expired = code();
    world.fast_forward(VERIFICATION_CODE_TTL + SECOND);
    let mut ann = f.login(&token);
    assert!(refusal(&mut ann, &expired).contains("expired"));

    let [replaced, latest] = [(); 2].map(|()| {
        ann.call(&verify).ok();
        code()
    });
    assert!(replaced == latest || refusal(&mut ann, &replaced).contains("not the latest code"));
    let verified = ann.call(&format!("{verify} {latest}"));
    assert_eq!(verified.json()["contact"]["state"], "ok");
}

fn codes_are_limited_per_account_and_per_address(world: &World) {
    let mut f = start(world);
    let mut ann = f.account("ann", "role=member");
    let mut bob = f.account("bob", "role=member");
    let verify = format!("contact verify {}", add(&mut ann, 42)["contact"]["id"]);
    for _ in 1..MAX_VERIFICATION_CODES_PER_HOUR {
        ann.call(&verify).ok();
    }
    assert_eq!(
        Receiver.take(BOT).len() as u64,
        MAX_VERIFICATION_CODES_PER_HOUR
    );

    assert_eq!(ann.call(&verify).code(), "rate-limited");
    // One account cannot use up the codes of an address, but three can.
    for name in ["carol", "dan"] {
        let mut client = f.account(name, "role=member");
        let verify = format!("contact verify {}", add(&mut client, 42)["contact"]["id"]);
        for _ in 1..MAX_VERIFICATION_CODES_PER_HOUR {
            client.call(&verify).ok();
        }
    }
    Receiver.take(BOT);
    for added in [add(&mut ann, 43), add(&mut bob, 42)] {
        assert!(
            text(&added["warning"]).contains("codes per hour"),
            "{added}"
        );
    }
    assert!(Receiver.take(BOT).is_empty());

    // A code that is not accepted is not reported as sent.
    Receiver.respond(BOT, Response::Status(400));
    let refused = add(&mut bob, 44);
    assert!(refused["code_sent"].is_null(), "{refused}");
    assert!(text(&refused["warning"]).contains("could not be sent"));
    Receiver.respond(BOT, Response::OK);

    world.fast_forward(HOUR);
    let token = f.token("ann");
    assert_eq!(f.login(&token).call(&verify).json()["code_sent"], true);
}

fn waiting_page_neither_escalates_early_nor_alerts_the_admins(world: &World) {
    let mut f = start(world);
    let mut ann = f.account("ann", "role=member");
    ann.call("contact add ntfy").ok();
    let bob = f.person("bob");
    f.run("policy set ops channels=ops person:ann 10m=person:bob");
    let test = ann.call("contact test").json()["results"][0].clone();
    assert_eq!(test["accepted"], false);

    f.run("alert open ops key=db down");
    world.advance(9 * MINUTE);
    assert_eq!(f.alert("ops", "db")["deliveries"][0]["state"], "waiting");
    assert_eq!(f.pages(&bob).len(), 0);
    let problems = f.run("alerts $sys.alerts").to_string();
    assert!(
        !problems.contains("ntfy") && !problems.contains("ann"),
        "{problems}"
    );

    world.advance(2 * MINUTE);
    assert_eq!(f.pages(&bob).len(), 1);
}
