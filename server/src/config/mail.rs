//! The options for sending e-mail and reaching phones.

use super::Resolver;
use hubbub_notify::{Invalid, MailFrom, Provider, Providers, SmtpUrl};
use std::fmt::Display;

impl Resolver {
    /// Returns the mail relay and the sender's address, if they are configured.
    pub(super) fn mail(&mut self) -> Option<(SmtpUrl, MailFrom)> {
        let relay = self.optional("smtp", str::parse);
        let from = self.optional("smtp-from", str::parse);
        if relay.is_some() && !self.is_set("smtp-from") {
            let message = "requires --smtp-from with the sender's address, such as hub@example.org";
            self.reject("smtp", message.to_owned());
        }
        relay.zip(from)
    }

    pub(super) fn providers(&mut self) -> Providers {
        Providers {
            twilio: self.optional("twilio", Provider::twilio),
            pushover: self.optional("pushover", Provider::pushover),
            telegram: self.optional("telegram", Provider::telegram),
        }
    }

    /// Returns the value of an option of outgoing notifications, unless it is `none`.
    pub(super) fn optional<T: Display>(
        &mut self,
        name: &'static str,
        parse: fn(&str) -> Result<T, Invalid>,
    ) -> Option<T> {
        let parse = |text: &str| match text {
            "none" => Ok(None),
            text => parse(text).map(Some).map_err(|error| error.0),
        };
        let display = |value: &Option<T>| value.as_ref().map_or("none".to_owned(), T::to_string);
        self.resolve(name, None, parse, display)
    }
}
