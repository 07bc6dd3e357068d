//! Merges a page of history from this server's cache, the database and the caches of the peers.
//!
//! Flushing the caches first would be simpler. But polling clients would then multiply the disk
//! writes, and nothing could be replayed while the database is down.

use super::page::{HistoryPage, latest_cached};
use super::stored::{ForwardRead, read_latest};
use super::{AFTER, AfterQuery, LATEST, LatestQuery};
use crate::context::{Caller, OwnedCall, Result, Server, SqlResult};
use hubbub_broker::ReadStart;
use hubbub_cluster::rpc::{Responses, Targets};
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::{Pattern, is_server_local};
use hubbub_shared::protocol::error::Code;
use hubbub_store::Reader;
use hubbub_store::journal::{self, Span};
use hubbub_store::messages::{channels, history};
use hubbub_store::{READ_TIMEOUT, read_error};
use std::sync::atomic::Ordering;
use std::time::Instant;

/// The name of the database in a list of sources that did not respond. Server names have no spaces.
pub(crate) const DATABASE_SOURCE: &str = "the database";

/// A page of history from all sources.
pub(crate) struct MergedPage {
    pub page: HistoryPage,
    /// The names of the peers that did not respond.
    pub missing: Vec<String>,
    /// Whether the database could not be read, or the page of a peer could not be decoded.
    pub has_failed: bool,
}

/// Returns `true` if no peer can have unsaved messages for `patterns`.
fn is_fully_stored(server: &Server, patterns: &[Pattern]) -> bool {
    patterns.iter().all(|pattern| {
        let name = pattern.as_str();
        !pattern.has_wildcards()
            && (is_server_local(name) || server.channel_sync.is_fully_stored(name))
    })
}

/// Returns the peers that may have unsaved messages for `patterns`.
fn sources(server: &Server, patterns: &[Pattern]) -> Targets {
    if is_fully_stored(server, patterns) {
        Targets::default()
    } else {
        server.cluster.all_targets()
    }
}

/// Merges `cached` with the result of the database query `stored`, and with the pages of the peers.
/// The query receives this server's number.
async fn read<Q>(
    call: &OwnedCall,
    patterns: &[Pattern],
    cached: HistoryPage,
    stored: Option<Q>,
    remote: impl Future<Output = Responses<HistoryPage>>,
) -> MergedPage
where
    Q: FnOnce(&mut dyn Reader, u16) -> SqlResult<HistoryPage> + Clone + Send + 'static,
{
    let server = &call.server;
    let (Some(query), true) = (stored, server.has_shared_database()) else {
        return merge(cached, Ok(HistoryPage::default()), remote.await);
    };
    // The cache may not have received the commit that created the channel yet.
    let uncached = match patterns {
        [channel] if !cached.is_known => Some(channel.to_string()),
        _ => None,
    };
    let stored = read_stored(call, query.clone(), uncached.clone());
    let (mut stored, mut remote) = futures::join!(stored, remote);

    // The acknowledged messages of a server that has not responded may be only in its journal.
    if let Ok((_, journals)) = &stored
        && !is_fully_stored(server, patterns)
        && (journals.iter()).any(|span| server.store.is_orphaned(span, &remote.origins))
    {
        let recovery = server.store.recover_journals(&remote.origins);
        match with_deadline(clock::now() + READ_TIMEOUT, recovery).await {
            Ok(()) => stored = read_stored(call, query, uncached).await,
            Err(_) => remote.missing.push(DATABASE_SOURCE.to_owned()),
        }
    }
    merge(cached, stored.map(|(page, _)| page), remote)
}

fn merge(
    cached: HistoryPage,
    stored: Result<HistoryPage>,
    remote: Responses<HistoryPage>,
) -> MergedPage {
    let is_undecodable = remote
        .error
        .is_some_and(|error| error.code == Code::Internal);
    MergedPage {
        has_failed: stored.is_err() || is_undecodable,
        page: HistoryPage::merge([cached].into_iter().chain(stored).chain(remote.results)),
        missing: remote.missing,
    }
}

/// Runs `query`, and also finds out whether the channel `uncached` exists, and which servers have
/// a journal. Fails with `storage`.
async fn read_stored<Q>(
    call: &OwnedCall,
    query: Q,
    uncached: Option<String>,
) -> Result<(HistoryPage, Vec<Span>)>
where
    Q: FnOnce(&mut dyn Reader, u16) -> SqlResult<HistoryPage> + Send + 'static,
{
    let server = &call.server;
    let number = server.store.server;
    let is_failing = server.is_history_failing.clone();
    let client = call.client.clone();
    let page = server.store.scan(client.tenant().id, move |reader| {
        // A canceled read stays queued. Holding its client keeps the connection charged to its
        // quota, which bounds the number of such reads.
        let _client = client;
        // The journals come first, so that a concurrent recovery cannot hide a message from both.
        let result = journal::spans(reader).and_then(|journals| {
            let mut page = query(reader, number)?;
            if let Some(channel) = &uncached {
                page.is_known =
                    !page.messages.is_empty() || channels::get(reader, channel)?.is_used();
            }
            Ok((page, journals))
        });
        // A refusal means that the read was canceled.
        let failure = (result.as_ref().err()).filter(|error| error.refusal().is_none());
        if !is_failing.swap(failure.is_some(), Ordering::Relaxed)
            && let Some(error) = failure
        {
            log::error!("cannot read from the database: {error}");
        }
        result
    });
    let page = with_deadline(clock::now() + READ_TIMEOUT, page).await;
    rt::acquire_time_slice().await;
    page
}

/// Reads the last `limit` messages after `since` from each source. `channel` has no wildcards.
pub(crate) async fn read_last(
    call: &OwnedCall,
    channel: &Pattern,
    since: ReadStart,
    limit: usize,
) -> MergedPage {
    let server = &call.server;
    let patterns = std::slice::from_ref(channel);
    let query = LatestQuery {
        channel: channel.to_string(),
        limit,
        since,
    };
    let (cached, window) =
        call.turn(|turn| latest_cached(&server.broker, &query.channel, limit, since, turn));
    let peers = sources(server, patterns);
    let remote = server
        .rpc
        .gather(&LATEST, &query, peers, server.cluster.peer_timeout);
    let stored = move |sql: &mut dyn Reader, server| {
        read_latest(sql, &query.channel, since, limit, window, server)
    };
    read(call, patterns, cached, Some(stored), remote).await
}

/// Reads the next page of the messages after `id` from each source.
pub(crate) async fn read_after(
    call: &OwnedCall,
    patterns: &[Pattern],
    id: MessageId,
    cached: HistoryPage,
    stored: Option<ForwardRead>,
) -> MergedPage {
    let server = &call.server;
    // Every server publishes its own events on the server-local channels.
    let names = patterns.iter().map(Pattern::to_string);
    let query = AfterQuery {
        patterns: names.filter(|name| !is_server_local(name)).collect(),
        id,
        end: stored.as_ref().and_then(|read| read.end),
    };
    let timeout = server.cluster.peer_timeout.max(READ_TIMEOUT);
    let remote = server
        .rpc
        .gather(&AFTER, &query, sources(server, patterns), timeout);
    let stored = stored.map(|read| move |sql: &mut dyn Reader, server| read.messages(sql, server));
    read(call, patterns, cached, stored, remote).await
}

/// Checks that the shared database can be read. Fails with `storage` if the read
/// fails or times out.
///
/// A replay may continue without the database and report the gap in a notice. Some protocols cannot
/// report an error once they have sent a message, so they call this before the replay.
pub async fn check_database(server: &Server, caller: &Caller) -> Result<()> {
    let tenant = server.tenant_of(caller).id;
    let read = server
        .store
        .query(tenant, |sql| history::last_position(sql));
    with_deadline(clock::now() + READ_TIMEOUT, read).await?;
    Ok(())
}

/// Fails a database query with `storage` unless it completes by `deadline`.
pub(super) async fn with_deadline<T>(
    deadline: Instant,
    query: impl Future<Output = Result<T>>,
) -> Result<T> {
    rt::timeout_at(deadline, query)
        .await
        .ok_or_else(read_error)?
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::ProtocolError;

    fn responses(error: Option<ProtocolError>) -> Responses<HistoryPage> {
        Responses {
            results: Vec::new(),
            origins: Vec::new(),
            error,
            missing: Vec::new(),
        }
    }

    #[test]
    fn hanging_query_fails_the_page() {
        let query = with_deadline(clock::now(), std::future::pending());
        let stored = futures::executor::block_on(query);
        assert!(merge(HistoryPage::default(), stored, responses(None)).has_failed);
    }

    #[test]
    fn undecodable_response_fails_the_page() {
        let stored = Ok(HistoryPage::default());
        let responses = responses(Some(ProtocolError::new(Code::Internal, "unexpected data")));
        assert!(merge(HistoryPage::default(), stored, responses).has_failed);
    }
}
