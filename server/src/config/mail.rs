//! The options for sending e-mail.

use super::Resolver;
use hubbub_notify::{Invalid, MailFrom, SmtpUrl};
use std::fmt::Display;
use std::str::FromStr;

impl Resolver {
    /// Returns the mail relay and the sender's address, if they are configured.
    pub(super) fn mail(&mut self) -> Option<(SmtpUrl, MailFrom)> {
        let relay = self.optional("smtp");
        let from = self.optional("smtp-from");
        if relay.is_some() && !self.is_set("smtp-from") {
            let message = "requires --smtp-from with the sender's address, such as hub@example.org";
            self.reject("smtp", message.to_owned());
        }
        relay.zip(from)
    }

    /// Returns the value of an option of outgoing notifications, unless it is `none`.
    pub(super) fn optional<T: FromStr<Err = Invalid> + Display>(
        &mut self,
        name: &'static str,
    ) -> Option<T> {
        let parse = |text: &str| match text {
            "none" => Ok(None),
            text => text.parse().map(Some).map_err(|error: Invalid| error.0),
        };
        let display = |value: &Option<T>| value.as_ref().map_or("none".to_owned(), T::to_string);
        self.resolve(name, None, parse, display)
    }
}
