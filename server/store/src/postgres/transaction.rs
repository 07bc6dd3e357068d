//! One transaction in PostgreSQL. Beginning it locks the channels and reads what is needed of them. Until the commit, everything
//! is in memory here; then it is sent at once. So a transaction takes two round trips, however much it has.

use super::connection::{Connection, Values};
use super::Session;
use crate::{Adds, Channel, Durability, Error, Kind, Payload, Queue, Record, Schedule, Taken, Transaction};
use std::collections::HashMap;
use std::ops::Range;
use tokio_postgres::Row;

/// Schedules that are taken over at a time. A guess at some milliseconds.
const MAX_ADOPTED: i64 = 1_000;
/// How long a server may be silent before others publish what was scheduled there, in seconds. A guess: longer than
/// PostgreSQL takes to come back.
const GONE: f64 = 60.0;

/// A transaction. It is rolled back if it is dropped.
pub struct PostgresTransaction<'a> {
    connection: &'a mut Connection,
    server: i32,
    /// The numbers of origins in the database.
    origins: &'a mut HashMap<Box<str>, i32>,
    channels: HashMap<Box<str>, Known>,
    taken: HashMap<(Box<str>, Box<str>), Vec<Taken>>,
    messages: Messages,
    /// What is sent before the commit, in order.
    later: Vec<(&'static str, Values)>,
    is_over: bool,
}

/// A locked row, as it will be.
#[derive(Debug, Clone, Default)]
struct Known {
    id: i64,
    last_seq: i64,
    last_place: i64,
    messages: i64,
    bytes: i64,
    /// How many it has accepted at least, and the last number that it gave to one of a recent channel.
    published: i64,
    counted_seq: i64,
    is_changed: bool,
}

/// The columns of new messages.
#[derive(Default)]
struct Messages {
    channel: Vec<i64>,
    place: Vec<i64>,
    server: Vec<i32>,
    seq: Vec<i64>,
    origin: Vec<i32>,
    at_ms: Vec<i64>,
    bytes: Vec<i32>,
    is_json: Vec<bool>,
    sender: Vec<String>,
    headers: Vec<Option<String>>,
    reply: Vec<Option<String>>,
    payload: Vec<String>,
}

impl Messages {
    fn values(self) -> Values {
        let Messages { channel, place, server, seq, origin, at_ms, bytes, is_json, .. } = self;
        let Messages { sender, headers, reply, payload, .. } = self;
        vec![
            Box::new(channel),
            Box::new(place),
            Box::new(server),
            Box::new(seq),
            Box::new(origin),
            Box::new(at_ms),
            Box::new(bytes),
            Box::new(is_json),
            Box::new(sender),
            Box::new(headers),
            Box::new(reply),
            Box::new(payload),
        ]
    }
}

/// A message that is there already was saved before its answer was lost.
const INSERT: &str = "INSERT INTO hubbub.message
        (channel, place, server, seq, origin, at_ms, bytes, is_json, sender, headers, reply, payload)
    SELECT * FROM unnest($1::bigint[], $2::bigint[], $3::integer[], $4::bigint[], $5::integer[], $6::bigint[], $7::integer[],
        $8::boolean[], $9::text[], $10::text[], $11::text[], $12::text[])
    ON CONFLICT DO NOTHING";
const UPDATE: &str = "UPDATE hubbub.channel
    SET last_seq = new.last_seq, last_place = new.last_place, messages = new.messages, bytes = new.bytes
    FROM unnest($1::bigint[], $2::bigint[], $3::bigint[], $4::bigint[], $5::bigint[])
        AS new (id, last_seq, last_place, messages, bytes)
    WHERE channel.id = new.id";
const COUNT: &str = "INSERT INTO hubbub.counted AS old (server, channel, last_seq, published)
    SELECT $1, channel, last_seq, published
    FROM unnest($2::bigint[], $3::bigint[], $4::bigint[]) AS new (channel, last_seq, published)
    ON CONFLICT (channel, server) DO UPDATE SET last_seq = greatest(old.last_seq, excluded.last_seq),
        published = greatest(old.published, excluded.published)";
/// Deletes the oldest messages of recent channels that have too many.
const TRIM: &str = "WITH old AS (
        SELECT channel, place, server FROM (
            SELECT channel, place, server, row_number() OVER newest AS count, sum(bytes) OVER newest AS total
            FROM hubbub.message WHERE channel = $1 WINDOW newest AS (ORDER BY place DESC, server DESC)
        ) AS every WHERE count > $2 OR total > $3
    ), gone AS (
        DELETE FROM hubbub.message USING old WHERE message.channel = old.channel AND message.place = old.place
        AND message.server = old.server RETURNING message.bytes
    )
    UPDATE hubbub.channel SET messages = messages - gone.count, bytes = bytes - gone.total
    FROM (SELECT count(*) AS count, coalesce(sum(bytes), 0)::bigint AS total FROM gone) AS gone WHERE id = $1";

const LOCK: &str =
    "SELECT name, id, last_seq, last_place, messages, bytes FROM hubbub.channel WHERE name = ANY($1)
    ORDER BY id FOR UPDATE";
/// Of each key, the rows that may have it: they do not overlap, so only the first can begin before it.
const TAKEN: &str = "SELECT wanted.channel, wanted.stem, once.number, count, seq, place, server
    FROM unnest($1::text[], $2::text[], $3::bigint[], $4::bigint[]) AS wanted (channel, stem, first, last)
    JOIN hubbub.channel ON channel.name = wanted.channel
    CROSS JOIN LATERAL (SELECT * FROM hubbub.once WHERE once.channel = channel.id AND once.stem = wanted.stem
        AND number < last ORDER BY number DESC LIMIT last - first + 1) AS once
    WHERE number + count > first";

impl<'a> PostgresTransaction<'a> {
    pub fn begin(
        Session { connection, origins }: &'a mut Session,
        server: i32,
        durability: Durability,
        adds: &[Adds],
    ) -> Result<PostgresTransaction<'a>, Error> {
        // What came late is no matter of this one.
        connection.warning();
        let commit = if durability == Durability::Disk { "on" } else { "off" };
        let mut names: Vec<String> = adds.iter().map(|one| one.channel.clone()).collect();
        names.sort_unstable();
        names.dedup();
        let keys: Vec<_> =
            adds.iter().flat_map(|one| one.keys.iter().map(|key| (&one.channel, key))).collect();
        let mut this = PostgresTransaction {
            connection,
            server,
            origins,
            channels: HashMap::new(),
            taken: HashMap::new(),
            messages: Messages::default(),
            later: Vec::new(),
            is_over: false,
        };
        let mut first: Vec<(&'static str, Values)> = vec![
            ("BEGIN", Vec::new()),
            // A setting that the operator has made stronger stays.
            (
                "SELECT set_config('synchronous_commit', $1, true)
              WHERE $1 = 'off' OR current_setting('synchronous_commit') IN ('off', 'local')",
                vec![Box::new(commit)],
            ),
        ];
        if !names.is_empty() {
            first.push((LOCK, vec![Box::new(names.clone())]));
        }
        if !keys.is_empty() {
            first.push((
                TAKEN,
                vec![
                    Box::new(keys.iter().map(|(channel, _)| (*channel).clone()).collect::<Vec<String>>()),
                    Box::new(keys.iter().map(|(_, (stem, _))| stem.clone()).collect::<Vec<String>>()),
                    Box::new(keys.iter().map(|(_, (_, numbers))| numbers.start as i64).collect::<Vec<i64>>()),
                    Box::new(keys.iter().map(|(_, (_, numbers))| numbers.end as i64).collect::<Vec<i64>>()),
                ],
            ));
        }
        let mut found = this.connection.together(&first)?.into_iter().skip(2);
        if !names.is_empty() {
            let rows = found.next().unwrap_or_default();
            this.know(&rows);
            names.retain(|name| !this.channels.contains_key(name.as_str()));
            if !names.is_empty() {
                this.create(&names)?;
            }
        }
        for (channel, (stem, _)) in &keys {
            this.taken.entry((channel.as_str().into(), stem.as_str().into())).or_default();
        }
        for row in found.next().unwrap_or_default() {
            let number = |column| row.get::<_, i64>(column) as u64;
            let taken = Taken {
                number: number(2),
                count: number(3),
                seq: number(4),
                place: number(5),
                server: Some(row.get::<_, i32>(6) as u16),
            };
            this.taken
                .entry((row.get::<_, &str>(0).into(), row.get::<_, &str>(1).into()))
                .or_default()
                .push(taken);
        }
        Ok(this)
    }

    fn know(&mut self, rows: &[Row]) {
        for row in rows {
            let known = Known {
                id: row.get(1),
                last_seq: row.get(2),
                last_place: row.get(3),
                messages: row.get(4),
                bytes: row.get(5),
                ..Known::default()
            };
            self.channels.insert(row.get::<_, &str>(0).into(), known);
        }
    }

    /// Adds rows for channels that are new, and locks them.
    fn create(&mut self, names: &[String]) -> Result<(), Error> {
        let insert = "INSERT INTO hubbub.channel (name, created_ms)
            SELECT name, extract(epoch FROM now()) * 1000 FROM unnest($1::text[]) AS name ON CONFLICT (name) DO NOTHING";
        let found = self
            .connection
            .together(&[(insert, vec![Box::new(names.to_vec())]), (LOCK, vec![Box::new(names.to_vec())])])?;
        found.iter().for_each(|rows| self.know(rows));
        Ok(())
    }

    /// A channel's row. It is locked now if that was not said at the beginning.
    fn channel(&mut self, name: &str) -> Result<&mut Known, Error> {
        if !self.channels.contains_key(name) {
            let rows = self.connection.rows(LOCK, &[&vec![name.to_owned()]])?;
            self.know(&rows);
        }
        if !self.channels.contains_key(name) {
            self.create(&[name.to_owned()])?;
        }
        self.channels.get_mut(name).ok_or_else(|| Error::new(Kind::Other, format!("{name} was just deleted")))
    }

    fn origin(&mut self, name: &str) -> Result<i32, Error> {
        if let Some(id) = self.origins.get(name) {
            return Ok(*id);
        }
        let insert = "WITH new AS (INSERT INTO hubbub.origin (name) VALUES ($1) ON CONFLICT (name) DO NOTHING RETURNING id)
            SELECT id FROM new UNION ALL SELECT id FROM hubbub.origin WHERE name = $1 LIMIT 1";
        let mut rows = self.connection.rows(insert, &[&name])?;
        if rows.is_empty() {
            // Somebody else has added it since this statement began.
            rows = self.connection.rows("SELECT id FROM hubbub.origin WHERE name = $1", &[&name])?;
        }
        let id = rows.first().map(|row| row.get(0));
        let id = id.ok_or_else(|| Error::new(Kind::Other, "an origin has no number"))?;
        self.origins.insert(name.into(), id);
        Ok(id)
    }

    /// Sends what has been collected, and then some more.
    fn send(&mut self, more: Vec<(&'static str, Values)>) -> Result<Vec<Vec<Row>>, Error> {
        let mut all: Vec<(&'static str, Values)> = Vec::new();
        let new = std::mem::take(&mut self.messages);
        if !new.channel.is_empty() {
            all.push((INSERT, new.values()));
        }
        let changed = || self.channels.values().filter(|known| known.is_changed);
        if changed().next().is_some() {
            let column = |value: fn(&Known) -> i64| Box::new(changed().map(value).collect::<Vec<i64>>());
            all.push((
                UPDATE,
                vec![
                    column(|known| known.id),
                    column(|known| known.last_seq),
                    column(|known| known.last_place),
                    column(|known| known.messages),
                    column(|known| known.bytes),
                ],
            ));
            all.push((
                COUNT,
                vec![
                    Box::new(self.server),
                    column(|known| known.id),
                    column(|known| known.counted_seq),
                    column(|known| known.published),
                ],
            ));
        }
        self.channels.values_mut().for_each(|known| known.is_changed = false);
        all.append(&mut self.later);
        let skipped = all.len();
        all.extend(more);
        Ok(self.connection.together(&all)?.split_off(skipped))
    }

    /// Does something now, after all that was collected.
    fn now(&mut self, text: &'static str, values: Values) -> Result<Vec<Row>, Error> {
        Ok(self.send(vec![(text, values)])?.pop().unwrap_or_default())
    }

    fn add(&mut self, channel: &str, seq: Option<u64>, record: &Record<'_>) -> Result<u64, Error> {
        let (origin, server) = (self.origin(record.origin)?, record.server.map_or(self.server, i32::from));
        let (is_json, payload) = columns(record.payload);
        let bytes = record.bytes() as i64;
        let known = self.channel(channel)?;
        let seq = seq.map_or(known.last_seq + 1, |seq| seq as i64);
        known.last_place = known.last_place.max(record.place as i64);
        known.messages += 1;
        known.bytes += bytes;
        known.is_changed = true;
        let id = known.id;
        let new = &mut self.messages;
        new.channel.push(id);
        new.place.push(record.place as i64);
        new.server.push(server);
        new.seq.push(seq);
        new.origin.push(origin);
        new.at_ms.push(record.at_ms);
        new.bytes.push(i32::try_from(bytes).unwrap_or(i32::MAX));
        new.is_json.push(is_json);
        new.sender.push(record.from.to_owned());
        new.headers.push(record.headers.map(str::to_owned));
        new.reply.push(record.reply.map(str::to_owned));
        new.payload.push(payload);
        Ok(seq as u64)
    }
}

impl Transaction for PostgresTransaction<'_> {
    /// The number is the next one of all servers.
    fn append(&mut self, channel: &str, _floor: u64, record: &Record<'_>) -> Result<u64, Error> {
        let seq = self.add(channel, None, record)?;
        let known = self.channel(channel)?;
        known.last_seq = seq as i64;
        Ok(seq)
    }

    fn last_place_of(&mut self, channel: &str) -> Result<u64, Error> {
        Ok(self.channel(channel)?.last_place as u64)
    }

    fn save(&mut self, channel: &str, record: &Record<'_>) -> Result<(), Error> {
        self.add(channel, Some(record.seq), record).map(drop)
    }

    fn import(
        &mut self,
        channel: &str,
        record: &Record<'_>,
        most: Option<(u64, u64)>,
    ) -> Result<bool, Error> {
        let (server, mut record) = (record.server.map_or(self.server, i32::from), *record);
        let known = self.channel(channel)?.clone();
        if record.place as i64 > known.last_place {
            return self.add(channel, Some(record.seq), &record).map(|_| true);
        }
        let is_full = |(messages, bytes): (u64, u64)| {
            known.messages as u64 >= messages || known.bytes as u64 + record.bytes() > bytes
        };
        let select = "SELECT coalesce(min(place), 0) > $2 FROM hubbub.message WHERE channel = $1";
        let key = |place: u64| -> Values { vec![Box::new(known.id), Box::new(place as i64)] };
        if most.is_some_and(is_full) && self.now(select, key(record.place))?.iter().any(|row| row.get(0)) {
            return Ok(false);
        }
        loop {
            let select =
                "SELECT seq = $4 AND name = $5 FROM hubbub.message JOIN hubbub.origin ON origin.id = origin
                WHERE channel = $1 AND place = $2 AND server = $3";
            let mut values = key(record.place);
            values.extend::<Values>(vec![
                Box::new(server),
                Box::new(record.seq as i64),
                Box::new(record.origin.to_owned()),
            ]);
            match self.now(select, values)?.first().map(|row| row.get(0)) {
                Some(true) => return Ok(false),
                Some(false) => record.place += 1,
                None => return self.add(channel, Some(record.seq), &record).map(|_| true),
            }
        }
    }

    fn trim(&mut self, channel: &str, messages: u64, bytes: u64) -> Result<(), Error> {
        let (messages, bytes) = (messages as i64, bytes as i64);
        let known = self.channel(channel)?;
        if known.messages > messages + messages / 4 || known.bytes > bytes + bytes / 4 {
            let id = known.id;
            self.later.push((TRIM, vec![Box::new(id), Box::new(messages), Box::new(bytes)]));
        }
        Ok(())
    }

    fn count(&mut self, channel: &str, last_seq: u64, published: u64, _: i64) -> Result<(), Error> {
        let known = self.channel(channel)?;
        known.counted_seq = known.counted_seq.max(last_seq as i64);
        known.published = known.published.max(published as i64);
        known.is_changed = true;
        Ok(())
    }

    fn set_channel(&mut self, channel: &Channel<'_>) -> Result<(), Error> {
        let Channel { name, created_ms, last_seq, published, stays, topic, keep, deleted_ms } = *channel;
        self.count(name, last_seq, published, created_ms)?;
        let id = self.channel(name)?.id;
        // Servers hear of changes at different times. The latest counts.
        let update = "UPDATE hubbub.channel SET created_ms = least(created_ms, $2), stays = $3, topic = $4, topic_by = $5,
            topic_at_ms = $6, kept = $7, keep_ms = $8, keep_bytes = $9, deleted_ms = $10
            WHERE id = $1 AND coalesce(topic_at_ms, 0) <= coalesce($6::bigint, 0)";
        let limit = |limit: Option<u64>| limit.map(|limit| limit.min(i64::MAX as u64 >> 14) as i64);
        self.later.push((
            update,
            vec![
                Box::new(id),
                Box::new(created_ms),
                Box::new(stays),
                Box::new(topic.map(|topic| topic.text.to_owned())),
                Box::new(topic.map(|topic| topic.by.to_owned())),
                Box::new(topic.map(|topic| topic.at_ms)),
                Box::new(keep.is_some()),
                Box::new(limit(keep.and_then(|keep| keep.ms))),
                Box::new(limit(keep.and_then(|keep| keep.bytes))),
                Box::new(deleted_ms),
            ],
        ));
        Ok(())
    }

    /// All servers hear of the deletion and do this. The first one takes the name from the channel, and `clean` deletes the
    /// messages.
    fn delete_channel(&mut self, name: &str, at_ms: i64) -> Result<(), Error> {
        let id = self.channel(name)?.id;
        let update = "UPDATE hubbub.channel SET name = NULL, kept = false WHERE id = $1 AND cleared_ms < $2
            RETURNING last_seq, last_place";
        let gone = self.now(update, vec![Box::new(id), Box::new(at_ms)])?;
        if let Some(row) = gone.first() {
            let insert =
                "INSERT INTO hubbub.channel (name, created_ms, deleted_ms, cleared_ms, last_seq, last_place)
                VALUES ($1, $2, $2, $2, $3, $4)";
            let (last_seq, last_place): (i64, i64) = (row.get(0), row.get(1));
            let values: Values =
                vec![Box::new(name.to_owned()), Box::new(at_ms), Box::new(last_seq), Box::new(last_place)];
            self.now(insert, values)?;
        }
        self.channels.remove(name);
        Ok(())
    }

    /// Others may use it.
    fn forget_channel(&mut self, _: &str) -> Result<(), Error> {
        Ok(())
    }

    fn delete_message(&mut self, channel: &str, place: u64) -> Result<bool, Error> {
        let id = self.channel(channel)?.id;
        let delete = "WITH gone AS (DELETE FROM hubbub.message WHERE channel = $1 AND place = $2 RETURNING bytes)
            UPDATE hubbub.channel SET messages = messages - 1, bytes = channel.bytes - gone.bytes FROM gone WHERE id = $1
            RETURNING messages, channel.bytes";
        let left = self.now(delete, vec![Box::new(id), Box::new(place as i64)])?;
        if let Some(row) = left.first() {
            let known = self.channel(channel)?;
            (known.messages, known.bytes) = (row.get(0), row.get(1));
        }
        Ok(!left.is_empty())
    }

    fn taken(&mut self, channel: &str, stem: &str, numbers: Range<u64>) -> Result<Vec<Taken>, Error> {
        let known = self.taken.get(&(channel.into(), stem.into())).map(Vec::as_slice).unwrap_or_default();
        let overlaps =
            |taken: &&Taken| taken.number < numbers.end && taken.number + taken.count > numbers.start;
        Ok(known.iter().filter(overlaps).copied().collect())
    }

    fn note_taken(&mut self, channel: &str, stem: &str, taken: &Taken, now_ms: i64) -> Result<(), Error> {
        let id = self.channel(channel)?.id;
        let server = taken.server.map_or(self.server, i32::from);
        let insert = "INSERT INTO hubbub.once VALUES ($1, $2, $3, $4, $5, $6, $7, $8) ON CONFLICT (channel, stem, number)
            DO UPDATE SET count = $4, seq = $5, place = $6, server = $7, at_ms = $8";
        let Taken { number, count, seq, place, .. } = *taken;
        let mut values: Values = vec![Box::new(id), Box::new(stem.to_owned())];
        values.extend([number, count, seq, place].map(|number| Box::new(number as i64) as _));
        values.extend::<Values>(vec![Box::new(server), Box::new(now_ms)]);
        self.later.push((insert, values));
        self.taken.entry((channel.into(), stem.into())).or_default().push(*taken);
        Ok(())
    }

    fn add_schedule(&mut self, schedule: &Schedule<'_>) -> Result<(), Error> {
        let Schedule { id, due_ms, channel, from, payload, headers, reply, created_ms } = *schedule;
        let (is_json, payload) = columns(payload);
        let insert = "INSERT INTO hubbub.schedule
                (server, id, due_ms, created_ms, channel, sender, headers, reply, is_json, payload)
            VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10) ON CONFLICT (server, id) DO UPDATE SET due_ms = $3";
        self.later.push((
            insert,
            vec![
                Box::new(self.server),
                Box::new(id as i64),
                Box::new(due_ms),
                Box::new(created_ms),
                Box::new(channel.to_owned()),
                Box::new(from.to_owned()),
                Box::new(headers.map(str::to_owned)),
                Box::new(reply.map(str::to_owned)),
                Box::new(is_json),
                Box::new(payload),
            ],
        ));
        Ok(())
    }

    fn remove_schedule(&mut self, id: u64) -> Result<bool, Error> {
        let delete = "DELETE FROM hubbub.schedule WHERE server = $1 AND id = $2 RETURNING id";
        Ok(!self.now(delete, vec![Box::new(self.server), Box::new(id as i64)])?.is_empty())
    }

    fn set_access(&mut self, key: &str, at_ms: i64, entry: Option<&str>) -> Result<(), Error> {
        let insert = "INSERT INTO hubbub.access AS old VALUES ($1, $2, $3) ON CONFLICT (key)
            DO UPDATE SET at_ms = $2, entry = $3 WHERE old.at_ms < $2";
        let values: Values =
            vec![Box::new(key.to_owned()), Box::new(at_ms), Box::new(entry.map(str::to_owned))];
        self.later.push((insert, values));
        Ok(())
    }

    fn forget_access(&mut self, key: &str) -> Result<(), Error> {
        self.later.push(("DELETE FROM hubbub.access WHERE key = $1", vec![Box::new(key.to_owned())]));
        Ok(())
    }

    fn set_queue(&mut self, queue: &Queue<'_>) -> Result<i64, Error> {
        let Queue { group, pattern, start_ms, used_ms, seen } = *queue;
        let insert = "INSERT INTO hubbub.queue (server, group_name, pattern, start_ms, used_ms, seen)
            VALUES ($1, $2, $3, $4, $5, $6) ON CONFLICT (server, group_name, pattern)
            DO UPDATE SET start_ms = $4, used_ms = $5, seen = $6 RETURNING id";
        let values: Values = vec![
            Box::new(self.server),
            Box::new(group.to_owned()),
            Box::new(pattern.to_owned()),
            Box::new(start_ms),
            Box::new(used_ms),
            Box::new(seen as i64),
        ];
        let id = self.now(insert, values)?.first().map(|row| row.get(0));
        id.ok_or_else(|| Error::new(Kind::Other, "a queue has no number"))
    }

    fn set_job(&mut self, queue: i64, place: u64, attempt: u32, message: &str) -> Result<(), Error> {
        let insert = "INSERT INTO hubbub.job VALUES ($1, $2, $3, $4) ON CONFLICT (queue, place)
            DO UPDATE SET attempt = $3, message = $4";
        let values: Values = vec![
            Box::new(queue),
            Box::new(place as i64),
            Box::new(attempt as i32),
            Box::new(message.to_owned()),
        ];
        self.later.push((insert, values));
        Ok(())
    }

    fn remove_job(&mut self, queue: i64, place: u64) -> Result<(), Error> {
        let delete = "DELETE FROM hubbub.job WHERE queue = $1 AND place = $2";
        self.later.push((delete, vec![Box::new(queue), Box::new(place as i64)]));
        Ok(())
    }

    fn remove_queue(&mut self, group: &str, pattern: &str) -> Result<(), Error> {
        let delete = "DELETE FROM hubbub.queue WHERE server = $1 AND group_name = $2 AND pattern = $3";
        let values: Values =
            vec![Box::new(self.server), Box::new(group.to_owned()), Box::new(pattern.to_owned())];
        self.later.push((delete, values));
        Ok(())
    }

    fn adopt_schedules(
        &mut self,
        new_id: &mut dyn FnMut() -> u64,
        each: &mut dyn FnMut(Schedule<'_>),
    ) -> Result<(), Error> {
        let update =
            "UPDATE hubbub.server SET seen = now() WHERE number = $1 AND seen < now() - interval '5 seconds'";
        self.later.push((update, vec![Box::new(self.server)]));
        let take = "DELETE FROM hubbub.schedule WHERE ctid = ANY (ARRAY(
                SELECT ctid FROM hubbub.schedule WHERE server IS NULL OR server IN (
                    SELECT number FROM hubbub.server WHERE number <> $1 AND seen < now() - make_interval(secs => $2))
                ORDER BY due_ms, id LIMIT $3 FOR UPDATE SKIP LOCKED))
            RETURNING id, due_ms, created_ms, channel, sender, headers, reply, is_json, payload";
        let values: Values = vec![Box::new(self.server), Box::new(GONE), Box::new(MAX_ADOPTED)];
        let mut rows = self.now(take, values)?;
        rows.sort_by_key(|row| (row.get::<_, i64>(1), row.get::<_, i64>(0)));
        for row in &rows {
            let schedule = Schedule { id: new_id(), ..schedule(row) };
            self.add_schedule(&schedule)?;
            each(schedule);
        }
        Ok(())
    }

    fn commit(mut self: Box<Self>) -> Result<(), Error> {
        let committed = self.send(vec![("COMMIT", Vec::new())]);
        let unsure = |why: &str| {
            let message = format!("PostgreSQL has not said whether it has kept the last messages: {why}");
            Err(Error::new(Kind::Unsure, message))
        };
        match committed {
            Err(error) if error.kind == Kind::Away => return unsure(&error.message),
            committed => drop(committed?),
        }
        self.is_over = true;
        // It is in the database, but maybe on one machine only.
        self.connection.warning().map_or(Ok(()), |warning| unsure(&warning))
    }
}

impl Drop for PostgresTransaction<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            self.origins.clear();
            if self.connection.is_open() {
                let _ = self.connection.script("ROLLBACK");
            }
        }
    }
}

/// A row with the columns of a schedule.
pub fn schedule(row: &Row) -> Schedule<'_> {
    let payload = row.get(8);
    Schedule {
        id: row.get::<_, i64>(0) as u64,
        due_ms: row.get(1),
        created_ms: row.get(2),
        channel: row.get(3),
        from: row.get(4),
        headers: row.get(5),
        reply: row.get(6),
        payload: if row.get(7) { Payload::Json(payload) } else { Payload::Text(payload) },
    }
}

/// Whether the payload is JSON, and its text. PostgreSQL has no texts with the character 0, and JSON can write it.
fn columns(payload: Payload<'_>) -> (bool, String) {
    match payload {
        Payload::Text(text) if text.contains('\0') => (true, serde_json::Value::from(text).to_string()),
        payload => (matches!(payload, Payload::Json(_)), payload.raw().to_owned()),
    }
}
