//! Columnar row buffers. Each column is sent as one array parameter, so that a single statement
//! handles thousands of rows.
//!
//! The statements wrap an array in `(SELECT $1)` to hide its length from the planner. If the
//! planner saw a short array, it would prefer a custom plan to the cached generic one. It would
//! then replan the statement for each commit, which takes longer than running it.

use super::connection::Values;

/// Defines a buffer with one array per column, in the order of the statement's parameters.
macro_rules! columns {
    ($(#[$attr:meta])* $name:ident { $($column:ident: $kind:ty),* } $statement:expr) => {
        $(#[$attr])*
        #[derive(Default)]
        pub(super) struct $name {
            $($column: Vec<$kind>),*
        }

        impl $name {
            /// Adds a row.
            #[allow(clippy::too_many_arguments)]
            pub(super) fn push(&mut self, $($column: $kind),*) {
                $(self.$column.push($column);)*
            }

            /// Drains the buffer into a statement and its parameters. Returns `None` if it is
            /// empty.
            pub(super) fn take(&mut self) -> Option<(&'static str, Values)> {
                let $name { $($column),* } = std::mem::take(self);
                ($(!$column.is_empty())&&*).then(|| ($statement, vec![$(Box::new($column) as _),*]))
            }
        }
    };
}

/// Expands to a statement that inserts messages and updates the counters of their channels.
///
/// Durable messages have `origin = 1` and `server = 0`. All others are *write-behind* messages,
/// which are stored after their delivery.
macro_rules! add_messages {
    ($on_conflict:literal, $also:literal) => {
        concat!(
            "WITH added AS (
                INSERT INTO hubbub.message (channel, hlc, server, seq, origin, at_ms, bytes,
                    is_json, sender, headers, reply, payload, payload_bytes)
                SELECT * FROM unnest((SELECT $1::bigint[]), $2::bigint[], $3::integer[],
                    $4::bigint[], $5::integer[], $6::bigint[], $7::integer[], $8::boolean[],
                    $9::text[], $10::text[], $11::text[], $12::text[], $13::bytea[]) ",
            $on_conflict,
            " RETURNING channel, hlc, server, seq, origin, at_ms, bytes
            )",
            $also,
            " UPDATE hubbub.channel
            SET last_seq = greatest(last_seq, new.seq),
                last_hlc = greatest(last_hlc, new.hlc),
                write_behind_hlc = greatest(write_behind_hlc, new.write_behind),
                oldest_ms = least(oldest_ms, new.oldest),
                messages = channel.messages + new.messages,
                bytes = channel.bytes + new.bytes
            FROM (
                SELECT channel AS id, max(seq) FILTER (WHERE origin = 1) AS seq,
                    max(hlc) AS hlc, count(*) AS messages,
                    max(hlc) FILTER (WHERE server <> 0) AS write_behind,
                    min(at_ms) AS oldest, sum(bytes) AS bytes
                FROM added GROUP BY channel) AS new
            WHERE channel.id = new.id AND channel.id = ANY((SELECT $1)::bigint[])"
        )
    };
}

/// A variant of the [`MessageRows`] statement for rows that are known to be new and durable. It is
/// cheaper because it has no `ON CONFLICT` clause, and need not queue them for the search index.
pub(super) const INSERT_NEW_MESSAGES: &str = add_messages!("", "");

columns! {
    /// Messages to insert. Duplicates, which come from retrying an unconfirmed commit, are skipped
    /// and not counted again. All messages are queued for the search index, because the indexer may
    /// pass them before this transaction commits.
    MessageRows {
        channel: i64, hlc: i64, server: i32, seq: i64, origin: i32, at_ms: i64, bytes: i32,
        is_json: bool, sender: String, headers: Option<String>, reply: Option<String>,
        payload: String, payload_bytes: Option<Vec<u8>>
    }
    add_messages!(
        "ON CONFLICT DO NOTHING",
        ", queued AS (
            INSERT INTO hubbub.search_queue SELECT hlc, server, channel FROM added
            ON CONFLICT DO NOTHING)"
    )
}

columns! {
    /// Idempotency keys to insert.
    DedupRows {
        channel: i64, prefix: String, number: i64, count: i64, seq: i64, hlc: i64, server: i32,
        at_ms: i64
    }
    "INSERT INTO hubbub.idempotency_key
    SELECT *
    FROM unnest((SELECT $1::bigint[]), $2::text[], $3::bigint[], $4::bigint[],
        $5::bigint[], $6::bigint[], $7::integer[], $8::bigint[])
    ON CONFLICT DO NOTHING"
}

columns! {
    /// Per-server channel counters to upsert.
    CounterRows { channel: i64, server: i32, last_seq: i64, published: i64 }
    "INSERT INTO hubbub.channel_counter AS old
    SELECT channel, server, max(last_seq), max(published)
    FROM unnest($1::bigint[], $2::integer[], $3::bigint[], $4::bigint[]) AS new
        (channel, server, last_seq, published)
    GROUP BY channel, server
    ON CONFLICT (channel, server) DO UPDATE
    SET last_seq = greatest(old.last_seq, excluded.last_seq),
        published = greatest(old.published, excluded.published)"
}

columns! {
    /// Jobs to add to the queues of groups and routes, unless these were deleted. `queues` is an
    /// array literal, so that a payload is sent only once for all of its queues.
    JobRows {
        queues: String, key: Option<String>, owner: Option<String>, channel: Option<String>,
        due_ms: Option<i64>, bytes: i64, metadata: String, payload: Vec<u8>
    }
    "INSERT INTO hubbub.job (queue, key, owner, channel, created_ms, due_ms, bytes,
        metadata, payload)
    SELECT target.id, key, owner, channel, now_ms(), coalesce(due_ms, now_ms()), bytes,
        metadata, payload
    FROM unnest((SELECT $1::text[]), $2::text[], $3::text[], $4::text[], $5::bigint[],
        $6::bigint[], $7::text[], $8::bytea[]) WITH ORDINALITY AS new
        (queues, key, owner, channel, due_ms, bytes, metadata, payload, n),
        unnest(queues::bigint[]) AS target (id)
    WHERE (SELECT true FROM hubbub.queue WHERE queue.id = target.id)
    ORDER BY n, target.id
    ON CONFLICT DO NOTHING"
}

columns! {
    /// Ranges of idempotency keys to look up. A key consists of a prefix and a number. Stored
    /// ranges with the same prefix do not overlap, so at most one matching range starts before
    /// `first`.
    DedupLookups { channel: String, prefix: String, first: i64, last: i64 }
    "SELECT DISTINCT wanted.channel, wanted.prefix, idempotency_key.number, count, seq, hlc, server
    FROM unnest($1::text[], $2::text[], $3::bigint[], $4::bigint[])
        AS wanted (channel, prefix, first, last)
    JOIN hubbub.channel ON channel.name = wanted.channel
    CROSS JOIN LATERAL (
        SELECT * FROM hubbub.idempotency_key
        WHERE idempotency_key.channel = channel.id AND idempotency_key.prefix = wanted.prefix
            AND number < last
        ORDER BY number DESC LIMIT last - first) AS idempotency_key
    WHERE number + count > first"
}
