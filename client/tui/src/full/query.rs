//! Executes the background queries that [`App`](super::app::App) issues.
//!
//! Failed queries are not retried here. Periodic ones are simply issued again at their next
//! interval.

use super::app::{Query, QueryResult};
use super::model::conversation::Member;
use hubbub_client::reply::{
    ChannelsReply, ClientInfo, ClientsReply, HistoryReply, ServersReply, ServicesReply, TextReply,
    TopicReply,
};
use hubbub_client::{Client, Code, Error};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use std::time::Instant;

/// Executes `query`, returning [`QueryResult::NoData`] on failure. `history_limit` is the number of
/// messages that a history query fetches.
pub(super) async fn run_query(client: Client, query: Query, history_limit: u32) -> QueryResult {
    let result = try_query(&client, &query, history_limit).await;
    result.unwrap_or(QueryResult::NoData(query))
}

async fn try_query(
    client: &Client,
    query: &Query,
    history_limit: u32,
) -> Result<QueryResult, Error> {
    Ok(match query {
        Query::Ping => {
            let start = Instant::now();
            let _: IgnoredAny = command(client, "ping", json!({})).await?;
            QueryResult::Ping(u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX))
        }
        Query::Servers => {
            let reply: ServersReply = command(client, "servers", json!({})).await?;
            let alive = reply
                .servers
                .into_iter()
                .filter(|server| server.state == "alive");
            QueryResult::Servers(alive.map(|server| server.name).collect())
        }
        Query::UserServer(name) => {
            let reply: Result<ClientInfo, Error> =
                command(client, "whois", json!({ "name": name })).await;
            match reply {
                Ok(client) => QueryResult::UserServer(name.clone(), Some(client.server)),
                Err(Error::Rejected(error)) if error.code == Code::NoSuchClient => {
                    QueryResult::UserServer(name.clone(), None)
                }
                Err(error) => return Err(error),
            }
        }
        Query::Members(channel) => {
            let reply: ClientsReply = command(client, "who", json!({ "channel": channel })).await?;
            let members = reply
                .clients
                .iter()
                .map(|c| Member::new(&c.name, &c.server))
                .collect();
            QueryResult::Members(channel.clone(), members)
        }
        Query::Topic(channel) => {
            let reply: TopicReply = command(client, "topic", json!({ "channel": channel })).await?;
            QueryResult::Topic(channel.clone(), reply)
        }
        Query::History(channel) => {
            let args = json!({ "channel": channel, "limit": history_limit });
            match command::<HistoryReply>(client, "history", args).await {
                Ok(reply) => QueryResult::History(channel.clone(), reply.messages),
                Err(Error::Rejected(error)) if error.code == Code::Storage => {
                    QueryResult::HistoryUnavailable(channel.clone())
                }
                Err(error) => return Err(error),
            }
        }
        Query::Channels => {
            let reply: ChannelsReply = command(client, "channels", json!({})).await?;
            QueryResult::Channels(
                reply
                    .channels
                    .into_iter()
                    .map(|channel| channel.name)
                    .collect(),
            )
        }
        Query::Clients => {
            let reply: ClientsReply = command(client, "clients", json!({})).await?;
            QueryResult::Clients(
                reply
                    .clients
                    .into_iter()
                    .map(|client| client.name)
                    .collect(),
            )
        }
        Query::Services => {
            let reply: ServicesReply = command(client, "services", json!({})).await?;
            QueryResult::Services(
                reply
                    .services
                    .into_iter()
                    .map(|service| service.name)
                    .collect(),
            )
        }
        Query::SetAway(text) => {
            let info: ClientInfo = command(client, "whoami", json!({})).await?;
            // The away status is stored as the client's `welcome` text. Ignore an error here: the
            // command may have taken effect anyway, so the caller needs the previous text in order
            // to restore it later.
            let _: Result<TextReply, Error> =
                command(client, "welcome", json!({ "text": text })).await;
            QueryResult::AwaySet {
                text: text.clone(),
                previous_welcome: info.welcome.unwrap_or_default(),
            }
        }
        Query::SetWelcome(text) => {
            let _: TextReply = command(client, "welcome", json!({ "text": text })).await?;
            QueryResult::NoData(query.clone())
        }
    })
}

async fn command<T: DeserializeOwned>(client: &Client, op: &str, args: Value) -> Result<T, Error> {
    client.command(op, args).await
}
