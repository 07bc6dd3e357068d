//! Where reports go, and one attempt to send one there.

use super::report::{Outcome, Report};
use crate::channel_args;
use hubbub_client::reply::{LookupReply, PublishedReply};
use hubbub_client::{Client, Error, Options};
use hubbub_console::connect::{Globals, cluster_addresses};
use hubbub_console::exit::Failure;
use hubbub_shared::message::alert::{HEARTBEAT, KEY, RUN_ID};
use hubbub_shared::message::run::RUN;
use hubbub_shared::names::{is_topic, validate_channel_name};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use url::{Position, Url};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Destination {
    /// A channel's name, or an MQTT topic.
    Channel(String),
    /// A monitor's ping URL, which is a secret.
    PingUrl(String),
}

/// Which results are later than the one that is being sent.
#[derive(Clone, Copy, Default)]
pub(super) struct Later {
    /// There is one for the same destination, which supersedes it for a monitor.
    pub at_destination: bool,
    /// One of those is of the same job.
    pub of_job: bool,
}

impl Destination {
    /// Reads an argument, without asking the hub. A URL also selects the hub in `globals`.
    pub(super) async fn parse(globals: &mut Globals, text: &str) -> Result<Destination, Failure> {
        if !text.contains("://") || text.starts_with('#') {
            if !is_topic(text) {
                validate_channel_name(text).map_err(|error| Failure::usage(error.message))?;
            }
            return Ok(Destination::Channel(text.to_owned()));
        }
        if let Ok(url) = Url::parse(text)
            && matches!(url.scheme(), "http" | "https")
            && url.path().contains("/ping/")
        {
            globals.server = url.origin().ascii_serialization();
            globals.is_server_explicit = true;
            return Ok(Destination::PingUrl(url.into()));
        }
        let mut channels = channel_args::translate(globals, &[text.to_owned()]).await?;
        let channel = channels.remove(text).expect("a URL is translated");
        Ok(Destination::Channel(channel))
    }
}

/// A connection to the hub, which opens when it is first needed.
pub(super) struct Connection {
    options: Options,
    client: Option<Client>,
}

impl Connection {
    pub(super) fn new(options: Options) -> Connection {
        Connection {
            options,
            client: None,
        }
    }

    /// Sends a report, and waits until the hub has saved it. The hub recognizes a retry.
    pub(super) async fn send(&mut self, report: &Report, later: Later) -> Result<(), Error> {
        match &report.destination {
            Destination::PingUrl(url) => {
                let target = ping_target(url, report, later)?;
                self.options.ping_monitor(&target, &report.text(None)).await
            }
            Destination::Channel(name) => {
                let client = match &self.client {
                    Some(client) => client,
                    None => self.client.insert(self.options.clone().connect().await?),
                };
                publish(client, name, report, later).await
            }
        }
    }

    /// Returns the [`cluster_addresses`], if the hub has been reached.
    pub(super) fn cluster(&self) -> Option<Vec<String>> {
        self.client.as_ref().map(cluster_addresses)
    }

    pub(super) async fn close(self) {
        if let Some(client) = self.client {
            let _ = client.close().await;
        }
    }
}

/// Returns the kind of ping that reports an outcome.
fn signal(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Running => "start",
        Outcome::Success => "success",
        Outcome::Failure => "fail",
        Outcome::Interrupted => "log",
    }
}

/// Returns the path and the query of the request that sends `report` to a ping URL.
fn ping_target(url: &str, report: &Report, later: Later) -> Result<String, Error> {
    let mut url = Url::parse(url).map_err(|error| Error::BadArgument(error.to_string()))?;
    let suffix = match report.outcome {
        Outcome::Success => "0",
        outcome => signal(outcome),
    };
    url.set_path(&format!("{}/{suffix}", url.path().trim_end_matches('/')));
    url.query_pairs_mut()
        .append_pair("rid", &report.id.to_string())
        .append_pair(RUN, &report.details(later.at_destination).to_json())
        .append_pair("title", &report.title);
    Ok(url[Position::BeforePath..Position::AfterQuery].to_owned())
}

async fn publish(client: &Client, name: &str, report: &Report, later: Later) -> Result<(), Error> {
    let found: LookupReply = client.command("lookup", json!({ "name": name })).await?;
    let is_superseded = later.of_job || later.at_destination && found.has_job_monitor;
    // A ping notifies nobody, also in a channel without a monitor. Only `success` is a sign of life.
    let (priority, ping) = match report.outcome {
        outcome if found.has_job_monitor => ("1", Some(signal(outcome))),
        _ if is_superseded => ("1", Some("log")),
        Outcome::Failure => ("4", None),
        Outcome::Success if report.is_from_terminal => ("3", None),
        Outcome::Success => ("1", Some("success")),
        Outcome::Running | Outcome::Interrupted => ("1", Some("log")),
    };

    // A mention reaches the person who has started the command, whatever they follow.
    let starter = client
        .account()
        .filter(|_| report.is_from_terminal && ping.is_none());

    let id = report.id.to_string();
    let details = report.details(is_superseded).to_json();
    let mut headers = BTreeMap::from([
        ("title", report.title.as_str()),
        ("priority", priority),
        (KEY, &id),
        (RUN, &details),
    ]);
    headers.extend(ping.map(|ping| (HEARTBEAT, ping)));
    if found.has_job_monitor {
        headers.insert(RUN_ID, &id);
    }
    let arguments = json!({
        "channel": found.channel,
        "data": report.text(starter.as_deref()),
        "headers": headers,
        "once": format!("{id}-{}", signal(report.outcome)),
    });
    let published = client.command::<PublishedReply>("publish", arguments);
    published.await.map(drop)
}
