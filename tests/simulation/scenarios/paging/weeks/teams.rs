//! A second team, a noisy sender, and the third invariant: nobody stops another team's page
//! unawares.
//!
//! The shop's policy never changes, and its people have no other. So dan is an outsider to every
//! alert of ops, and the admin to every alert of the shop.

use super::model::{MethodKey, Recipient, SHOP};
use super::{ADMIN, REACTION, Week, now_s, pick};
use crate::fixture::text;
use hubbub_broker::Rfc3339;
use hubbub_shared::clock;
use hubbub_simulation::{MINUTE, Receiver};
use hubbub_tests::{Client, Encoding};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The people of the shop who have webhooks. There is also fay, who only takes calls.
pub(super) const SHOP_PEOPLE: [&str; 2] = ["dan", "eli"];
/// An account that may publish to every channel, and read none. Its alerts' keys start with its name.
const NOISY: &str = "noisy";
const CALLS: &str = "2010-04-01/Accounts/AC1/Calls.json";
/// The end of a notice about an outsider.
const NOTICE: &str = "Check that somebody is working on it.";

/// Returns `true` if a webhook's `event` tells of an outsider.
pub(super) fn is_notice(event: &Value) -> bool {
    event["data"]
        .as_str()
        .is_some_and(|it| it.ends_with(NOTICE))
}

impl Week<'_> {
    pub(super) fn configure_shop(&mut self) {
        self.run("provider set twilio http://AC1:secret@127.0.0.1:8080 from=+12025550100");
        self.run("account add fay role=member");
        self.run("contact add person=fay call:+12025550142");
        self.run(&format!("account add {NOISY} can=write=>"));
        for name in SHOP_PEOPLE {
            self.add_account(name);
        }
        // No policy uses it, but it gives them a time zone.
        self.run("rotation set shop tz=UTC dan eli");
        for name in [ADMIN, NOISY, "dan"] {
            let token = text(&self.run(&format!("token create {name}"))["token"]);
            self.tokens.insert(name, token);
        }

        self.run("policy set shop channels=shop repeat=50m person:dan,person:fay 10m=person:eli");
        let [first, second] = SHOP_PEOPLE.map(|name| vec![Recipient::Person((name, 0))]);
        let steps = vec![(0, first), (600, second)];
        self.model.policies.insert(SHOP, steps);
    }

    /// Runs a random action that involves the shop.
    pub(super) fn act_across_teams(&mut self) {
        match fastrand::u8(..8) {
            0 => self.report(SHOP, "shop-0", pick(&[4, 5])),
            1 => self.flap(),
            2 => self.guess(),
            3 => self.answer_call_in_storm(),
            4 => self.acknowledge_own_alerts(),
            5 => self.acknowledge_as_outsider("dan", pick(&["ops.db", "ops.web"])),
            6 => self.acknowledge_as_outsider(ADMIN, SHOP),
            _ => self.silence_as_outsider(),
        }
    }

    /// Returns a client of the sender of the alert with this key.
    pub(super) fn sender_of(&self, key: &str) -> Client {
        if key.starts_with(NOISY) {
            self.client_of(NOISY)
        } else {
            self.client()
        }
    }

    fn client_of(&self, name: &str) -> Client {
        let mut client = self.hubs[fastrand::usize(..self.hubs.len())].client(Encoding::Json);
        client.call(&format!("login {}", self.tokens[name])).ok();
        client
    }

    fn flap(&mut self) {
        for _ in 0..3 {
            self.change("noisy-0", "resolve");
            self.report(SHOP, "noisy-0", 4);
            self.settle(MINUTE / 2);
        }
    }

    /// Lets the noisy sender try to stop the alerts of others. The next check would notice a success.
    fn guess(&mut self) {
        let mut noisy = self.client_of(NOISY);
        for (key, alert) in &self.alerts {
            if key.starts_with(NOISY) {
                continue;
            }
            let (action, state) = pick(&[("ack", "acked"), ("resolve", "resolved")]);
            let command = format!("alert {action} {} {key}", alert.channel);
            assert_eq!(noisy.call(&command).code(), "not-allowed");

            let headers = json!({"alert": state, "sequence": key});
            let message =
                json!({"op": "publish", "channel": alert.channel, "data": "", "headers": headers});
            assert_eq!(noisy.call_json(message).code(), "not-allowed");
        }
    }

    /// Hides an alert among those of the noisy sender, and lets fay press 1 during her latest call.
    fn answer_call_in_storm(&mut self) {
        let priority = pick(&[4, 5]);
        Receiver.take(CALLS);
        for key in ["noisy-1", "noisy-2", "shop-1", "noisy-3"] {
            self.report(SHOP, key, priority);
        }
        // The first call is about one alert. The second follows after a minute.
        self.settle(3 * MINUTE / 2);
        let Some(call) = Receiver.take(CALLS).pop() else {
            return;
        };
        let mut form = form_urlencoded::parse(&call.body);
        let (_, twiml) = form.find(|(name, _)| name == "Twiml").unwrap();
        let link = twiml[twiml.find("/v1/ack/").unwrap()..].split('"').next();
        self.hubs[0].http(&format!("POST {}", link.unwrap()), &[], "Digits=1");

        let listed = self.run("alerts shop");
        for alert in listed["alerts"].as_array().unwrap() {
            let key = text(&alert["key"]);
            if alert["state"] == "acked" && !self.alerts[&key].is_acked {
                let sender = &key[..=key.find('-').unwrap()];
                assert!(twiml.contains(sender), "{key} was not named: {twiml}");
                self.record_change(&key, "ack");
            }
        }
        self.assert_told(&BTreeSet::new(), 0);
    }

    /// Lets dan acknowledge all alerts that the hub lists as his, as `hubbub ack --all` does.
    fn acknowledge_own_alerts(&mut self) {
        self.report_any();
        self.report(SHOP, "shop-0", 5);
        self.settle(MINUTE);

        let listed = self.client_of("dan").call("alerts").json().clone();
        let alerts = listed["alerts"].as_array().unwrap().iter();
        let own = alerts.take_while(|alert| alert["mine"] == true);
        let own = BTreeSet::from_iter(own.map(|alert| text(&alert["key"])));
        let own = Vec::from_iter(own);
        assert_eq!(own, self.keys_in(SHOP), "{listed}");
        self.acknowledge("dan", &own);
        self.assert_told(&BTreeSet::new(), 0);
    }

    fn acknowledge_as_outsider(&mut self, name: &str, channel: &'static str) {
        let paged = self.page_about(channel);
        self.acknowledge(name, &self.keys_in(channel));
        self.assert_told(&paged, 1);
    }

    fn silence_as_outsider(&mut self) {
        let paged = self.page_about(SHOP);
        self.client_of(ADMIN).call("silence shop 20m").ok();
        self.silences.insert(SHOP, now_s() + 20 * 60);
        self.assert_told(&paged, 1);
    }

    fn acknowledge(&mut self, name: &str, keys: &[String]) {
        let mut client = self.client_of(name);
        for key in keys {
            let channel = self.alerts[key].channel;
            log::info!("{name} acknowledges {key}");
            client.call(&format!("alert ack {channel} {key}")).ok();
            self.record_change(key, "ack");
        }
    }

    fn keys_in(&self, channel: &str) -> Vec<String> {
        let alerts = self.alerts.iter().filter(|(_, it)| it.channel == channel);
        alerts.map(|(key, _)| key.clone()).collect()
    }

    /// Reports an alert, and returns the methods that the alerts of its channel are paging then.
    fn page_about(&mut self, channel: &'static str) -> BTreeSet<MethodKey> {
        self.report(channel, &format!("{channel}-0"), pick(&[4, 5]));
        self.settle(pick(&[MINUTE, 11 * MINUTE]));

        let mut methods = BTreeSet::new();
        for alert in self.alerts.values().filter(|it| it.channel == channel) {
            for (method, at) in &alert.paged_at {
                if *at > alert.round_at && alert.due_since.contains_key(method) {
                    methods.insert(*method);
                }
            }
        }
        methods
    }

    /// Checks that an action just now is told to the `paged` methods, and to none more than `limit`
    /// times.
    fn assert_told(&mut self, paged: &BTreeSet<MethodKey>, limit: usize) {
        let start = Rfc3339::new(clock::timestamp()).to_string();
        for address in self.addresses.values_mut() {
            address.notices.clear();
        }
        Receiver.take(CALLS);
        self.settle(REACTION / 3);

        for (method, address) in &self.addresses {
            // An older notice may have waited for the method.
            let recent = address.notices.values().filter(|at| **at >= start);
            let count = recent.count();
            assert!(count <= limit, "{method:?} was told {count} times");

            let may_wait = address.may_fail() || self.model.is_quiet(*method, now_s());
            let is_missing = paged.contains(method) && count == 0 && !may_wait;
            assert!(!is_missing, "{method:?} was not told: {:?}", self.model);
        }
        for call in Receiver.take(CALLS) {
            let body = String::from_utf8_lossy(&call.body);
            assert!(!body.contains("of+yours"), "a notice has called: {body}");
        }
    }
}
