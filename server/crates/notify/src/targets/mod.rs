//! The types of target.
//!
//! To add one, implement [`Notifier`] in a new module, and add a row to [`TARGET_TYPES`]. The
//! methods of [`Target`] say which types have a special property, such as being private.
//!
//! A service's own response decides whether a notification has arrived, and its module cites the
//! source. A target that refuses everything is paused. `tests/snapshot.txt` in this crate's sources
//! shows what each type of target gets.

mod apprise;
mod discord;
pub(crate) mod mail;
mod notifier;
mod ntfy;
mod ntfy_ios;
mod pushover;
mod slack;
mod telegram;
mod twilio;
pub(crate) mod web_push;
mod webhook;

pub use self::ntfy::{TOPIC_HEADER, erase_topic_headers};
pub use self::pushover::EMERGENCY_DURATION;
pub(crate) use self::telegram::bot_endpoint;
pub use self::twilio::PhoneStatus;
pub(crate) use self::twilio::parse_number;

use self::notifier::{Notifier, Parsed};
use crate::keys::sha256_hex;
use crate::sender::SendAttempt;
use crate::{
    Context, Invalid, Network, OutboundMessage, Providers, SendOutcome, Sender, ServiceQuota,
};
use std::borrow::Cow;
use std::cell::Cell;
use std::fmt;
use std::sync::Arc;

/// The maximum size of a target's text. The longest push endpoints have several hundred bytes.
const MAX_TARGET_BYTES: usize = 2 << 10;

/// The number of deliveries to one webhook that may be in progress at once.
const WEBHOOK_CONCURRENCY: usize = 8;

static TARGET_TYPES: [TargetType; 12] = [
    TargetType {
        kind: "webhook",
        noun: "webhook",
        schemes: &["https", "http"],
        parse: webhook::parse,
        form: "https://HOST/PATH",
        example: "https://example.org/hook",
    },
    TargetType {
        kind: "mail",
        noun: "e-mail address",
        schemes: &["mailto"],
        parse: mail::parse,
        form: "mailto:ADDRESS",
        example: "mailto:ann@example.org",
    },
    TargetType {
        kind: "slack",
        noun: "Slack channel",
        schemes: &["slack"],
        parse: slack::parse,
        form: "slack:URL",
        example: "slack:https://hooks.slack.com/services/T0/B0/SECRET",
    },
    TargetType {
        kind: "discord",
        noun: "Discord channel",
        schemes: &["discord"],
        parse: discord::parse,
        form: "discord:URL",
        example: "discord:https://discord.com/api/webhooks/ID/TOKEN",
    },
    TargetType {
        kind: "telegram",
        noun: "Telegram chat",
        schemes: &["telegram"],
        parse: telegram::parse,
        form: "telegram:[BOT_TOKEN/]CHAT_ID[:TOPIC_ID]",
        example: "telegram:123456789 or telegram:123456:ABC-DEF/-1001234567890",
    },
    TargetType {
        kind: "pushover",
        noun: "Pushover account",
        schemes: &["pushover"],
        parse: pushover::parse,
        form: "pushover:USER_KEY",
        example: "pushover:u123456789abcdefghijklmnopqrst",
    },
    TargetType {
        kind: "sms",
        noun: "number for text messages",
        schemes: &["sms"],
        parse: twilio::parse,
        form: "sms:NUMBER",
        example: "sms:+12025550187",
    },
    TargetType {
        kind: "call",
        noun: "number for calls",
        schemes: &["call"],
        parse: twilio::parse,
        form: "call:NUMBER",
        example: "call:+12025550187",
    },
    TargetType {
        kind: "apprise",
        noun: "Apprise gateway",
        schemes: &["apprise"],
        parse: apprise::parse,
        form: "apprise:URL",
        example: "apprise:http://apprise.example.org:8000/notify/KEY",
    },
    TargetType {
        kind: "ntfy",
        noun: "ntfy app",
        schemes: &["ntfy"],
        parse: ntfy::parse,
        form: "ntfy",
        example: "ntfy or ntfy-ios, after contact add",
    },
    TargetType {
        kind: "ntfy-ios",
        noun: "ntfy app for iOS",
        schemes: &["ntfy-ios"],
        parse: ntfy_ios::parse,
        form: "ntfy-ios[:URL]",
        example: "ntfy-ios or ntfy-ios:https://TOKEN@ntfy.sh",
    },
    TargetType {
        kind: "webpush",
        noun: "device",
        schemes: &["webpush"],
        parse: web_push::parse,
        form: "webpush:SUBSCRIPTION",
        example: "webpush:https://push.example.org/ID#p256dh=KEY&auth=SECRET",
    },
];

/// The types of target that people may add for themselves, each with the provider that it needs.
const SELF_SERVICE: [(&str, Option<&str>); 7] = [
    ("webpush", None),
    ("ntfy", None),
    ("mail", Some("mail")),
    ("telegram", Some("telegram")),
    ("pushover", Some("pushover")),
    ("sms", Some("twilio")),
    ("call", Some("twilio")),
];

/// The types of target that are phone numbers. The operator pays for each notification.
const PHONES: [&str; 2] = ["sms", "call"];

struct TargetType {
    kind: &'static str,
    /// See [`Target::noun`].
    noun: &'static str,
    /// The URI schemes of this type, in lowercase.
    schemes: &'static [&'static str],
    /// Parses a target, given its scheme and what follows the colon.
    parse: fn(&str, &str) -> Parsed,
    /// The syntax, for the list of all types.
    form: &'static str,
    /// A valid target, which is appended to the errors of `parse`.
    example: &'static str,
}

/// A destination outside the hub. Cheap to clone.
#[derive(Clone)]
pub struct Target {
    row: &'static TargetType,
    notifier: Arc<dyn Notifier>,
}

impl Target {
    /// Parses a target such as `https://example.org/hook` or `mailto:ann@example.org`.
    ///
    /// # Errors
    ///
    /// Fails if the text is malformed or longer than 2 KiB. The error never quotes the text.
    pub fn parse(text: &str) -> Result<Target, Invalid> {
        if text.len() > MAX_TARGET_BYTES {
            return Err(Invalid(format!(
                "a target can have at most {MAX_TARGET_BYTES} characters"
            )));
        }

        let (scheme, rest) = text.split_once(':').unwrap_or((text, ""));
        let scheme = scheme.to_ascii_lowercase();
        let Some(row) = TARGET_TYPES
            .iter()
            .find(|row| row.schemes.contains(&scheme.as_str()))
        else {
            let forms: Vec<_> = TARGET_TYPES.iter().map(|row| row.form).collect();
            return Err(Invalid(format!(
                "unknown type of target; expected one of {}",
                forms.join(", ")
            )));
        };

        let parsed = if PHONES.contains(&row.kind) {
            (row.parse)(&scheme, &rest.replace(char::is_whitespace, ""))
        } else if rest.contains(|c: char| c.is_whitespace() || c.is_control()) {
            Err(Invalid::new(
                "a target cannot contain whitespace or control characters",
            ))
        } else {
            (row.parse)(&scheme, rest)
        };
        let notifier = parsed.map_err(|problem| {
            Invalid(format!(
                "{problem}; expected a target such as {}",
                row.example
            ))
        })?;
        Ok(Target { row, notifier })
    }

    /// Returns the name of the target's type, such as `webhook`.
    pub fn kind(&self) -> &'static str {
        self.row.kind
    }

    /// Returns the display name of the target's type, such as `e-mail address`.
    pub fn noun(&self) -> &'static str {
        self.row.noun
    }

    /// Describes the target for people, without its secrets, as in `e-mail address ann@example.org`.
    pub fn describe(&self) -> String {
        let masked = self.masked();
        match masked.split_once(':') {
            Some(("http" | "https", _)) => format!("{} {masked}", self.row.noun),
            Some((_, address)) => format!("{} {address}", self.row.noun),
            None => self.row.noun.to_owned(),
        }
    }

    /// Returns the target's text with its secret parts masked.
    pub fn masked(&self) -> String {
        self.notifier.masked()
    }

    /// Returns a hash, in hexadecimal, that is equal for targets with the same final destination.
    pub fn fingerprint(&self) -> String {
        sha256_hex(&format!("{} {}", self.row.kind, self.notifier.identity()))
    }

    /// Returns eight digits of the [fingerprint](Target::fingerprint) if the target may contain a
    /// secret. Otherwise, its [masked](Target::masked) text is complete.
    pub fn secret_id(&self) -> Option<String> {
        let has_secret = match (self.row.kind, self.notifier.endpoint()) {
            ("ntfy-ios", Some(url)) => url.authorization().is_some() || url.url().path() != "/",
            (kind, endpoint) => endpoint.is_some() || kind == "pushover",
        };
        has_secret.then(|| self.fingerprint()[..8].to_owned())
    }

    /// Returns the kind of [provider](crate::Provider) that the target needs, if any.
    pub fn provider(&self) -> Option<&'static str> {
        // A Telegram chat with a bot of its own does not need the hub's.
        if self.notifier.endpoint().is_some() {
            return None;
        }
        let (_, provider) = SELF_SERVICE
            .iter()
            .find(|(kind, _)| *kind == self.row.kind)?;
        *provider
    }

    /// Returns `true` if the target is a browser's push subscription.
    pub fn is_device(&self) -> bool {
        self.row.kind == "webpush"
    }

    /// Returns the secret name of the topic, if the target is a person's ntfy app.
    pub fn private_topic(&self) -> Option<&str> {
        self.notifier.private_topic()
    }

    /// Returns `true` if anybody may add the target as their own contact method: it is a device or a
    /// private topic, or uses one of the hub's providers. In the last case, they must prove with a
    /// code that it reaches them.
    pub fn is_self_service(&self) -> bool {
        self.is_device() || self.private_topic().is_some() || self.provider().is_some()
    }

    /// Returns `true` if each notification costs the operator money.
    pub fn is_paid(&self) -> bool {
        PHONES.contains(&self.row.kind)
    }

    /// Returns `true` if the target can repeat a page by itself; see [`Emergency`](crate::Emergency).
    pub fn has_emergencies(&self) -> bool {
        self.row.kind == "pushover"
    }

    /// Returns `true` if only the recipient sees what is sent, so that it may contain a credential.
    pub fn is_private(&self) -> bool {
        self.is_device() || self.private_topic().is_some() || self.recipient().is_some()
    }

    /// Returns `true` if the target needs a [`signing_secret`](crate::Context::signing_secret).
    pub fn is_signed(&self) -> bool {
        self.row.kind == "webhook"
    }

    /// Returns `true` if the target can only announce a message that is stored in a channel.
    pub fn needs_channel(&self) -> bool {
        self.row.kind == "ntfy-ios"
    }

    /// Returns a name for the recipient that others may see, if the target is one person's address.
    pub fn recipient(&self) -> Option<String> {
        self.notifier.recipient()
    }

    /// Returns the quotas on which each notification to the target draws.
    pub fn quotas(&self, providers: &Providers) -> Vec<ServiceQuota> {
        self.notifier.quotas(providers)
    }

    /// Returns the number of deliveries that may be in progress at once.
    pub fn max_concurrency(&self) -> usize {
        match self.row.kind {
            "webhook" => WEBHOOK_CONCURRENCY,
            _ => 1,
        }
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Target({})", self.masked())
    }
}

/// The sizes to which a text is shortened after each 413 response. The first fits the 3,000 bytes
/// or so that Mozilla's push service accepts for Firefox on Android.
const SHORTER_TEXT_BYTES: [usize; 3] = [2000, 600, 150];

impl Sender {
    /// Returns the [self-service](Target::is_self_service) types of target that are set up.
    pub fn self_service_kinds(&self, providers: &Providers) -> Vec<&'static str> {
        let available = SELF_SERVICE.iter().filter(|(kind, provider)| {
            provider.is_none_or(|provider| providers.0.contains_key(provider))
                && self.check_settings(kind).is_ok()
        });
        available.map(|(kind, _)| *kind).collect()
    }

    /// Checks, without I/O, that this sender is set up for a target and may connect to it. `network`
    /// does not restrict the providers.
    ///
    /// # Errors
    ///
    /// Fails if a provider or a server option is missing, or if the target's URL is outside `network`.
    pub fn check_target(
        &self,
        target: &Target,
        providers: &Providers,
        network: Network,
    ) -> Result<(), Invalid> {
        providers.check(target)?;
        self.check_settings(target.row.kind)?;
        if target.private_topic().is_some() && target.notifier.endpoint().is_some() {
            self.check_settings("ntfy-ios")?;
        }
        check_address(target, network)
    }

    /// Checks that the server has the options that a type of target needs.
    fn check_settings(&self, kind: &str) -> Result<(), Invalid> {
        match (kind, &self.settings.base_url) {
            ("call", None) => Err(Invalid::new(twilio::NEEDS_BASE_URL)),
            ("ntfy-ios", None) => Err(Invalid::new(ntfy_ios::NEEDS_BASE_URL)),
            _ => Ok(()),
        }
    }

    /// Makes one attempt to deliver a notification. Blocks for at most
    /// [`SEND_TIMEOUT`](crate::SEND_TIMEOUT).
    ///
    /// If the service finds it too large, shorter forms are tried at once. Only an ordinary message to
    /// a webhook is never shortened, because a program expects all of it.
    pub fn send(
        &self,
        target: &Target,
        notification: &OutboundMessage,
        mut context: Context<'_>,
    ) -> SendOutcome {
        if target.notifier.endpoint().is_none() {
            context.network = Network::Any;
        }
        let allowed = self.check_may_send();
        if let Err(Invalid(reason)) = allowed.and_then(|()| check_address(target, context.network))
        {
            return SendOutcome::rejected(&reason);
        }

        let deadline = self.http.deadline();
        let may_shorten = notification.alert().is_some() || !target.is_signed();
        let mut sizes = SHORTER_TEXT_BYTES.into_iter();
        let reachable = notification.with_reachable_attachment(self.hub_url());
        let mut notification = reachable.map_or(Cow::Borrowed(notification), Cow::Owned);
        loop {
            let attempt = SendAttempt {
                sender: self,
                notification: &notification,
                context,
                deadline,
                is_private: target.is_private(),
                is_too_large: Cell::new(false),
            };
            let result = target.notifier.send(&attempt);
            match sizes.next() {
                Some(max_bytes) if may_shorten && attempt.is_too_large.get() => {
                    notification = Cow::Owned(notification.shortened(max_bytes));
                }
                _ => return result.unwrap_or_else(|outcome| outcome),
            }
        }
    }
}

fn check_address(target: &Target, network: Network) -> Result<(), Invalid> {
    let endpoint = target.notifier.endpoint();
    endpoint.map_or(Ok(()), |endpoint| network.check(endpoint.url()))
}
