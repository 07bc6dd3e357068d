//! Every public type that is stored as text is loaded as the value that was stored.
//!
//! The private types have the same test in their own modules.

use hubbub_app::chat::db::mailboxes;
use hubbub_auth::records::Role;
use hubbub_broker::quota::{Tenant, Tier};
use hubbub_broker::{AccountId, Credential, Principal};
use hubbub_shared::Timestamp;
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::direct::{account_key, direct_channel, other_participant};
use hubbub_shared::names::{ChannelName, ClientName, Pattern};
use hubbub_shared::protocol::access::{Rule, Subject};
use hubbub_shared::protocol::conversation::NotifyLevel;
use hubbub_shared::protocol::delivery::Conditions;
use hubbub_store::queue::{Job, Lease, envelope};
use proptest::prelude::*;
use proptest::sample::select;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt::{Debug, Display};

/// Generates text from the fragments that have a meaning in the syntax of some name.
const NAME: &str = "#?(person:|service:|\\$dm\\.){0,2}#?([aB1.*>=,@ %ü\\[]|%2E|%2e){0,4}";
const ACCOUNT: &str = "[aZ_1][aZ.|{^\\[-]{0,31}";
const TEXT: &str = "[a\"\\\\{}\0\n\u{2028}😀]{0,6}";

/// Checks that the value of `text`, if it has one, is unchanged by printing and parsing.
#[track_caller]
fn check_text<T: Debug + Display + PartialEq, E>(text: &str, parse: fn(&str) -> Result<T, E>) {
    if let Ok(value) = parse(text) {
        assert_eq!(parse(&value.to_string()).ok(), Some(value));
    }
}

fn through_json<T: Serialize + DeserializeOwned>(value: &T) -> T {
    let json = serde_json::to_string(value).expect("serializable");
    serde_json::from_str(&json).expect(&json)
}

#[test]
fn keywords() {
    for role in [Role::User, Role::Member, Role::Admin] {
        assert_eq!(Role::parse(role.as_str()), Some(role));
    }
    for level in [NotifyLevel::All, NotifyLevel::Mentions, NotifyLevel::Muted] {
        assert_eq!(NotifyLevel::parse(level.as_str()), Some(level));
    }
    for state in [AlertState::Open, AlertState::Acked, AlertState::Resolved] {
        assert_eq!(state.as_str().parse(), Ok(state));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn names(text in NAME) {
        check_text(&text, ClientName::parse);
        check_text(&text, ChannelName::parse);
        check_text(&text, Pattern::parse);
        check_text(&text, str::parse::<Subject>);
    }

    #[test]
    fn rules(access in "none|READ|publish|read-write", subject in NAME) {
        if let Ok(rule) = format!("{access}={subject}").parse::<Rule>() {
            prop_assert_eq!(through_json(&rule), rule);
        }
    }

    #[test]
    fn direct_conversations(own in ACCOUNT, other in ACCOUNT, serial: u64) {
        let channel = direct_channel(&account_key(&own, serial), &account_key(&other, serial));
        let channel = ChannelName::parse(&channel)?;
        let expected = other.to_ascii_lowercase();
        prop_assert_eq!(other_participant(channel.as_str(), &own), Some(expected.into()));
    }

    #[test]
    fn principals(name in ACCOUNT, serial: u64, version: u64, token in TEXT) {
        let account = AccountId { name: name.into(), serial };
        let token = Credential::Token(token.into());
        for credential in [Credential::Password(version), token, Credential::External] {
            let principal = Principal::Account(account.clone(), credential);
            prop_assert_eq!(through_json(&principal), principal);
        }
    }

    #[test]
    fn tenants(id: u64, tier in select(&[Tier::Unlimited, Tier::Account, Tier::Anonymous])) {
        let tenant = Tenant { id, tier };
        prop_assert_eq!(Tenant::from_stored(&tenant.to_string()), tenant);
    }

    #[test]
    fn conditions(priority: Option<u8>, [hours, tz] in any::<[Option<String>; 2]>()) {
        let conditions = Conditions { priority, hours, tz };
        prop_assert_eq!(through_json(&conditions), conditions);
    }

    #[test]
    fn queued_messages_and_wills(
        bytes: Vec<u8>,
        entries in prop::collection::btree_map(TEXT, TEXT, 1..4),
        reply in prop::option::of(NAME),
    ) {
        let mut headers = Headers::default();
        for (name, value) in &entries {
            headers.set(name, value);
        }
        let json = headers.as_json().expect("at least one header");
        prop_assert_eq!(serde_json::from_str::<BTreeMap<String, String>>(json)?, entries);

        let message = ItemBuf::from_bytes(&bytes, headers, reply.map(Into::into)).into_owned();
        let will = through_json(&message);
        prop_assert_eq!(will.to_bytes(), bytes.as_slice());
        prop_assert_eq!((&will.headers, &will.reply), (&message.headers, &message.reply));

        let at = Timestamp::EPOCH;
        let sender = mailboxes::OfflineEnvelope { from: "ann".into(), at, stored: None };
        let job = Job {
            lease: Lease { job: 1, fence: 1 },
            key: None,
            owner: None,
            channel: None,
            created_at: Timestamp::EPOCH,
            due_at: Timestamp::EPOCH,
            is_leased: false,
            attempts: 0,
            metadata: envelope::encode(&sender, message.item()),
            payload: bytes,
        };
        let (_, queued) = envelope::decode::<mailboxes::OfflineEnvelope>(&job)?;
        prop_assert_eq!(queued.item(), message.item());
    }
}
