//! Runs one hub command on a connection of its own, and prints the reply.

use hubbub_client::people::QrReply;
use hubbub_client::{Client, Error, Options};
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, print_feedback, print_result};
use hubbub_console::{prompt, qr};
use hubbub_shared::Op;
use hubbub_shared::protocol::command::ArgKind;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// Determines when a command uses the [operator token](hubbub_console::operator).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TokenUse {
    /// Only if the hub requires a login and the user has none.
    User,
    /// Unless the user has a login or a `--name`. For commands whose author the hub records.
    Author,
    /// If it is available, unless the user is logged in to an account.
    PreferAccount,
    /// If it is available. Without it, users can still change what they own.
    PreferOperator,
    /// If it is available. Without it, the user must be logged in.
    Admin,
}

/// A connection that closes once it has printed the reply to a command.
pub(crate) struct Runner<'a> {
    pub globals: &'a Globals,
    pub client: Client,
}

impl<'a> Runner<'a> {
    /// Connects to the hub, and logs in as `role` requires.
    pub(crate) async fn connect(globals: &'a Globals, role: TokenUse) -> Result<Self, Failure> {
        let configure = |options| match role {
            TokenUse::Author => as_author(globals, options),
            _ => options,
        };
        let client = globals.connect_with(OnDisconnect::Exit, configure).await?;

        match role {
            TokenUse::User | TokenUse::Author => {}
            TokenUse::PreferAccount if client.account().is_some() => {}
            TokenUse::PreferAccount | TokenUse::PreferOperator => {
                // If this fails, the hub decides whether the client may run the command.
                globals.prefer_operator(&client).await;
            }
            TokenUse::Admin => globals.login_as_operator(&client).await?,
        }
        Ok(Runner { globals, client })
    }

    /// Runs a command and returns its reply.
    ///
    /// `params` is an object, or `()` for no arguments. Members that are `None` are not sent. If
    /// the hub requires a login and this user runs the server, retries as the operator.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        op: Op,
        params: impl Serialize,
    ) -> Result<T, Failure> {
        let Runner { globals, client } = self;
        let params = present_arguments(op, params);
        match client.command(op.spec().name, &params).await {
            Err(Error::Rejected(error)) if error.requires_login() => {
                let token = globals.local_operator_token(client)?.ok_or(error)?;
                client.login_with_token(&token).await?;
                Ok(client.command(op.spec().name, &params).await?)
            }
            reply => Ok(reply?),
        }
    }

    /// Returns `text` as a QR code for a terminal, or `None` if the hub does not encode it.
    pub(crate) async fn qr_code(&self, text: &str) -> Option<String> {
        let reply: QrReply = self.call(Op::Qr, json!({ "text": text })).await.ok()?;
        Some(qr::render(&reply.rows))
    }

    /// Like [`Self::call`], but prints the reply: verbatim with `--json`, otherwise as its
    /// feedback, with the details that `print` adds.
    pub(crate) async fn print<T: DeserializeOwned>(
        self,
        op: Op,
        params: impl Serialize,
        print: impl FnOnce(&T, &mut Output) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let reply: Box<RawValue> = self.call(op, params).await?;
        print_result(self.globals.json, &reply, |out| {
            print_feedback(out, &parse(&reply)?, |out| print(&parse(&reply)?, out))
        })?;

        // The command succeeded, so an error while closing is irrelevant.
        let _ = self.client.close().await;
        Ok(())
    }

    /// Like [`Self::print`], for a command whose feedback says everything.
    pub(crate) async fn confirm(self, op: Op, params: impl Serialize) -> Result<(), Failure> {
        self.print(op, params, |_: &IgnoredAny, _| Ok(())).await
    }
}

fn parse<T: DeserializeOwned>(reply: &RawValue) -> Result<T, Error> {
    serde_json::from_str(reply.get()).map_err(|error| Error::BadReply(error.to_string()))
}

/// Adjusts `options` for [`TokenUse::Author`].
pub(crate) fn as_author(globals: &Globals, options: Options) -> Options {
    options.prefer_fallback_token(globals.name.is_none())
}

/// Returns an optional secret `argument`, or a line of standard input if it is `-`.
pub(crate) fn read_if_dash(
    argument: Option<String>,
    label: &str,
) -> Result<Option<String>, Failure> {
    match argument.as_deref() {
        Some("-") => Ok(Some(prompt::read_secret(label)?.trim().to_owned())),
        _ => Ok(argument),
    }
}

/// Joins `words` into an optional argument, which is absent if there are none.
pub(crate) fn joined(words: &[String], separator: &str) -> Option<String> {
    (!words.is_empty()).then(|| words.join(separator))
}

/// Returns the members of `params` that are not `null`. A payload is kept even then.
///
/// Panics if the command table does not declare one of the members for `op`.
fn present_arguments(op: Op, params: impl Serialize) -> BTreeMap<String, Box<RawValue>> {
    let json = serde_json::to_string(&params).expect("arguments are serializable");
    let members: Option<_> = serde_json::from_str(&json).expect("arguments are an object");
    let mut members: BTreeMap<String, Box<RawValue>> = members.unwrap_or_default();
    members.retain(|name, value| {
        let arg = op.spec().args.iter().find(|arg| arg.name == name);
        let arg = arg.expect("the command table declares the argument");
        value.get() != "null" || arg.kind == ArgKind::Data
    });
    members
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_is_omitted_unless_it_is_the_payload() {
        let params = json!({ "channel": "ops", "key": null, "data": null });
        let present = present_arguments(Op::Schedule, params);
        assert!(present.keys().eq(["channel", "data"]));
        assert!(present_arguments(Op::Stats, ()).is_empty());
    }

    #[test]
    fn text_is_absent_only_without_words() {
        assert_eq!(joined(&[], " "), None);
        assert_eq!(joined(&[String::new()], " ").as_deref(), Some(""));
        assert_eq!(
            joined(&["a".into(), "b".into()], " ").as_deref(),
            Some("a b")
        );
    }
}
