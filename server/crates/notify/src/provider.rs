//! The operator's accounts with Twilio, Pushover and Telegram, which all people share.

use crate::Invalid;
use crate::endpoint::{PostUrl, percent_decode};
use crate::targets::{bot_endpoint, parse_number};
use std::fmt;
use url::Url;

/// The accounts that the operator has configured.
#[derive(Debug, Clone, Default)]
pub struct Providers {
    pub twilio: Option<Provider>,
    pub pushover: Option<Provider>,
    pub telegram: Option<Provider>,
}

/// The address of a service's API, with the hub's credentials. It is displayed without them.
///
/// The errors of its constructors give an example, and never quote the text.
#[derive(Clone)]
pub struct Provider {
    pub(crate) api: PostUrl,
    /// What a form names as its sender: a phone number for Twilio, and the application's token for
    /// Pushover.
    pub(crate) sender: String,
}

impl Provider {
    /// Parses `https://SID:TOKEN@api.twilio.com?from=+12025550100`.
    pub fn twilio(text: &str) -> Result<Provider, Invalid> {
        let parse = || {
            let mut url = Url::parse(text).ok()?;
            let from = percent_decode(url.query()?.strip_prefix("from=")?);
            url.set_query(None);
            if !is_token(url.username()) || url.password().is_none() {
                return None;
            }
            let account = format!("2010-04-01/Accounts/{}", url.username());
            Some(Provider {
                api: PostUrl::parse(url.as_str()).ok()?.join(&account),
                sender: parse_number(&from).ok()?,
            })
        };
        parse().ok_or_else(|| expected("https://SID:TOKEN@api.twilio.com?from=+12025550100"))
    }

    /// Parses `https://APP_TOKEN@api.pushover.net`.
    pub fn pushover(text: &str) -> Result<Provider, Invalid> {
        let parse = || {
            let (api, token) = split_token(text).filter(|(_, token)| is_token(token))?;
            Some(Provider {
                api: PostUrl::parse(&api).ok()?.with_secret(&token),
                sender: token,
            })
        };
        parse().ok_or_else(|| expected("https://APP_TOKEN@api.pushover.net"))
    }

    /// Parses `https://BOT_TOKEN@api.telegram.org`.
    pub fn telegram(text: &str) -> Result<Provider, Invalid> {
        let api = split_token(text).and_then(|(api, token)| bot_endpoint(&api, &token).ok());
        Ok(Provider {
            api: api.ok_or_else(|| expected("https://123456:SECRET@api.telegram.org"))?,
            sender: String::new(),
        })
    }
}

impl fmt::Display for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.api.origin())
    }
}

impl fmt::Debug for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Provider({self})")
    }
}

/// Returns `true` if `text` consists of ASCII letters and digits, so that it is safe in a URL.
pub(crate) fn is_token(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Splits a URL without a query into the URL without its user information, and that information.
fn split_token(text: &str) -> Option<(String, String)> {
    let (scheme, rest) = text.split_once("://")?;
    let (token, host) = rest.split_once('@')?;
    (!host.contains('?')).then(|| (format!("{scheme}://{host}"), percent_decode(token)))
}

fn expected(example: &str) -> Invalid {
    Invalid(format!("expected a URL such as {example}"))
}
