//! Executes the background queries that [`App`](super::app::App) issues.
//!
//! Failed queries are not retried here.

use super::app::{CountRequest, CountScope, HubQuery, PageRequest, QueryResult};
use super::model::conversation::Participant;
use super::model::paging::{PageBounds, PageSpec};
use crate::account::{find_person, resolve_channel_argument};
use crate::upload::LocalFile;
use hubbub_client::conversation::ConversationsReply;
use hubbub_client::people::MembersReply;
use hubbub_client::reply::{
    ChannelsReply, ClientInfo, ClientsReply, HistoryReply, RetainedInfo, RetainedReply,
    SearchReply, ServersReply, ServicesReply, TextReply, TopicReply,
};
use hubbub_client::{Client, Code, Error, Message, Since};
use hubbub_console::render::{label_direct_channels, update_alerts};
use hubbub_console::units::format_bytes;
use hubbub_shared::clock;
use hubbub_shared::encoding::json as wire;
use hubbub_shared::encoding::terminal;
use hubbub_shared::protocol::conversation::NotifyLevel;
use serde::de::IgnoredAny;
use serde_json::json;
use std::collections::HashSet;

/// Maximum size of the displayed part of a retained message: more than a row can show.
const MAX_RETAINED_BYTES: usize = 400;

/// Executes `query`, returning [`QueryResult::Failed`] on failure.
pub(super) async fn run_query(client: Client, query: HubQuery) -> QueryResult {
    let reason = match try_query(&client, &query).await {
        Ok(result) => return result,
        Err(Error::Rejected(error)) if error.code == Code::Storage => {
            Some("database error".to_owned())
        }
        Err(Error::Rejected(error)) => Some(label_direct_channels(&error.message)),
        Err(Error::Timeout { .. } | Error::Disconnected { .. }) => None,
        Err(error) => Some(error.to_string()),
    };
    QueryResult::Failed(query, reason)
}

async fn try_query(client: &Client, query: &HubQuery) -> Result<QueryResult, Error> {
    Ok(match query {
        HubQuery::Ping => {
            let start = clock::now();
            let _: IgnoredAny = client.command("ping", ()).await?;
            QueryResult::Ping(u64::try_from(clock::since(start).as_micros()).unwrap_or(u64::MAX))
        }
        HubQuery::Servers => {
            let reply: ServersReply = client.command("servers", ()).await?;
            let servers = reply.servers.into_iter();
            let alive = servers.filter(|server| server.state == "alive");
            QueryResult::Servers(alive.map(|server| server.name).collect())
        }
        HubQuery::UserServer(name) => {
            let args = json!({ "name": name });
            let server = match client.command::<ClientInfo>("whois", args).await {
                Ok(client) => Some(client.server),
                Err(Error::Rejected(error)) if error.code == Code::NoSuchClient => None,
                Err(error) => return Err(error),
            };
            QueryResult::UserServer(name.clone(), server)
        }
        HubQuery::Members(channel) => {
            QueryResult::Members(channel.clone(), members(client, channel).await?)
        }
        HubQuery::Topic(channel) => {
            let args = json!({ "channel": channel });
            let reply: TopicReply = client.command("topic", args).await?;
            QueryResult::Topic(channel.clone(), reply)
        }
        HubQuery::Retained(channel) => {
            let args = json!({ "match": channel });
            let reply: RetainedReply = client.command("retained", args).await?;
            QueryResult::Retained(channel.clone(), reply.retained.first().map(retained_text))
        }
        HubQuery::History(request) => {
            let (mut messages, bounds) = history_page(client, request).await?;
            update_alerts(client, &mut messages).await;
            QueryResult::History(request.clone(), messages, bounds)
        }
        HubQuery::Counts(request) => {
            QueryResult::Counts(request.clone(), counts(client, request).await?)
        }
        HubQuery::Add {
            channel,
            notify,
            read,
        } => {
            let notify = notify.map_or(NotifyLevel::UNMUTED, NotifyLevel::as_str);
            let args =
                json!({ "action": "add", "channel": channel, "notify": notify, "read": read });
            QueryResult::Added(channel.clone(), client.command("conversation", args).await?)
        }
        HubQuery::Remove(channel) => {
            let args = json!({ "action": "remove", "channel": channel });
            let _: IgnoredAny = client.command("conversation", args).await?;
            QueryResult::Done
        }
        HubQuery::MarkRead(channel, id) => {
            client.mark_read(channel, Some(*id)).await?;
            QueryResult::Done
        }
        HubQuery::Search(serial, args) => {
            let mut resolved = args.clone();
            resolve_channel_argument(client, &mut resolved).await?;
            let mut page: SearchReply = client.command("search", resolved).await?;
            update_alerts(client, &mut page.messages).await;
            QueryResult::Search(*serial, page)
        }
        HubQuery::Person(name) => {
            QueryResult::Person(name.clone(), find_person(client, name).await?)
        }
        HubQuery::People => QueryResult::People(client.people(None).await?.people),
        HubQuery::PreviewFile { path, args, label } => QueryResult::FilePreview {
            args: args.clone(),
            label: label.clone(),
            file: LocalFile::read(path)
                .map(|file| (file.summary(), file.preview()))
                .map_err(|failure| failure.message),
        },
        HubQuery::Channels => {
            let reply: ChannelsReply = client.command("channels", ()).await?;
            QueryResult::Channels(reply.channels)
        }
        HubQuery::Clients => {
            let reply: ClientsReply = client.command("clients", ()).await?;
            let names = reply.clients.into_iter().map(|client| client.name);
            QueryResult::Clients(names.collect())
        }
        HubQuery::Services => {
            let reply: ServicesReply = client.command("services", ()).await?;
            let names = reply.services.into_iter().map(|service| service.name);
            QueryResult::Services(names.collect())
        }
        HubQuery::SetAway(text) => {
            let info: ClientInfo = client.command("whoami", ()).await?;
            // The away status is stored as the client's `welcome` text. Ignore an error here: the
            // command may have taken effect anyway, so the caller needs the previous text in order
            // to restore it later.
            let args = json!({ "text": text });
            let _: Result<TextReply, Error> = client.command("welcome", args).await;
            QueryResult::AwaySet {
                text: text.clone(),
                previous_welcome: info.welcome.unwrap_or_default(),
            }
        }
        HubQuery::SetWelcome(text) => {
            let args = json!({ "text": text });
            let _: TextReply = client.command("welcome", args).await?;
            QueryResult::Done
        }
    })
}

/// Lists the subscribers of `channel`, and the accounts that follow it without being subscribed.
async fn members(client: &Client, channel: &str) -> Result<Vec<Participant>, Error> {
    let args = json!({ "channel": channel });
    let ClientsReply { clients, .. } = client.command("who", args.clone()).await?;
    let mut members: Vec<Participant> = clients
        .iter()
        .map(|c| Participant::new(&c.name, &c.server))
        .collect();

    if client.account().is_some()
        && let Ok(accounts) = client.command::<MembersReply>("members", args).await
    {
        let present: HashSet<&String> = clients
            .iter()
            .map(|c| c.account.as_ref().unwrap_or(&c.name))
            .collect();
        let absent = accounts
            .members
            .iter()
            .filter(|name| !present.contains(name));
        members.extend(absent.map(|name| Participant::new(name, "")));
    }
    Ok(members)
}

fn retained_text(retained: &RetainedInfo) -> String {
    let data = match &retained.data {
        Some(data) if !retained.headers.is_base64() => data,
        _ => return format!("(binary, {})", format_bytes(retained.bytes)),
    };
    let text = wire::parse_string(data.get()).unwrap_or(data.get().into());
    terminal::render(&text[..text.floor_char_boundary(MAX_RETAINED_BYTES)]).into_owned()
}

async fn counts(client: &Client, request: &CountRequest) -> Result<ConversationsReply, Error> {
    match &request.scope {
        CountScope::Account => client.conversations(None).await,
        CountScope::One(channel) => client.conversations(Some(channel)).await,
        CountScope::Markers => {
            let args = json!({ "markers": request.markers });
            client.command("conversations", args).await
        }
    }
}

async fn history_page(
    client: &Client,
    request: &PageRequest,
) -> Result<(Vec<Message>, PageBounds), Error> {
    let channel = request.channel.as_str();
    let limit = request.limit;
    let before = |id: Option<_>, limit| client.history_before(channel, id.map(Since::from), limit);
    let after = |id| client.history_after(channel, id, limit);
    let (older, newer) = match request.page {
        PageSpec::Latest => match before(None, limit).await {
            // The hub has no database, or fails to save the newest messages. In the latter case,
            // older pages remain available.
            Err(Error::Rejected(_)) => {
                let args = json!({ "channel": channel, "limit": limit });
                let newest: HistoryReply = client.command("history", args).await?;
                let older = match newest.messages.first().and_then(|message| message.id) {
                    Some(first) => before(Some(first), limit).await.unwrap_or_default(),
                    None => HistoryReply::default(),
                };
                (older, newest)
            }
            page => (page?, HistoryReply::default()),
        },
        PageSpec::Before(id) => (before(Some(id), limit).await?, HistoryReply::default()),
        PageSpec::After(id) => (HistoryReply::default(), after(id).await?),
        PageSpec::Around(id) => {
            let newer = after(id).await?;
            let first = newer.messages.first().and_then(|message| message.id);
            match before(first, limit / 4).await {
                Err(Error::Rejected(_)) => (HistoryReply::default(), newer),
                context => (context?, newer),
            }
        }
    };

    let bounds = PageBounds {
        older: older.older,
        newer: newer.until,
        expired: older.expired,
    };
    let messages = older.messages.into_iter().chain(newer.messages);
    Ok((messages.collect(), bounds))
}
