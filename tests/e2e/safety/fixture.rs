//! Helpers for tests that need accounts.

use hubbub_tests::client::http::Response;
use hubbub_tests::{Client, Encoding, Hub, wait};

pub(crate) const PASSWORD: &str = "correct-horse";

/// Adds the admin account `ann`, and returns the operator connection that added it.
///
/// Once a hub has an account, it denies anonymous access by default.
pub(crate) fn add_admin(hub: &Hub) -> Client {
    let mut operator = hub.operator();
    operator.call("account add ann role=admin").ok();
    operator
}

/// Runs `token create` with these arguments, and returns the secret.
#[track_caller]
pub(crate) fn create_token(issuer: &mut Client, arguments: &str) -> String {
    issuer.call(&format!("token create {arguments}")).json()["token"]
        .as_str()
        .unwrap()
        .to_owned()
}

/// Adds an account with the ACL `rules` and the password [`PASSWORD`], and returns a token for the
/// account.
#[track_caller]
pub(crate) fn add_account(operator: &mut Client, name: &str, rules: &str) -> String {
    operator
        .call(&format!("account add {name} can={rules} {PASSWORD}"))
        .ok();
    create_token(operator, name)
}

/// Logs in with a token, or with a name and a password. Returns `None` if the login is rejected.
pub(crate) fn try_login(hub: &Hub, credential: &str) -> Option<Client> {
    let mut client = hub.client(Encoding::Json);
    let is_accepted = client
        .call(&format!("login {credential}"))
        .raw_json()
        .get("ok")
        .is_some();
    is_accepted.then_some(client)
}

/// Logs in, retrying until the credential has propagated to this server.
pub(crate) fn login(hub: &Hub, credential: &str) -> Client {
    wait::until("the login to succeed", || try_login(hub, credential))
}

/// Returns the payloads in a channel's history.
#[track_caller]
pub(crate) fn history(client: &mut Client, channel: &str) -> Vec<String> {
    let reply = client.call(&format!("history {channel}"));
    let messages = reply.json()["messages"].as_array().unwrap();
    messages
        .iter()
        .map(|message| message["data"].as_str().unwrap().to_owned())
        .collect()
}

/// Sends all commands before reading any reply, and asserts that each succeeds.
#[track_caller]
pub(crate) fn pipeline(client: &mut Client, commands: &[impl AsRef<str>]) {
    for command in commands {
        client.send(command.as_ref());
    }
    for command in commands {
        client.reply(command.as_ref()).ok();
    }
}

/// Sends an anonymous HTTP request as if a proxy had forwarded it from `addr`.
pub(crate) fn proxied_request(hub: &Hub, addr: &str, request_line: &str, body: &str) -> Response {
    hub.http(request_line, &[&format!("X-Forwarded-For: {addr}")], body)
}
