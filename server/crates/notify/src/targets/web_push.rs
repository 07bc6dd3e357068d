//! Web Push (RFC 8030), with payload encryption (RFC 8291) and VAPID (RFC 8292).
//!
//! The target is `webpush:ENDPOINT#p256dh=KEY&auth=SECRET`, optionally followed by `&origin=` with
//! the web client's origin, percent-encoded.

use super::notifier::{Notifier, Parsed};
use crate::address::is_public_domain;
use crate::content::{Content, Link};
use crate::endpoint::PostUrl;
use crate::keys::{hmac_sha256, random, sha256_hex};
use crate::sender::SendAttempt;
use crate::{
    Invalid, OutboundKind, OutboundMessage, Providers, SendOutcome, SenderConfig, Verdict,
};
use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::agreement::{self, ECDH_P256, ParsedPublicKey, PrivateKey, UnparsedPublicKey};
use aws_lc_rs::error::Unspecified;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use hubbub_shared::clock;
use hubbub_shared::message::notification::URGENT_PRIORITY;
use serde_json::{Value, json};
use std::sync::Arc;
use url::{Url, form_urlencoded};

/// The size of the body that every push service accepts (RFC 8030, section 7.2).
const RECORD_SIZE: u32 = 4096;
/// [`RECORD_SIZE`] minus the header, the padding delimiter and the authentication tag (RFC 8291,
/// section 4).
const MAX_PAYLOAD_BYTES: usize = 3993;
/// The room that links and pictures leave for the body. A lock screen shows less.
const MIN_BODY_BYTES: usize = 600;
/// The size of an uncompressed P-256 point.
const PUBLIC_KEY_BYTES: u8 = 65;

/// How long a push service holds a message for an offline device, in seconds.
const TTL: &str = "86400";

const MAX_ORIGIN_BYTES: usize = 300;
const MAX_TAG_BYTES: usize = 400;

/// The contact of a hub that has no public name.
const FALLBACK_SUBJECT: &str = "https://example.org/hubbub";

struct Device {
    endpoint: PostUrl,
    keys: SubscriptionKeys,
    /// The origin under which the device reaches the web client.
    origin: Option<String>,
}

struct SubscriptionKeys {
    /// The browser's public key, as an uncompressed point.
    p256dh: Vec<u8>,
    auth: [u8; 16],
}

pub(super) fn parse(_scheme: &str, text: &str) -> Parsed {
    let (url, fragment) = text.split_once('#').unwrap_or((text, ""));
    let endpoint = PostUrl::parse(url)?;
    let field = |name: &str| {
        form_urlencoded::parse(fragment.as_bytes())
            .find(|(key, value)| key == name && !value.is_empty())
            .map(|(_, value)| value)
    };
    let decode = |name: &str| {
        BASE64_URL_SAFE_NO_PAD
            .decode(field(name)?.trim_end_matches('='))
            .ok()
    };

    let p256dh = decode("p256dh")
        .filter(|key| is_uncompressed_point(key))
        .ok_or_else(|| {
            Invalid::new("p256dh must be an uncompressed P-256 point in URL-safe Base64")
        })?;
    let auth = decode("auth")
        .and_then(|secret| secret.try_into().ok())
        .ok_or_else(|| Invalid::new("auth must be 16 bytes in URL-safe Base64"))?;
    let origin = field("origin")
        .map(|text| parse_origin(&text))
        .transpose()?;

    Ok(Arc::new(Device {
        endpoint,
        keys: SubscriptionKeys { p256dh, auth },
        origin,
    }))
}

impl Notifier for Device {
    fn send(&self, attempt: &SendAttempt<'_>) -> Result<SendOutcome, SendOutcome> {
        let sender = attempt.sender;
        let notification = attempt.notification;
        let context = attempt.context;
        let Some(vapid) = context.vapid else {
            return Err(SendOutcome::retry("the hub's VAPID key is not available"));
        };

        let hub_url = self.origin.as_deref().unwrap_or(sender.hub_url());
        let payload = payload(notification, hub_url).ok_or_else(|| {
            SendOutcome::rejected("the title and the links exceed the size of a push message")
        })?;
        let body = PrivateKey::generate(&ECDH_P256)
            .and_then(|ephemeral| self.keys.encrypt(payload.as_bytes(), &ephemeral, &random()))
            .map_err(|_| SendOutcome::rejected("could not encrypt the push message"))?;

        let subject = subject(&sender.settings, context.providers, self.origin.as_deref());
        let audience = self.endpoint.origin();
        let now = clock::timestamp().unix_ms() / 1000;
        let jwt = sender.jwt_cache.get(vapid, audience, subject, now);
        let credentials = format!("t={jwt}, k={}", vapid.public_key());
        let endpoint = self
            .endpoint
            .clone()
            .with_authorization("vapid", &credentials)
            .with_secret(&jwt);

        let topic = slot(notification).map(|slot| self.topic(&slot));
        let mut headers = vec![
            ("content-type", "application/octet-stream"),
            ("content-encoding", "aes128gcm"),
            ("ttl", TTL),
            ("urgency", urgency(notification)),
        ];
        headers.extend(topic.as_deref().map(|topic| ("topic", topic)));

        let response = attempt.post(&endpoint, &headers, &body)?;
        if response.status == 404 {
            return Ok(response.with_verdict(Verdict::Gone));
        }
        Ok(response.outcome())
    }

    fn masked(&self) -> String {
        let host = self.endpoint.url().host_str().unwrap_or_default();
        format!("webpush:{host}")
    }

    /// Includes the secret, so that knowing an endpoint does not suffice to take its device over.
    fn identity(&self) -> String {
        let auth = BASE64_URL_SAFE_NO_PAD.encode(self.keys.auth);
        format!("{} {auth}", self.endpoint.identity())
    }

    fn endpoint(&self) -> Option<&PostUrl> {
        Some(&self.endpoint)
    }
}

impl Device {
    /// Returns the topic under which a later push about an alert replaces an undelivered one. The
    /// hash is keyed so that the push service cannot correlate devices. Apple requires decodable
    /// Base64, and RFC 8030 at most 32 characters.
    fn topic(&self, slot: &str) -> String {
        let mac = hmac_sha256(&self.keys.auth, &[b"topic", slot.as_bytes()]);
        BASE64_URL_SAFE_NO_PAD.encode(&mac.as_ref()[..24])
    }
}

impl SubscriptionKeys {
    /// Encrypts a payload as one `aes128gcm` record (RFC 8291, section 3.4). `ephemeral` and `salt`
    /// must be new for each message.
    fn encrypt(
        &self,
        payload: &[u8],
        ephemeral: &PrivateKey,
        salt: &[u8; 16],
    ) -> Result<Vec<u8>, Unspecified> {
        let public_key = ephemeral.compute_public_key()?;
        let peer = UnparsedPublicKey::new(&ECDH_P256, &self.p256dh);
        let key_info = [
            b"WebPush: info\0".as_slice(),
            &self.p256dh,
            public_key.as_ref(),
        ]
        .concat();
        let material = agreement::agree(ephemeral, peer, Unspecified, |shared| {
            Ok(hkdf(&self.auth, shared, &key_info))
        })?;

        let key = hkdf(salt, material.as_ref(), b"Content-Encoding: aes128gcm\0");
        let nonce = hkdf(salt, material.as_ref(), b"Content-Encoding: nonce\0");
        let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &key.as_ref()[..16])?);
        let nonce = Nonce::try_assume_unique_for_key(&nonce.as_ref()[..12])?;

        // The byte 2 marks the last record (RFC 8188, section 2).
        let mut record = [payload, &[2]].concat();
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut record)?;
        Ok([
            salt.as_slice(),
            &RECORD_SIZE.to_be_bytes(),
            &[PUBLIC_KEY_BYTES],
            public_key.as_ref(),
            &record,
        ]
        .concat())
    }
}

/// Returns the declarative push message, with as much of the body as fits. Returns `None` if it is
/// too large even without a body.
pub(crate) fn payload(notification: &OutboundMessage, hub_url: &str) -> Option<String> {
    let content = notification.content();
    let mut options = options(notification, hub_url);
    let mut body = notification.body();
    if let Some(click) = notification.click().filter(Link::is_web)
        && try_set(&mut options, "navigate", click.url().into())
    {
        body.push_line(&format!("Opens {}", click.place()));
    }
    if let Some(picture) = content.picture()
        && try_set(&mut options, "image", picture.url().into())
    {
        body.hide_attachment_url();
    }
    add_buttons(&mut options, &content);
    if let Some(icon) = &content.icon {
        try_set(&mut options, "icon", icon.url().into());
    }

    let mut message = json!({ "web_push": 8030, "notification": options });
    let mut encode = |max_body_bytes: usize| {
        message["notification"]["body"] = body.fit(max_body_bytes).into();
        Some(message.to_string()).filter(|json| json.len() <= MAX_PAYLOAD_BYTES)
    };
    if let Some(json) = encode(MAX_PAYLOAD_BYTES) {
        return Some(json);
    }

    // JSON escapes make the size depend on the content, so the limit is found by binary search.
    let mut fits = 0;
    let mut too_large = MAX_PAYLOAD_BYTES;
    while too_large - fits > 1 {
        let middle = fits.midpoint(too_large);
        if encode(middle).is_some() {
            fits = middle;
        } else {
            too_large = middle;
        }
    }
    encode(fits)
}

/// Sets a member of `options`, unless that would leave too little room for the body.
fn try_set(options: &mut Value, name: &str, value: Value) -> bool {
    let mut changed = options.clone();
    changed[name] = value;
    let fits = changed.to_string().len() + MIN_BODY_BYTES <= MAX_PAYLOAD_BYTES;
    if fits {
        *options = changed;
    }
    fits
}

/// Adds a button for each web link that fits, and that a tap does not open anyway.
fn add_buttons(options: &mut Value, content: &Content) {
    let mut actions = Vec::new();
    for (index, link) in content.links().filter(|it| it.is_web()).enumerate() {
        let is_button = content.buttons.iter().any(|it| it.url() == link.url());
        if options["navigate"] == link.url() && !is_button {
            continue;
        }
        actions.push(action(index, link));
        if !try_set(options, "actions", actions.clone().into()) {
            actions.pop();
        }
    }
}

fn action(index: usize, link: &Link) -> Value {
    json!({ "action": format!("link-{index}"), "title": link.caption(), "navigate": link.url() })
}

/// Returns the members of the `notification` object that do not depend on its [`Content`].
fn options(notification: &OutboundMessage, hub_url: &str) -> Value {
    let mut options = json!({
        "title": notification.decorated_title(),
        "navigate": notification.link(hub_url),
        "tag": tag(notification),
        "timestamp": notification.at.unix_ms(),
        "data": {
            "id": notification.id,
            "kind": notification.kind.name(),
            "from": notification.from,
            "priority": notification.priority(),
        },
    });

    if let Some(channel) = &notification.channel {
        options["data"]["channel"] = json!(channel);
    }
    if let Some(alert) = notification.alert() {
        options["data"]["alert"] = json!({ "id": alert.id, "reason": alert.reason });
    }
    // Safari shows no buttons, so a tap must lead to the page that acknowledges.
    if let Some(url) = notification.ack_link(hub_url) {
        options["navigate"] = json!(url);
        options["data"]["ack_url"] = json!(url);
        if !notification.choices().is_empty() {
            options["data"]["choices"] = json!(notification.choices());
        }
    }
    if notification.is_page() {
        options["requireInteraction"] = json!(true);
        options["renotify"] = json!(true);
    }
    // Only the updates that notify are pushed, and a replacement is silent by default.
    if notification.alert().is_none() && notification.header("sequence").is_some() {
        options["renotify"] = json!(true);
    }
    if notification.is_silent() {
        options["silent"] = json!(true);
    }
    options
}

/// Returns the name that the notifications about an alert share, so that each replaces the last. A
/// bundle has another, because the resolution of its first alert must not replace it.
fn slot(notification: &OutboundMessage) -> Option<String> {
    let kind = if notification.more > 0 {
        "bundle"
    } else {
        "alert"
    };
    Some(format!("{kind}-{}", notification.alert()?.id))
}

/// Returns the tag by which a browser replaces an earlier notification.
fn tag(notification: &OutboundMessage) -> String {
    let id = notification.message_id.as_ref().unwrap_or(&notification.id);
    let sequence = notification.header("sequence");
    let tag = match (slot(notification), &notification.channel, sequence) {
        (Some(slot), ..) => slot,
        (None, Some(channel), Some(sequence)) => format!("{channel}/{sequence}"),
        _ => id.clone(),
    };
    if tag.len() > MAX_TAG_BYTES {
        sha256_hex(&tag)
    } else {
        tag
    }
}

fn urgency(notification: &OutboundMessage) -> &'static str {
    let is_personal = matches!(
        notification.kind,
        OutboundKind::Direct | OutboundKind::Mention | OutboundKind::Test
    );
    if is_personal || notification.is_page() || notification.priority() >= URGENT_PRIORITY {
        "high"
    } else {
        "normal"
    }
}

/// Returns the contact for the JWT's `sub` claim. Apple answers 403 if its domain is not public.
fn subject(settings: &SenderConfig, providers: &Providers, origin: Option<&str>) -> String {
    let https = |text: &str| {
        let url = Url::parse(text).ok()?;
        (url.scheme() == "https" && url.domain().is_some_and(is_public_domain))
            .then(|| text.to_owned())
    };
    let mailto = || {
        let address = &providers.mail().ok()?.1.email;
        is_public_domain(address.domain()).then(|| format!("mailto:{address}"))
    };

    settings
        .base_url
        .as_deref()
        .and_then(https)
        .or_else(mailto)
        .or_else(|| origin.and_then(https))
        .unwrap_or_else(|| FALLBACK_SUBJECT.to_owned())
}

fn parse_origin(text: &str) -> Result<String, Invalid> {
    PostUrl::parse(text)
        .ok()
        .map(|endpoint| endpoint.origin())
        .filter(|origin| origin.len() <= MAX_ORIGIN_BYTES)
        .ok_or_else(|| {
            Invalid::new("origin must be the web client's http or https origin, percent-encoded")
        })
}

fn is_uncompressed_point(key: &[u8]) -> bool {
    key.len() == usize::from(PUBLIC_KEY_BYTES)
        && key[0] == 4
        && ParsedPublicKey::try_from(UnparsedPublicKey::new(&ECDH_P256, key)).is_ok()
}

/// Returns the first 32 bytes of HKDF-SHA256 (RFC 5869), in the form of RFC 8291, section 3.4.
fn hkdf(salt: &[u8], secret: &[u8], info: &[u8]) -> aws_lc_rs::hmac::Tag {
    hmac_sha256(hmac_sha256(salt, &[secret]).as_ref(), &[info, &[1]])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{AUTH, P256DH, alert, message};
    use hubbub_shared::protocol::delivery::DeliveryReason;

    fn decode(text: &str) -> Vec<u8> {
        BASE64_URL_SAFE_NO_PAD
            .decode(text)
            .expect("the text is Base64")
    }

    fn parsed_payload(notification: &OutboundMessage) -> Value {
        let json = payload(notification, "https://hub").expect("the payload fits");
        serde_json::from_str(&json).expect("the payload is JSON")
    }

    #[test]
    fn encryption_matches_rfc_8291_section_5() {
        let keys = SubscriptionKeys {
            p256dh: decode(P256DH),
            auth: decode(AUTH).try_into().expect("the secret has 16 bytes"),
        };
        let private_key = decode("yfWPiYE-n46HLnH0KqZOF1fJJU3MYrct3AELtAQ-oRw");
        let ephemeral =
            PrivateKey::from_private_key(&ECDH_P256, &private_key).expect("the key is valid");
        let salt = decode("DGv6ra1nlYgDCS1FRnbzlw")
            .try_into()
            .expect("the salt has 16 bytes");

        let expected = "DGv6ra1nlYgDCS1FRnbzlwAAEABBBP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27ml\
                        mlMoZIIgDll6e3vCYLocInmYWAmS6TlzAC8wEqKK6PBru3jl7A_yl95bQpu6cVPT\
                        pK4Mqgkf1CXztLVBSt2Ks3oZwbuwXPXLWyouBWLVWGNWQexSgSxsj_Qulcy4a-fN";
        let body = keys.encrypt(
            b"When I grow up, I want to be a watermelon",
            &ephemeral,
            &salt,
        );
        assert_eq!(body, Ok(decode(expected)));
    }

    #[test]
    fn page_navigates_to_its_acknowledgment() {
        let expected = json!({ "web_push": 8030, "notification": {
            "title": "Escalated: disk full (ops)", "body": "disk full", "tag": "alert-7",
            "navigate": "https://hub/v1/ack/ACKTOKEN", "timestamp": 1_700_000_000_000_i64,
            "requireInteraction": true, "renotify": true,
            "data": {
                "id": "n_1", "kind": "alert", "channel": "ops", "from": "bob", "priority": 4,
                "alert": { "id": 7, "reason": "escalated" },
                "ack_url": "https://hub/v1/ack/ACKTOKEN",
            },
        }});
        assert_eq!(parsed_payload(&alert(DeliveryReason::Escalated)), expected);

        let resolved = parsed_payload(&alert(DeliveryReason::Resolved));
        assert_eq!(resolved["notification"]["silent"], true);
        assert!(!resolved.to_string().contains("ACKTOKEN"));
    }

    #[test]
    fn long_body_ends_with_the_link_to_its_attachment() {
        let mut notification = message(&"motion\n".repeat(5000));
        let file = r#"{"name":"door.mp4","url":"https://camera/a.mp4"}"#;
        notification.message.headers.set("attachment", file);
        let body = parsed_payload(&notification)["notification"]["body"].to_string();
        assert!(body.ends_with(r#"\nhttps://camera/a.mp4""#), "{body}");
    }

    #[test]
    fn payload_is_measured_after_escaping() {
        for unit in ["a", "\"", "🔥", "x\n"] {
            let mut notification = OutboundMessage {
                more: 40,
                ..message(&unit.repeat(5000))
            };
            notification
                .message
                .headers
                .set("title", &"\\".repeat(5000));
            notification
                .message
                .headers
                .set("sequence", &"s".repeat(5000));

            let json = payload(&notification, "https://hub").expect("the payload fits");
            assert!(
                (MAX_PAYLOAD_BYTES - 4..=MAX_PAYLOAD_BYTES).contains(&json.len()),
                "{unit}"
            );
            assert!(json.contains("and 40 more"));
        }
    }

    #[test]
    fn subject_is_never_local() -> Result<(), Box<dyn std::error::Error>> {
        let settings = SenderConfig {
            base_url: Some("https://localhost:8080".into()),
            ..SenderConfig::default()
        };
        for (from, origin, expected) in [
            ("hub@hub.invalid", "https://10.0.0.1", FALLBACK_SUBJECT),
            ("hub@hub.invalid", "https://a.org", "https://a.org"),
            ("hub@b.org", "https://a.org", "mailto:hub@b.org"),
        ] {
            let mail = crate::Provider::parse("mail", "smtp://localhost", Some(from))?;
            let providers = Providers([("mail".into(), mail)].into());
            assert_eq!(subject(&settings, &providers, Some(origin)), expected);
        }
        Ok(())
    }
}
