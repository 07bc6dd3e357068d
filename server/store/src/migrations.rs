//! The schema, as a sequence of migrations. A released migration never changes: append another one.
//!
//! The files in `migrations/` are PostgreSQL, and run on SQLite after the translations of [`crate::sql`]. Use the types
//! `BIGINT`, `BOOLEAN`, `TEXT` and `BYTEA`, and `BIGSERIAL PRIMARY KEY` for an id that is never reused. They follow the
//! migrations in `migrations/sqlite/` and `migrations/postgres/`, which create the history tables.
//!
//! The statements after a line `-- only sqlite` or `-- only postgres`, up to the next such line, run on that database only.

/// The migrations that both databases share.
pub(crate) const SHARED: &[&str] = &[
    include_str!("../migrations/002_queue.sql"),
    include_str!("../migrations/003_access.sql"),
    include_str!("../migrations/004_schedules.sql"),
    include_str!("../migrations/005_attachments.sql"),
    include_str!("../migrations/006_groups.sql"),
    include_str!("../migrations/007_mqtt.sql"),
    include_str!("../migrations/008_positions.sql"),
    include_str!("../migrations/009_channels.sql"),
    include_str!("../migrations/010_replay.sql"),
    include_str!("../migrations/011_retention.sql"),
    include_str!("../migrations/012_staging.sql"),
    include_str!("../migrations/013_bytes.sql"),
    include_str!("../migrations/014_gaps.sql"),
    include_str!("../migrations/015_position_view.sql"),
    include_str!("../migrations/016_wills.sql"),
    include_str!("../migrations/017_merged_path.sql"),
    include_str!("../migrations/018_empty_staging.sql"),
    include_str!("../migrations/019_session_overflow.sql"),
    include_str!("../migrations/020_eviction_watermark.sql"),
    include_str!("../migrations/021_channel_order.sql"),
    include_str!("../migrations/022_attachment_filename.sql"),
    UNICODE_NAMES,
    include_str!("../migrations/024_subscription_versions.sql"),
    // Append here.
];

const UNICODE_NAMES: &str = include_str!("../migrations/023_unicode_names.sql");

/// Returns whether [`crate::respell`] must run after this migration, in the same transaction.
pub(crate) fn needs_name_conversion(migration: &str) -> bool {
    migration.lines().next() == UNICODE_NAMES.lines().next()
}

/// The tables with durable state that [`SHARED`] creates, parents first. [`crate::copy`] copies them.
pub(crate) const TABLES: &[&str] = &[
    "queue",
    "job",
    "account_name",
    "account",
    "token",
    "acl_rule",
    "ban",
    "acl_state",
    "acl_change",
    "inbox",
    "schedule",
    "attachment",
    "attachment_chunk",
    "attachment_usage",
    "imported_file",
    "consumer_group",
    "group_backfill",
    "dead_letter_usage",
    "mqtt_feed",
    "mqtt_deletion",
    "mqtt_retained",
    "mqtt_session",
    "mqtt_subscription",
    "mqtt_received",
    "mqtt_usage",
    "eviction_watermark",
    // Append here.
];

/// Returns the statements of [`SHARED`] for the database `sqlite` or `postgres`.
pub(crate) fn shared(backend: &'static str) -> impl Iterator<Item = String> {
    SHARED.iter().map(move |migration| {
        let mut sections = migration.split("\n-- only ");
        let common = sections.next();
        common.into_iter().chain(sections.filter_map(|section| section.strip_prefix(backend))).collect()
    })
}
