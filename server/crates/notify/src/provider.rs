//! Providers: the hub's mail relay, and its accounts with Twilio, Pushover and Telegram.

use crate::endpoint::{PostUrl, percent_decode};
use crate::smtp::{SmtpUrl, parse_sender};
use crate::targets::{bot_endpoint, parse_number};
use crate::{Invalid, Target};
use hubbub_shared::protocol::error::{FaultySetting, ProtocolError};
use hubbub_shared::protocol::limits::MAX_SHORT_TEXT_BYTES;
use lettre::message::Mailbox;
use std::collections::BTreeMap;
use url::Url;

/// The providers that an admin has set, by kind.
#[derive(Clone, Default)]
pub struct Providers(pub BTreeMap<String, Provider>);

/// A service, with the hub's credentials for it.
#[derive(Clone)]
pub struct Provider {
    /// The address of the service, without secrets.
    pub url: String,
    /// The user name at the mail relay, or the SID of the Twilio account.
    pub user: Option<String>,
    service: Service,
}

#[derive(Clone)]
enum Service {
    Mail(SmtpUrl, Mailbox),
    Api(Api),
}

/// The HTTP API of a service.
#[derive(Clone)]
pub(crate) struct Api {
    pub(crate) endpoint: PostUrl,
    /// The sender in a request's form: a phone number for Twilio, and the application's token for
    /// Pushover.
    pub(crate) sender: String,
}

impl Providers {
    /// Fails if `target` needs a provider that is not set.
    pub fn check(&self, target: &Target) -> Result<(), Invalid> {
        match target.provider() {
            Some(kind) if !self.0.contains_key(kind) => Err(not_set_up(kind)),
            _ => Ok(()),
        }
    }

    /// Returns the address from which the hub sends mail, and to which bounces return.
    pub fn mail_sender(&self) -> Option<&str> {
        Some(self.mail().ok()?.1.email.as_ref())
    }

    /// Returns the mail relay and the sender's address.
    pub(crate) fn mail(&self) -> Result<(&SmtpUrl, &Mailbox), Invalid> {
        match self.0.get("mail").map(|it| &it.service) {
            Some(Service::Mail(url, from)) => Ok((url, from)),
            _ => Err(not_set_up("mail")),
        }
    }

    pub(crate) fn api(&self, kind: &str) -> Result<&Api, Invalid> {
        let provider = self.0.get(kind).ok_or_else(|| not_set_up(kind))?;
        match &provider.service {
            Service::Api(api) => provider.check().map(|()| api),
            Service::Mail(..) => Err(not_set_up(kind)),
        }
    }
}

impl Provider {
    /// Parses the settings of a provider. Only `mail` and `twilio` have a sender, `from`.
    ///
    /// # Errors
    ///
    /// Fails if the settings are malformed. The error gives an example, and never quotes them.
    pub fn parse(kind: &str, url: &str, from: Option<&str>) -> Result<Provider, ProtocolError> {
        let is_unusable =
            |text: &str| text.len() > MAX_SHORT_TEXT_BYTES || text.contains(char::is_control);
        if is_unusable(url) || from.is_some_and(is_unusable) {
            return Err(ProtocolError::bad_argument(format!(
                "a setting can have at most {MAX_SHORT_TEXT_BYTES} characters, and no control characters"
            )));
        }

        match (kind, from) {
            ("mail", _) => {
                let url: SmtpUrl = url.parse()?;
                Ok(Provider {
                    url: url.to_string(),
                    user: url.user().map(str::to_owned),
                    service: Service::Mail(url, parse_sender(from.unwrap_or_default())?),
                })
            }
            ("twilio", _) => {
                let number = from.unwrap_or_default().replace(' ', "");
                let number = parse_number(&number).map_err(|problem| {
                    let message = format!("the sender must be your Twilio number; {problem}");
                    ProtocolError::bad_argument(message).about(FaultySetting::From)
                })?;
                twilio(url, number).ok_or_else(|| expected("https://SID:TOKEN@api.twilio.com"))
            }
            (_, Some(_)) => Err(ProtocolError::bad_argument(
                "only mail and twilio have a sender",
            )),
            ("pushover", _) => {
                pushover(url).ok_or_else(|| expected("https://APP_TOKEN@api.pushover.net"))
            }
            _ => telegram(url).ok_or_else(|| expected("https://123456:SECRET@api.telegram.org")),
        }
    }

    /// Fails if a Twilio API key stands in the place of the account, which 0.3.0 could store.
    pub fn check(&self) -> Result<(), Invalid> {
        match (&self.service, &self.user) {
            (Service::Api(_), Some(account)) if account.starts_with("SK") => Err(Invalid::new(
                "an API key also needs the Account SID, which starts with AC, as in \
                 https://KEY_SID:SECRET@api.twilio.com/ACCOUNT_SID",
            )),
            _ => Ok(()),
        }
    }

    fn with_api(endpoint: PostUrl, sender: String) -> Provider {
        Provider {
            url: endpoint.origin(),
            user: None,
            service: Service::Api(Api { endpoint, sender }),
        }
    }
}

/// Parses a URL whose user name is the account, unless its path ends with one.
fn twilio(text: &str, number: String) -> Option<Provider> {
    let url = Url::parse(text).ok()?;
    let (api, account) = match text.trim_end_matches('/').rsplit_once('/') {
        Some((api, last)) if last.starts_with("AC") && is_token(last) => (api, last),
        _ => (text, url.username()),
    };
    if !is_token(url.username()) || url.password().is_none() || url.query().is_some() {
        return None;
    }

    let api = PostUrl::parse(api.trim_end_matches("/2010-04-01/Accounts")).ok()?;
    Some(Provider {
        user: Some(account.to_owned()),
        ..Provider::with_api(api.join(&format!("2010-04-01/Accounts/{account}")), number)
    })
}

fn pushover(text: &str) -> Option<Provider> {
    let (api, token) = split_token(text).filter(|(_, token)| is_token(token))?;
    let endpoint = PostUrl::parse(&api).ok()?.with_secret(&token);
    Some(Provider::with_api(endpoint, token))
}

fn telegram(text: &str) -> Option<Provider> {
    let (api, token) = split_token(text)?;
    let endpoint = bot_endpoint(&api, &token).ok()?;
    Some(Provider::with_api(endpoint, String::new()))
}

fn not_set_up(kind: &str) -> Invalid {
    Invalid(format!(
        "the provider {kind} is not set up; an admin can do that under Admin, Mail and phone"
    ))
}

/// Returns `true` if `text` consists of ASCII letters and digits, so that it is safe in a URL.
pub(crate) fn is_token(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Splits a URL without a query into the URL without its user information, and that information.
fn split_token(text: &str) -> Option<(String, String)> {
    let mut url = Url::parse(text).ok().filter(|url| url.query().is_none())?;
    let token = match url.password() {
        Some(password) => format!("{}:{password}", url.username()),
        None => url.username().to_owned(),
    };
    url.set_username("").and(url.set_password(None)).ok()?;
    Some((url.into(), percent_decode(&token)))
}

fn expected(example: &str) -> ProtocolError {
    ProtocolError::bad_argument(format!("expected a URL such as {example}"))
}
