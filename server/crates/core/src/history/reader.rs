//! Merges a page of history from this server's cache, the database and the caches of the peers.
//!
//! Flushing the caches first would be simpler. But polling clients would then multiply the disk
//! writes, and nothing could be replayed while the database is down.

use crate::context::{Caller, DeferredReply, Outcome, RequestContext, Result, Server, ask_peers};
use hubbub_cluster::rpc::PeerRequest;
use hubbub_cluster::rpc::history::HistoryPage;
use hubbub_engine::history::ForwardRead;
use hubbub_hub::{Client, is_server_local};
use hubbub_persistence::{READ_TIMEOUT, read_error};
use hubbub_runtime::rt;
use hubbub_services::GatherTargets;
use hubbub_shared::clock;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::reply::Reply;
use hubbub_store::repository::{channels, history};
use hubbub_store::{Error, Reader};
use std::sync::atomic::Ordering;
use std::time::Instant;

/// The name of the database in a list of sources that did not respond. Server names have no spaces.
pub(crate) const DATABASE_SOURCE: &str = "the database";

/// The result of [`read`].
pub(crate) struct MergedPage {
    pub page: HistoryPage,
    /// The names of the peers that did not respond.
    pub missing: Vec<String>,
    /// Whether the database could not be read, or the page of a peer could not be decoded.
    pub has_failed: bool,
}

/// Merges `cached` with the result of the database query `stored`, and with the responses to `request`
/// from the peers that may have unsaved messages for `patterns`.
///
/// `finish` receives the result and may return the command's reply. It runs immediately if there is
/// neither a shared database nor a peer to ask.
pub(super) fn read<Q>(
    ctx: RequestContext<'_>,
    patterns: &[Pattern],
    request: &PeerRequest,
    cached: HistoryPage,
    stored: Option<Q>,
    finish: impl FnOnce(MergedPage, &Client) -> Result<Option<Reply>> + Send + 'static,
) -> Result<Outcome>
where
    Q: FnOnce(&mut dyn Reader, u16) -> std::result::Result<HistoryPage, Error> + Send + 'static,
{
    let server = ctx.server;
    let client = ctx.caller.client()?.clone();
    let reply = DeferredReply::new(&ctx)?;
    let stored = if server.has_shared_database() {
        stored
    } else {
        None
    };
    let stored = stored.map(|query| {
        let number = server.store.server;
        let is_failing = server.is_history_failing.clone();
        let requester = client.clone();
        // The cache may not have received the commit that created the channel yet.
        let uncached = match patterns {
            [channel] if !cached.is_known => Some(channel.to_string()),
            _ => None,
        };
        let page = server.store.query(client.tenant().id, move |reader| {
            // A canceled read stays queued. The socket lease of its client bounds their number.
            let _requester = requester;
            let result = query(reader, number).and_then(|mut page| {
                if let Some(channel) = &uncached {
                    page.is_known =
                        !page.messages.is_empty() || channels::get(reader, channel)?.is_used();
                }
                Ok(page)
            });
            if !is_failing.swap(result.is_err(), Ordering::Relaxed)
                && let Err(error) = &result
            {
                log::error!("cannot read from the database: {error}");
            }
            result
        });
        with_deadline(clock::now() + READ_TIMEOUT, page)
    });

    let needs_no_peers = |pattern: &Pattern| {
        let name = pattern.as_str();
        !pattern.has_wildcards()
            && (is_server_local(name) || server.channel_sync.is_fully_stored(name))
    };
    let targets = if patterns.iter().all(needs_no_peers) {
        GatherTargets::default()
    } else {
        server.cluster.all_targets()
    };
    let pending_reads = server.pending_reads.clone();
    let writer = server.writer.clone();
    ask_peers(ctx, request, targets, move |gathered| {
        let responses = gathered.responses;
        let missing = gathered.missing;
        let complete = move |stored| finish(merge(cached, stored, responses, missing), &client);
        let Some(page) = stored else {
            return complete(Ok(HistoryPage::default()));
        };
        pending_reads.spawn(writer.clone(), reply, async move {
            let page = page.await;
            rt::acquire_time_slice().await;
            // After a suspension, the page may be newer than the cached ACLs.
            writer.input_gate.wait().await;
            complete(page).transpose()
        });
        Ok(None)
    })
}

/// Like [`read`], for the messages after `id`.
pub(crate) fn read_after(
    ctx: RequestContext<'_>,
    patterns: &[Pattern],
    id: MessageId,
    cached: HistoryPage,
    stored: Option<ForwardRead>,
    finish: impl FnOnce(MergedPage, &Client) -> Result<Option<Reply>> + Send + 'static,
) -> Result<Outcome> {
    // Every server publishes its own events on the server-local channels.
    let names = patterns.iter().map(Pattern::to_string);
    let request = PeerRequest::After {
        patterns: names.filter(|name| !is_server_local(name)).collect(),
        id,
    };
    let stored = stored.map(|read| move |sql: &mut dyn Reader, server| read.messages(sql, server));
    read(ctx, patterns, &request, cached, stored, finish)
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

fn merge(
    cached: HistoryPage,
    stored: Result<HistoryPage>,
    responses: Vec<Result<String>>,
    missing: Vec<String>,
) -> MergedPage {
    let mut pages = vec![Some(cached), stored.ok()];
    // A peer that has responded with an error is among the `missing`.
    pages.extend(responses.into_iter().flatten().map(|response| {
        serde_json::from_str(&response)
            .inspect_err(|error| log::warn!("cannot decode a page of messages: {error}"))
            .ok()
    }));
    MergedPage {
        has_failed: pages.iter().any(Option::is_none),
        page: HistoryPage::merge(pages.into_iter().flatten()),
        missing,
    }
}

/// Fails a database query with `storage` unless it completes by `deadline`.
async fn with_deadline<T>(deadline: Instant, query: impl Future<Output = Result<T>>) -> Result<T> {
    rt::timeout_at(deadline, query)
        .await
        .ok_or_else(read_error)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hanging_query_fails_the_page() {
        let query = with_deadline(clock::now(), std::future::pending());
        let stored = futures::executor::block_on(query);
        assert!(merge(HistoryPage::default(), stored, Vec::new(), Vec::new()).has_failed);
    }

    #[test]
    fn undecodable_response_fails_the_page() {
        let stored = Ok(HistoryPage::default());
        let responses = vec![Ok("{".to_owned())];
        assert!(merge(HistoryPage::default(), stored, responses, Vec::new()).has_failed);
    }
}
