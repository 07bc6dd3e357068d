//! Telegram's Bot API.
//!
//! The target is `telegram:BOT_TOKEN/CHAT_ID`, optionally followed by `?api=URL` for a self-hosted
//! Bot API server. `telegram:CHAT_ID` uses the hub's own bot. `CHAT_ID:TOPIC_ID` selects a topic of
//! a group.
//!
//! The limits are from <https://core.telegram.org/bots/faq>, and the errors from `Client.cpp` in
//! <https://github.com/tdlib/telegram-bot-api>.

use super::notifier::{Notifier, Parsed};
use crate::endpoint::{PostUrl, percent_decode};
use crate::sender::{ChatSyntax, SendAttempt};
use crate::{Invalid, Link, Providers, SendOutcome, ServiceQuota, Verdict, escape};
use hubbub_shared::protocol::error::FaultySetting;
use serde_json::json;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_API: &str = "https://api.telegram.org";

/// Telegram accepts 4,096 characters.
const MAX_TEXT_BYTES: usize = 4096;

/// A bot may send 20 messages a minute to a group. Those beyond this number are reserved for pages.
const GROUP_SHARE: i64 = 15;

/// The id of the topic "General", which the API accepts only as the absence of a topic.
const GENERAL_TOPIC: u32 = 1;

/// Links are text, because Telegram rejects a message whose button leads to a host such as `nas`.
const SYNTAX: ChatSyntax = ChatSyntax {
    escape: escape::mentions,
    link: |link| escape::mentions(&link.to_text()),
};

struct Telegram {
    /// `None` for the hub's bot.
    endpoint: Option<PostUrl>,
    /// `BOT_TOKEN/`, or an empty string for the hub's bot.
    prefix: String,
    /// A number, or `@` and the name of a public chat.
    chat: String,
    topic: Option<NonZeroU32>,
    /// `?api=URL`, or an empty string.
    options: String,
}

pub(super) fn parse(_scheme: &str, text: &str) -> Parsed {
    let (address, options) = text.split_at(text.find('?').unwrap_or(text.len()));
    let (prefix, chat) = address.split_at(address.find('/').map_or(0, |slash| slash + 1));
    let (chat, topic) = match chat.split_once(':') {
        Some((chat, topic)) => (chat, Some(topic.parse())),
        None => (chat, None),
    };
    let topic = topic
        .transpose()
        .map_err(|_| Invalid::new("the topic in CHAT_ID:TOPIC_ID must be a positive number"))?;
    if chat.parse::<i64>().is_err() && !chat.strip_prefix('@').is_some_and(is_word) {
        return Err(Invalid::new("the chat id must be a number or @NAME"));
    }

    let token = prefix.strip_suffix('/');
    let api = match options.strip_prefix("?api=") {
        Some(_) if token.is_none() => return Err(Invalid::new("?api=URL needs a bot token")),
        Some(url) if url.contains("://") => url.to_owned(),
        Some(encoded) => percent_decode(encoded),
        None if options.is_empty() => DEFAULT_API.to_owned(),
        None => {
            return Err(Invalid::new(
                "the only option is ?api=URL, and a topic is written CHAT_ID:TOPIC_ID",
            ));
        }
    };

    Ok(Arc::new(Telegram {
        endpoint: token.map(|token| bot_endpoint(&api, token)).transpose()?,
        prefix: prefix.to_owned(),
        chat: chat.to_owned(),
        topic: topic.filter(|id: &NonZeroU32| id.get() != GENERAL_TOPIC),
        options: options.to_owned(),
    }))
}

/// Returns the URL at which the bot with this token sends messages.
pub(crate) fn bot_endpoint(api: &str, token: &str) -> Result<PostUrl, Invalid> {
    let (bot, secret) = token.split_once(':').unwrap_or_default();
    if bot.parse::<u64>().is_err() || !is_word(secret) {
        return Err(Invalid::new(
            "the bot token must be a number, a colon and a secret",
        ));
    }
    let endpoint = PostUrl::parse(api)?.join(&format!("bot{token}/sendMessage"));
    Ok(endpoint.with_secret(secret))
}

impl Telegram {
    /// Appends the topic, if there is one, to a chat id.
    fn address(&self, chat: &str) -> String {
        match self.topic {
            Some(topic) => format!("{chat}:{topic}"),
            None => chat.to_owned(),
        }
    }
}

impl Notifier for Telegram {
    fn send(&self, attempt: &SendAttempt<'_>) -> Result<SendOutcome, SendOutcome> {
        let endpoint = match &self.endpoint {
            Some(endpoint) => endpoint,
            None => &attempt.context.providers.api("telegram")?.endpoint,
        };
        // Without a `parse_mode`, Telegram interprets only mentions and visible URLs.
        let mut body = json!({
            "chat_id": self.chat.parse::<i64>().map_or_else(|_| json!(self.chat), |id| json!(id)),
            "text": attempt.chat_text(MAX_TEXT_BYTES, &SYNTAX),
            "disable_notification": attempt.notification.is_silent(),
            "link_preview_options": { "is_disabled": true },
        });
        if let Some(topic) = self.topic {
            body["message_thread_id"] = json!(topic);
        }
        let content = attempt.notification.content();
        let picture = content.picture().and_then(Link::public_url);
        let preview = picture.map(|url| json!({ "url": url, "prefer_large_media": true }));
        let pictures = Vec::from_iter(preview.map(|it| ("link_preview_options", it)));
        let mut response = attempt.post_with_pictures(endpoint, &body, pictures)?;

        // A group gets a new id when it becomes a supergroup.
        let new_chat = response
            .json_field("/parameters/migrate_to_chat_id")
            .and_then(|id| id.as_i64());
        if let Some(chat) = new_chat
            && response.status.is_client_error()
        {
            let address = self.address(&chat.to_string());
            return Ok(SendOutcome {
                moved_to: Some(format!("telegram:{}{address}{}", self.prefix, self.options)),
                ..response.with_verdict(Verdict::Retry(None))
            });
        }

        response.read_retry_after("/parameters/retry_after");
        let description = response.json_text("/description").unwrap_or_default();
        Ok(match response.status.as_u16() {
            401 | 404 => response.refusal(FaultySetting::Secret),
            // The person has not started the bot or has blocked it, or it has left the group.
            403 => response.refusal(FaultySetting::To),
            400 if description.ends_with("chat not found") => response.refusal(FaultySetting::To),
            _ => response.outcome(),
        })
    }

    fn masked(&self) -> String {
        let chat = self.address(&self.chat);
        match &self.endpoint {
            Some(_) if self.options.is_empty() => format!("telegram:…/{chat}"),
            Some(endpoint) => format!("telegram:…/{chat}?api={}", endpoint.origin()),
            None => format!("telegram:{chat}"),
        }
    }

    fn endpoint(&self) -> Option<&PostUrl> {
        self.endpoint.as_ref()
    }

    fn identity(&self) -> String {
        let bot = self.endpoint().map(PostUrl::identity).unwrap_or_default();
        format!("{bot} {}", self.address(&self.chat.to_ascii_lowercase()))
    }

    fn recipient(&self) -> Option<String> {
        // The ids of groups and channels are negative. All readers of the alert see this name, so it
        // has only the last digits.
        let user = self.chat.parse::<u64>().ok()?;
        Some(format!("Telegram user …{}", user % 10_000))
    }

    fn quotas(&self, _providers: &Providers) -> Vec<ServiceQuota> {
        if self.recipient().is_some() {
            return Vec::new();
        }
        vec![ServiceQuota {
            name: format!("telegram {}", self.chat.to_ascii_lowercase()),
            share: GROUP_SHARE,
            window: Duration::from_mins(1),
        }]
    }
}

fn is_word(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}
