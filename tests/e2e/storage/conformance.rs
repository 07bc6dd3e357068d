//! Conformance tests for the store crate, run against SQLite and PostgreSQL without a server.

use hubbub_app::context::usage::{self, StoredResource};
use hubbub_app::paging::{alerts, monitors};
use hubbub_app::schedules;
use hubbub_shared::Timestamp;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use hubbub_shared::tenant::Tenant;
use hubbub_store::messages::{channels, history};
use hubbub_store::queue::{self, ClaimLimits, Job, NewJob, QueueId};
use hubbub_store::{
    Database, Durability, Error, Record, SqlExt, SqlValue, Transaction, WriteIntent,
};
use hubbub_tests::{Storage, on_every_store};
use std::time::Duration;

on_every_store!(
    values_round_trip,
    claimed_jobs_are_hidden_until_lease_ends,
    expired_lease_cannot_extend_or_ack_job,
    timer_is_replaced_and_canceled_by_key,
    jobs_are_deleted_with_owner_channel_or_queue,
    last_position_survives_message_deletion,
    usage_counters_follow_their_rows,
    several_queues_are_filled_and_claimed_together,
    savepoint_undoes_only_its_own_writes,
    sent_writes_are_seen_in_order,
    failure_of_a_sent_write_commits_nothing,
);

const HOUR: Duration = Duration::from_secs(3_600);

fn commit<T>(
    database: &mut dyn Database,
    work: impl FnOnce(&mut dyn Transaction) -> Result<T, Error>,
) -> T {
    let mut transaction = database.begin(Durability::Relaxed, &[]).unwrap();
    let output = work(&mut *transaction).unwrap();
    transaction.commit().unwrap();
    output
}

fn queue_with(database: &mut dyn Database, jobs: &[NewJob<'_>]) -> QueueId {
    commit(database, |sql| {
        let id = queue::open(sql, "test")?;
        queue::enqueue(sql, id, jobs).map(|()| id)
    })
}

fn job(metadata: &str) -> NewJob<'_> {
    NewJob {
        metadata,
        ..NewJob::default()
    }
}

/// Claims up to `jobs` jobs. Each is leased, that is, hidden from other claims, for the duration
/// `lease`.
fn claim(database: &mut dyn Database, id: QueueId, jobs: usize, lease: Duration) -> Vec<Job> {
    commit(database, |sql| {
        queue::claim(
            sql,
            id,
            ClaimLimits {
                max_jobs: jobs,
                max_bytes: usize::MAX,
                lease_duration: lease,
            },
        )
    })
}

/// Returns the metadata and the number of attempts of each job.
fn summary(jobs: &[Job]) -> Vec<(&str, u32)> {
    jobs.iter()
        .map(|job| (job.metadata.as_str(), job.attempts))
        .collect()
}

fn values_round_trip(storage: &Storage) {
    let mut database = storage.open("alpha");
    let payload: Vec<u8> = (0..=255).collect();
    let id = queue_with(
        &mut *database,
        &[NewJob {
            payload: &payload,
            key: Some("it's $1"),
            ..job("büro")
        }],
    );

    let select = "SELECT metadata, payload, owner, is_leased FROM job \
                  WHERE key = ANY($2) AND queue = ANY($1)";
    let keys = vec!["it's $1".to_owned(), "\0".to_owned()];
    let row: Vec<SqlValue> = database
        .reader()
        .unwrap()
        .query_one(select, &[&vec![id, -1], &keys])
        .unwrap();
    assert_eq!(
        row,
        [
            SqlValue::Text("büro".into()),
            SqlValue::Bytes(payload),
            SqlValue::Null,
            SqlValue::Int(0)
        ]
    );
}

fn claimed_jobs_are_hidden_until_lease_ends(storage: &Storage) {
    let database = &mut *storage.open("alpha");
    let id = queue_with(database, &["a", "b", "c", "d"].map(job));
    let first = claim(database, id, 3, HOUR);
    assert_eq!(summary(&first), [("a", 1), ("b", 1), ("c", 1)]);

    commit(database, |sql| {
        assert_eq!(queue::nack(sql, &[first[0].lease], HOUR)?, [true]);
        assert_eq!(queue::nack(sql, &[first[1].lease], Duration::ZERO)?, [true]);
        assert_eq!(
            queue::release(sql, &[first[2].lease, first[2].lease])?,
            [true, false]
        );
        Ok(())
    });
    assert_eq!(
        summary(&claim(database, id, 9, HOUR)),
        [("b", 2), ("c", 1), ("d", 1)]
    );
    assert!(commit(database, |sql| queue::next_due(sql, id)) > Some(HOUR / 2));
}

fn expired_lease_cannot_extend_or_ack_job(storage: &Storage) {
    let database = &mut *storage.open("alpha");
    let id = queue_with(database, &[job("a")]);
    let stale = claim(database, id, 1, Duration::ZERO)[0].lease;
    let current = claim(database, id, 1, HOUR)[0].lease;

    commit(database, |sql| {
        assert_eq!(queue::extend(sql, &[stale], HOUR)?, 0);
        assert_eq!(queue::extend(sql, &[stale, current], HOUR)?, 1);
        assert_eq!(queue::ack(sql, &[stale, current])?, [false, true]);
        assert_eq!(queue::next_due(sql, id)?, None);
        Ok(())
    });
}

fn timer_is_replaced_and_canceled_by_key(storage: &Storage) {
    let database = &mut *storage.open("alpha");
    let timer = |metadata, due_ms| NewJob {
        key: Some("watchdog"),
        due_at: Some(Timestamp::from_unix_ms(due_ms)),
        ..job(metadata)
    };
    let id = queue_with(database, &[timer("first", 1)]);
    let firing = claim(database, id, 1, HOUR)[0].lease;
    queue_with(database, &[timer("second", 1 << 50)]);

    assert_eq!(claim(database, id, 1, HOUR), []);
    commit(database, |sql| {
        assert_eq!(queue::ack(sql, &[firing])?, [false]);
        assert_eq!(
            summary(&queue::list(sql, id, (Timestamp::EPOCH, 0), 9)?),
            [("second", 0)]
        );
        assert!(queue::cancel(sql, id, "watchdog")?);
        assert_eq!(queue::get(sql, id, "watchdog")?, None);
        Ok(())
    });
}

fn jobs_are_deleted_with_owner_channel_or_queue(storage: &Storage) {
    let database = &mut *storage.open("alpha");
    let jobs = [
        NewJob {
            owner: Some("ann"),
            ..job("a")
        },
        NewJob {
            channel: Some("ops"),
            ..job("b")
        },
        job("c"),
    ];
    let id = queue_with(database, &jobs);

    commit(database, |sql| {
        queue::delete_by_owner(sql, "ann")?;
        hubbub_app::channels::db::delete(sql.lock_hub()?, "ops")?;
        assert_eq!(
            summary(&queue::list(sql, id, (Timestamp::EPOCH, 0), 9)?),
            [("c", 0)]
        );

        assert!(queue::delete(sql, id)?);
        queue::enqueue(sql, id, &jobs)?;
        assert!(!sql.exists("SELECT id FROM job", &[])?);
        assert_ne!(queue::open(sql, "test")?, id);
        Ok(())
    });
}

/// A position orders a durable message among the messages of all channels. Deleting messages must
/// not cause positions to be reused.
fn last_position_survives_message_deletion(storage: &Storage) {
    let database = &mut *storage.open("alpha");
    let intents = [WriteIntent {
        channel: "ops".into(),
        keys: Vec::new(),
    }];
    let mut transaction = database.begin(Durability::Sync, &intents).unwrap();
    for position in [7, 9].map(Position::new) {
        let record = Record {
            hlc: position.hlc(),
            server: Some(MessageId::DURABLE),
            ..Record::default()
        };
        transaction.append("ops", Seq::ZERO, &record).unwrap();
        assert_eq!(transaction.last_position().unwrap(), position);
    }
    transaction.commit().unwrap();

    let mut reader = database.reader().unwrap();
    assert_eq!(history::last_position(&mut *reader).unwrap().get(), 9);
    assert_eq!(
        commit(database, |sql| sql
            .execute("DELETE FROM message WHERE server = 0", &[])),
        2
    );
    assert_eq!(history::last_position(&mut *reader).unwrap().get(), 9);
}

fn usage_counters_follow_their_rows(storage: &Storage) {
    fn used(
        sql: &mut dyn Transaction,
        resource: StoredResource<'_>,
    ) -> Result<(usize, usize), Error> {
        usage::get(sql, resource).map(|usage| (usage.own, usage.total))
    }

    let database = &mut *storage.open("alpha");
    let [ann, bob] = ["a01", "a02"].map(Tenant::from_stored);
    let owners = [("a", "ann", ann), ("b", "ann", ann), ("c", "bob", bob)];
    let intents = owners.map(|(channel, ..)| WriteIntent {
        channel: channel.to_owned(),
        keys: Vec::new(),
    });
    let mut transaction = database.begin(Durability::Relaxed, &intents).unwrap();
    let run = |sql: &mut dyn Transaction| -> Result<(), Error> {
        let sql = sql.lock_hub()?;
        let timers = queue::open(sql, schedules::db::QUEUE)?;
        let mut opened = Vec::new();
        let timer = |channel, owner| NewJob {
            key: Some(channel),
            owner: Some(owner),
            channel: Some(channel),
            ..NewJob::default()
        };
        let charged_to = |tenant| channels::StoredMetadata {
            is_permanent: true,
            tenant: Some(tenant),
            ..channels::StoredMetadata::default()
        };
        for (channel, owner, tenant) in owners {
            channels::put(sql, channel, &charged_to(tenant))?;
            schedules::db::put(sql, timers, channel, "", timer(channel, owner))?;
            let mut monitor = monitors::definition::MonitorDefinition::default();
            channel.clone_into(&mut monitor.channel);
            monitor.tenant = tenant;
            monitors::db::create(sql, &monitor)?;
            let mut alert = alerts::db::Alert {
                channel: channel.to_owned(),
                tenant: Some(tenant),
                ..alerts::db::Alert::default()
            };
            alerts::db::create(sql, &mut alert)?;
            opened.push(alert);
        }

        let bytes = NewJob::default().bytes();
        let expect = |sql: &mut dyn Transaction, own, total| {
            for resource in [
                StoredResource::Monitors(ann),
                StoredResource::Alerts(Some(ann)),
                StoredResource::Channels(ann),
            ] {
                assert_eq!(used(sql, resource)?, (own, total), "{resource:?}");
            }
            assert_eq!(
                used(sql, StoredResource::Schedules("ann"))?,
                (own * bytes, total * bytes)
            );
            Ok::<_, Error>(())
        };
        expect(sql, 2, 3)?;
        hubbub_app::channels::db::delete(sql, "a")?;
        expect(sql, 1, 2)?;

        channels::put(sql, "c", &charged_to(ann))?;
        assert_eq!(used(sql, StoredResource::Channels(ann))?, (2, 2));
        schedules::db::put(sql, timers, "c", "", timer("c", "ann"))?;
        assert_eq!(
            used(sql, StoredResource::Schedules("ann"))?,
            (2 * bytes, 2 * bytes)
        );
        opened[1].resolved_at = Some(Timestamp::from_unix_ms(1));
        alerts::db::update(sql, &opened[1])?;
        assert_eq!(used(sql, StoredResource::Alerts(Some(ann)))?, (0, 1));

        hubbub_app::channels::db::delete(sql, "b")?;
        hubbub_app::channels::db::delete(sql, "c")?;
        expect(sql, 0, 0)?;
        let left: Vec<String> =
            sql.query("SELECT tenant FROM quota_usage WHERE tenant <> '*'", &[])?;
        assert!(left.is_empty(), "{left:?}");
        Ok(())
    };
    run(&mut *transaction).unwrap();
}

fn several_queues_are_filled_and_claimed_together(storage: &Storage) {
    commit(&mut *storage.open("alpha"), |sql| {
        let [a, b, empty, gone] =
            ["a", "b", "empty", "gone"].map(|name| queue::open(sql, name).unwrap());
        queue::delete(sql, gone)?;
        sql.enqueue_for_groups(&[a], &[job("1"), job("2")])?;
        sql.enqueue_for_groups(&[b, gone, a], &[job("3")])?;
        sql.enqueue_for_groups(&[b], &[job("4")])?;
        sql.enqueue_for_groups(&[a], &[job("5")])?;

        let queues = [(b, 9), (empty, 9), (a, 3)];
        let claims = queue::claim_many(sql, &queues, usize::MAX, HOUR, queue::ClaimOrder::Due)?;
        assert_eq!(summary(&claims[0]), [("3", 1), ("4", 1)]);
        assert_eq!(claims[1], []);
        assert_eq!(summary(&claims[2]), [("1", 1), ("2", 1), ("3", 1)]);
        Ok(())
    });
}

fn savepoint_undoes_only_its_own_writes(storage: &Storage) {
    let database = &mut *storage.open("alpha");
    let origin = database.origin().to_owned();
    let append = |sql: &mut dyn Transaction, channel, hlc| {
        let record = Record {
            hlc: Hlc::new(hlc),
            origin: &origin,
            server: Some(MessageId::DURABLE),
            ..Record::default()
        };
        sql.append(channel, Seq::ZERO, &record).map(Seq::get)
    };
    commit(database, |sql| {
        assert_eq!(append(sql, "ops", 10)?, 1);

        sql.savepoint()?;
        assert_eq!(append(sql, "ops", 20)?, 2);
        queue::open(sql, "undone")?;
        assert_eq!(append(sql, "new", 30)?, 1);
        sql.roll_back_to_savepoint()?;
        assert_eq!(sql.last_position()?, Position::new(10));
        assert_eq!(sql.channel_state("ops")?.messages, 1);

        sql.savepoint()?;
        assert_eq!(append(sql, "ops", 11)?, 2);
        queue::open(sql, "kept")?;
        sql.release_savepoint()?;

        sql.savepoint()?;
        assert_eq!(append(sql, "ops", 40)?, 3);
        sql.roll_back_to_savepoint()
    });

    commit(database, |sql| {
        assert_eq!(queue::find(sql, "undone")?, None);
        assert!(queue::find(sql, "kept")?.is_some());
        assert!(!sql.exists("SELECT 1 FROM channel WHERE name = 'new'", &[])?);
        assert_eq!(
            sql.query_one::<i64>("SELECT count(*) FROM message", &[])?,
            2
        );
        assert_eq!(sql.last_position()?, Position::new(11));
        assert_eq!(append(sql, "ops", 12)?, 3);
        Ok(())
    });
}

const INSERT_QUEUE: &str = "INSERT INTO queue (name) VALUES ($1)";

fn sent_writes_are_seen_in_order(storage: &Storage) {
    commit(&mut *storage.open("alpha"), |sql| {
        sql.send(INSERT_QUEUE, &[&"0"])?;
        for step in 0..1_000 {
            let rename = "UPDATE queue SET name = $2 WHERE name = $1";
            sql.send(rename, &[&step.to_string(), &(step + 1).to_string()])?;
        }
        assert!(queue::find(sql, "1000")?.is_some());
        Ok(())
    });
}

fn failure_of_a_sent_write_commits_nothing(storage: &Storage) {
    let database = &mut *storage.open("alpha");
    let mut attempt = |first: &str, second: &str| {
        let mut sql = database.begin(Durability::Relaxed, &[])?;
        sql.send(INSERT_QUEUE, &[&first])?;
        sql.savepoint()?;
        sql.send(INSERT_QUEUE, &[&second])?;
        sql.roll_back_to_savepoint()?;
        sql.commit()
    };
    // The first attempt prepares the statements, so that the second needs no round trip for that.
    attempt("kept", "undone").unwrap();
    attempt("twice", "twice").unwrap_err();

    commit(database, |sql| {
        assert!(queue::find(sql, "kept")?.is_some());
        assert_eq!(queue::find(sql, "undone")?, None);
        assert_eq!(queue::find(sql, "twice")?, None);
        Ok(())
    });
}
