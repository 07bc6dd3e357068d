//! A hub of one or two servers with accounts.

use hubbub_tests::hub::Builder;
use hubbub_tests::{Client, Encoding, Hub, Storage, settle};
use serde_json::{Value, json};

/// The servers of a hub, which has an admin named `root`.
pub(crate) struct Team {
    pub servers: Vec<Hub>,
    /// The operator's connection to the first server.
    pub operator: Client,
}

impl Team {
    /// Starts `count` connected servers on `storage`.
    pub(crate) fn start(storage: &Storage, count: usize) -> Team {
        Team::start_with(storage, count, |builder| builder)
    }

    /// Like [`Team::start`], but `configure` changes the options of each server.
    pub(crate) fn start_with(
        storage: &Storage,
        count: usize,
        configure: impl Fn(Builder) -> Builder,
    ) -> Team {
        let start = |name: &&str| configure(server(storage, name)).start();
        let servers: Vec<_> = ["alpha", "beta"][..count].iter().map(start).collect();
        settle(&servers);

        let operator = servers[0].operator();
        let mut team = Team { servers, operator };
        team.run("account add root role=admin");
        team
    }

    /// Runs a command as the operator, and returns the reply.
    #[track_caller]
    pub(crate) fn run(&mut self, command: &str) -> Value {
        self.operator.call(command).json().clone()
    }

    /// Creates an ordinary member, and returns a connection of theirs to the first server.
    #[track_caller]
    pub(crate) fn add(&mut self, name: &str) -> Client {
        self.run(&format!("account add {name} role=member can=read-write=>"));
        self.login(name, 0)
    }

    /// Creates a token. `arguments` are an account's name and any options.
    #[track_caller]
    pub(crate) fn token(&mut self, arguments: &str) -> String {
        text(&self.run(&format!("token create {arguments}"))["token"])
    }

    /// Connects to a server with a new [`Team::token`]. Live messages include their ids.
    #[track_caller]
    pub(crate) fn login(&mut self, arguments: &str, server: usize) -> Client {
        let token = self.token(arguments);
        let mut client = self.servers[server].client(Encoding::Json);
        let hello = json!({"op": "hello", "token": token, "ids": true});
        client.call_json(hello).ok();
        client
    }
}

/// Returns a builder for a server that joins the other servers on `storage`. The first must be
/// named `alpha`; it has the data directory that contains an SQLite database.
pub(crate) fn server(storage: &Storage, name: &str) -> Builder {
    let builder = storage.hub_named(name).run_dir(&storage.path().join("run"));
    if name == "alpha" {
        builder
    } else {
        builder.data_dir(&storage.path().join(name))
    }
}

/// Publishes a message, and returns its id.
#[track_caller]
pub(crate) fn publish(client: &mut Client, channel: &str, data: &str) -> String {
    let command = json!({"op": "publish", "channel": channel, "data": data});
    text(&client.call_json(command).json()["id"])
}

/// Returns the payloads of the `messages` in a reply, which must be strings.
#[track_caller]
pub(crate) fn texts(reply: &Value) -> Vec<String> {
    let messages = reply["messages"].as_array().unwrap();
    messages
        .iter()
        .map(|message| text(&message["data"]))
        .collect()
}

#[track_caller]
pub(crate) fn text(value: &Value) -> String {
    let text = value.as_str();
    text.unwrap_or_else(|| panic!("not a string: {value}"))
        .to_owned()
}
