//! The workloads, and the accounts, routes and sessions that they need.
//!
//! Channels under `durable`, `alerts` and `beats` are durable. The others are not.

mod churn;
mod conversations;
mod delivery;
mod faults;
mod http;
mod legacy;
mod mqtt;
mod native;
mod nats;
mod publishers;

use crate::ledger::tag;
use crate::worker::{Role, Run, Worker};
use fastrand::Rng;
use futures::executor::block_on;
use hubbub_client::{Error, Options};
use hubbub_tests::{Client, Encoding, wait};
use std::sync::Arc;
use std::time::Duration;

/// How long auditors wait before they look for stored data. Data that was acknowledged just before
/// a restart is thus read after it.
const AUDIT_DELAY: Duration = Duration::from_secs(20);

const PASSWORD: &str = "correct-horse-battery";

/// An access token for each account.
struct Tokens {
    admin: String,
    /// A member that publishes.
    ann: String,
    /// A member that is offline half of the time.
    bob: String,
    /// A member that creates channels without end. Their eviction spares those of other accounts.
    visitor: String,
}

/// Starts workloads.
struct Spawner<'a> {
    run: &'a Arc<Run>,
    tokens: Arc<Tokens>,
    rng: &'a mut Rng,
}

impl Spawner<'_> {
    fn spawn(
        &mut self,
        name: &str,
        role: Role,
        mut session: impl FnMut(&mut Worker, &Tokens) + Send + 'static,
    ) {
        let tokens = self.tokens.clone();
        self.run.spawn(name, role, self.rng.fork(), move |worker| {
            session(worker, &tokens);
        });
    }
}

/// Configures the hub through the `operator`'s connection, and starts all workloads.
pub(crate) fn start(run: &Arc<Run>, operator: &mut Client, rng: &mut Rng) {
    let mut add_account = |name: &str, role: &str| {
        operator
            .call(&format!("account add {name} role={role} {PASSWORD}"))
            .ok();
        let reply = operator.call(&format!("token create {name}"));
        string(&reply.json()["token"]).to_owned()
    };
    let tokens = Arc::new(Tokens {
        admin: add_account("admin", "admin"),
        ann: add_account("ann", "member"),
        bob: add_account("bob", "member"),
        visitor: add_account("visitor", "member"),
    });

    // Groups, sessions and routes must exist before the publishers start.
    let spawner = &mut Spawner { run, tokens, rng };
    native::start(spawner, operator);
    delivery::start(spawner, operator);
    faults::start(spawner, operator);
    mqtt::start(spawner);
    nats::start(spawner);
    http::start(spawner);
    legacy::start(spawner, operator);
    conversations::start(spawner, operator);
    churn::start(spawner);
    publishers::start(spawner);
}

impl Worker {
    /// Connects to the session's server and logs in.
    fn client(&self, encoding: Encoding, token: &str) -> Client {
        let mut client = Client::connect(self.addrs().client, encoding);
        client.call(&format!("login {token}")).ok();
        client
    }

    /// Connects the client library to the session's server. It fails over to the others.
    fn library(&self, scheme: &str, token: &str) -> hubbub_client::Client {
        let options = Options::new(format!("{scheme}{}", self.addrs().client))
            .token(token)
            .fingerprint_verifier(|_, _| true)
            .follow_redirects(false)
            .direct_messages(false)
            .command_timeout(wait::DEFAULT_TIMEOUT);
        complete(options.connect())
    }

    /// Returns a payload of about 100 bytes with the tag of `id`. Some words recur, some are new.
    fn payload(&mut self, id: u64) -> String {
        let build = self.rng.u32(..100);
        let commit = self.rng.u64(..);
        format!(
            "{} reports that build {build} of commit {commit:x} passed all tests on the main branch",
            tag(id)
        )
    }
}

/// Runs an operation of the client library. Panics if it fails, as the harness's clients do.
fn complete<T>(operation: impl Future<Output = Result<T, Error>>) -> T {
    block_on(operation).unwrap_or_else(|error| panic!("{error}"))
}

fn string(value: &serde_json::Value) -> &str {
    let text = value.as_str();
    text.unwrap_or_else(|| panic!("expected a string, got {value}"))
}

fn array(value: &serde_json::Value) -> &[serde_json::Value] {
    let items = value.as_array();
    items.unwrap_or_else(|| panic!("expected an array, got {value}"))
}
