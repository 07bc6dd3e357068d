//! Recognizes the endpoints for senders that may be unable to set an `Authorization` header:
//! inbound webhooks, heartbeat pings, acknowledgment links and calendar feeds.
//!
//! They are recognized before the login, because their credential can be part of the path or body.

use super::request::HttpRequest;
use super::session::credentials::Credentials;
use hubbub_shared::protocol::access::{
    PING_KEY_PREFIX, TOKEN_PREFIX, is_token, is_uuid_key, may_be_secret,
};
use mediatype::names::{FORM_DATA, JSON, x_::WWW_FORM_URLENCODED};
use std::borrow::Cow;

/// The format of an inbound webhook.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WebhookFormat {
    Alertmanager,
    Discord,
    Gotify,
    Grafana,
    PagerDuty,
    Slack,
}

impl WebhookFormat {
    /// Returns the format's segment in the path, such as `slack`.
    pub(super) fn name(self) -> String {
        format!("{self:?}").to_ascii_lowercase()
    }
}

/// The credential in a ping URL.
#[derive(Clone, Copy)]
pub(super) enum PingCredential<'r> {
    /// The monitor's own key, which permits nothing but pings.
    Key(&'r str),
    /// A token with which the request logs in.
    Token(&'r str),
}

/// An endpoint with the parameters from its path.
#[derive(Clone, Copy)]
pub(super) enum Endpoint<'r> {
    /// `/v1/FORMAT/CHANNEL`, or the original service's path, which has no channel.
    Webhook {
        format: WebhookFormat,
        channel: Option<&'r str>,
        token: Option<&'r str>,
    },
    /// `/v1/ping/TOKEN/CHANNEL[/SIGNAL]`, or the paths of Healthchecks: `/ping/KEY/CHANNEL[/SIGNAL]`
    /// and `/ping/UUID[/SIGNAL]`.
    Ping {
        credential: PingCredential<'r>,
        channel: Option<&'r str>,
        signal: Option<&'r str>,
    },
    /// `/v1/ack/TOKEN`, or `/v1/ack/TOKEN/call` for the key that is pressed during a call.
    Ack { token: &'r str, is_call: bool },
    /// `/v1/calendar/SECRET.ics`.
    Calendar { secret: &'r str },
}

impl<'r> Endpoint<'r> {
    /// Returns the endpoint that a request addresses, or `None` for any other request.
    pub(super) fn parse(request: &'r HttpRequest<'_>) -> Option<Endpoint<'r>> {
        let without_channel = |format, token| Endpoint::Webhook {
            format,
            channel: None,
            token,
        };
        let (prefix, rest) = request.path.split_first()?;
        // Without a token's prefix, this is ntfy's path for a sequence id in the channel `hooks`. A
        // truncated token must fail, and not be published as that id.
        if let ("hooks", [token, ..]) = (&**prefix, rest)
            && request.method != "OPTIONS"
            && token.starts_with(TOKEN_PREFIX)
        {
            return Some(without_channel(WebhookFormat::Slack, Some(token)));
        }
        // With a shorter segment, this is a path of ntfy's for the channel `ping`. A key with a stray
        // line end must fail, and not be published there.
        if let ("ping", [key, rest @ ..]) = (&**prefix, rest)
            && request.method != "OPTIONS"
            && may_be_secret(key.trim())
        {
            return Endpoint::parse_healthchecks(key, rest);
        }
        if prefix == "api" && request.method == "POST" {
            return Endpoint::parse_discord(rest);
        }
        if is_gotify_message(request) {
            return Some(without_channel(WebhookFormat::Gotify, None));
        }
        if prefix != "v1" || rest.len() < 2 || !matches!(request.method, "GET" | "POST" | "PUT") {
            return None;
        }

        let webhook = |format, segment: &'r str, token: Option<&'r str>| {
            // A token in place of the channel must not become the name of one.
            let (channel, token) = if is_token(segment) {
                (token, Some(segment))
            } else {
                (Some(segment), token)
            };
            Endpoint::Webhook {
                format,
                channel,
                token,
            }
        };
        let path: Vec<&str> = rest.iter().map(|segment| &**segment).collect();
        Some(match path[..] {
            ["alertmanager", channel] => webhook(WebhookFormat::Alertmanager, channel, None),
            ["discord", channel] => webhook(WebhookFormat::Discord, channel, None),
            ["discord", channel, token] => webhook(WebhookFormat::Discord, channel, Some(token)),
            // Discord accepts Slack's format with this suffix, which some senders append.
            ["discord", channel, token, "slack"] => {
                webhook(WebhookFormat::Slack, channel, Some(token))
            }
            ["gotify", .., "version" | "health"] if request.method == "GET" => return None,
            // The sender has appended its path to `/v1/gotify`.
            ["gotify", "message"] => without_channel(WebhookFormat::Gotify, None),
            ["gotify", channel] | ["gotify", channel, "message"] => {
                webhook(WebhookFormat::Gotify, channel, None)
            }
            // For senders that accept only tokens of Gotify's length.
            ["gotify", channel, token, "message"] => {
                webhook(WebhookFormat::Gotify, channel, Some(token))
            }
            ["grafana", channel] => webhook(WebhookFormat::Grafana, channel, None),
            // Some senders accept only a base URL, to which they append PagerDuty's path.
            ["pagerduty", channel] | ["pagerduty", channel, "v2", "enqueue"] => {
                webhook(WebhookFormat::PagerDuty, channel, None)
            }
            ["slack", channel] => webhook(WebhookFormat::Slack, channel, None),
            // Mattermost's senders insert `hooks` between the base URL and the token.
            ["slack", "hooks", token] if is_token(token) => {
                webhook(WebhookFormat::Slack, token, None)
            }
            ["slack", channel, token] | ["slack", channel, "hooks", token] => {
                webhook(WebhookFormat::Slack, channel, Some(token))
            }
            ["ping", secret, channel] | ["ping", secret, channel, _] => Endpoint::Ping {
                credential: if secret.starts_with(PING_KEY_PREFIX) {
                    PingCredential::Key(secret)
                } else {
                    PingCredential::Token(secret)
                },
                channel: Some(channel),
                signal: path.get(3).copied(),
            },
            ["ack", token] | ["ack", token, "call"] => Endpoint::Ack {
                token,
                is_call: path.len() == 3,
            },
            ["calendar", file] if request.method == "GET" => Endpoint::Calendar {
                secret: file.strip_suffix(".ics")?,
            },
            _ => return None,
        })
    }

    /// Recognizes a ping URL of Healthchecks from its `key` and the segments after that.
    fn parse_healthchecks(key: &'r str, path: &'r [Cow<'_, str>]) -> Option<Endpoint<'r>> {
        let mut segments = path.iter().map(|segment| &**segment);
        let channel = if is_uuid_key(key) {
            None
        } else {
            segments.next()
        };
        let ping = Endpoint::Ping {
            credential: PingCredential::Key(key),
            channel,
            signal: segments.next(),
        };
        segments.next().is_none().then_some(ping)
    }

    /// Recognizes Discord's own path, `/api/webhooks/ID/TOKEN`, from the segments after `api`. The
    /// ID is ignored if it is a number, and is the channel otherwise.
    fn parse_discord(path: &'r [Cow<'_, str>]) -> Option<Endpoint<'r>> {
        let path: Vec<&str> = path.iter().map(|segment| &**segment).collect();
        let (format, id, token) = match path[..] {
            ["webhooks", id, token, "slack"] => (WebhookFormat::Slack, id, token),
            // An API version may come first.
            ["webhooks", id, token] | [_, "webhooks", id, token] => {
                (WebhookFormat::Discord, id, token)
            }
            _ => return None,
        };
        Some(Endpoint::Webhook {
            format,
            channel: Some(id).filter(|id| id.parse::<u128>().is_err()),
            token: Some(token),
        })
    }

    /// Returns a text that contains the key or token of `request`, unless that is in the
    /// `Authorization` header, the body or nowhere.
    pub(super) fn secret(self, request: &HttpRequest<'_>) -> Option<String> {
        match self {
            Endpoint::Webhook {
                format: WebhookFormat::Gotify,
                token: None,
                ..
            } => Credentials::from_gotify(request).map(|token| token.secret),
            Endpoint::Webhook { token: None, .. } => None,
            _ => Some(request.path.join("/")),
        }
    }

    /// Returns `true` if the URL is a capability: it contains a secret that the handler verifies,
    /// and the permissions of the connection play no part.
    pub(super) fn is_capability_url(self) -> bool {
        matches!(
            self,
            Endpoint::Ack { .. }
                | Endpoint::Calendar { .. }
                | Endpoint::Ping {
                    credential: PingCredential::Key(_),
                    ..
                }
        )
    }
}

/// Tells Gotify's `POST /message` from an ntfy request for the channel `message`. Both can have a
/// bearer token, and then the content type decides.
fn is_gotify_message(request: &HttpRequest<'_>) -> bool {
    if request.method != "POST" || request.path[..] != ["message"] {
        return false;
    }
    let has_fields = request.media_type().is_some_and(|media_type| {
        [JSON, FORM_DATA, WWW_FORM_URLENCODED].contains(&media_type.subty)
    });
    let has_bearer = Credentials::from_request(request).is_some_and(|it| it.name.is_none());
    Credentials::from_gotify(request).is_some() || has_bearer && has_fields
}
