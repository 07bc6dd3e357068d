//! Tests against loopback servers, and the fixtures of all tests.

mod http;
mod mail;
mod probe;
mod probe_dns;
mod probe_pages;
mod server;
mod snapshot;
mod targets;

use crate::transport::TransportOptions;
use crate::{
    AlertDetails, Context, Network, OutboundKind, OutboundMessage, Providers, SendOutcome, Sender,
    SenderConfig, Target, VapidKey,
};
use hubbub_shared::Timestamp;
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::protocol::delivery::DeliveryReason;
use std::sync::LazyLock;
use std::time::Duration;

/// The browser's keys in RFC 8291, section 5.
pub(crate) const P256DH: &str =
    "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4";
pub(crate) const AUTH: &str = "BTBZMqHH6r4Tts7J_aSIgg";

const HUB_URL: &str = "https://hub.example.org";

/// The timeout of attempts that should succeed.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of attempts that can only end by timing out.
const SHORT_TIMEOUT: Duration = Duration::from_millis(300);

static SECRET: LazyLock<String> = LazyLock::new(crate::new_signing_secret);
static NO_PROVIDERS: LazyLock<Providers> = LazyLock::new(Providers::default);
static VAPID: LazyLock<VapidKey> =
    LazyLock::new(|| VapidKey::parse(&VapidKey::generate()).expect("a generated key is valid"));

pub(crate) fn message(text: &str) -> OutboundMessage {
    OutboundMessage {
        id: "n_1".into(),
        message_id: Some("m1".into()),
        channel: Some("ops".into()),
        from: "bob".into(),
        at: Timestamp::from_unix_ms(1_700_000_000_000),
        message: ItemBuf::from_bytes(text.as_bytes(), Headers::default(), None).into_owned(),
        kind: OutboundKind::Message,
        more: 0,
        hops: 2,
    }
}

pub(crate) fn alert(reason: DeliveryReason) -> OutboundMessage {
    let kind = OutboundKind::Alert(AlertDetails {
        id: 7,
        key: "db1".into(),
        reason,
        count: 1,
        by: (!reason.is_page()).then(|| "ann".into()),
        is_early: false,
        question: None,
        ack_token: Some("ACKTOKEN".into()),
        bundled: Vec::new(),
        emergency: None,
        page_id: 70,
    });
    OutboundMessage {
        kind,
        ..message("disk full")
    }
}

/// Returns a sender that trusts the certificate of the test servers.
fn sender_with(timeout: Duration) -> Sender {
    let settings = SenderConfig {
        base_url: Some(HUB_URL.into()),
        local_url: "http://127.0.0.1:1".into(),
        ..SenderConfig::default()
    };
    Sender::with_options(
        settings,
        TransportOptions {
            timeout,
            extra_roots: vec![server::certificate()],
            proxy: None,
        },
    )
}

fn sender() -> Sender {
    sender_with(LONG_TIMEOUT)
}

fn target(text: &str) -> Target {
    Target::parse(text).expect(text)
}

fn context(network: Network) -> Context<'static> {
    Context {
        network,
        signing_secret: Some(&SECRET),
        vapid: Some(&VAPID),
        providers: &NO_PROVIDERS,
    }
}

fn send(sender: &Sender, text: &str, notification: &OutboundMessage) -> SendOutcome {
    sender.send(&target(text), notification, context(Network::Any))
}
