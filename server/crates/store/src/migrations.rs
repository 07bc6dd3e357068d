//! Schema migrations. Never edit a released migration; append a new one instead.
//!
//! The files in `migrations/` use PostgreSQL syntax and are translated for SQLite as described in
//! [`crate::sql`]. Use the types `BIGINT`, `BOOLEAN`, `TEXT` and `BYTEA`, and
//! `BIGSERIAL PRIMARY KEY` for ids that must not be reused. These migrations run after the
//! backend-specific ones in `migrations/sqlite/` and `migrations/postgres/`, which create the
//! history tables.
//!
//! Statements after a `-- only sqlite` or `-- only postgres` line, up to the next such line, run
//! only on that backend.

/// The migrations common to both backends.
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
    include_str!("../migrations/025_publish_errors.sql"),
    include_str!("../migrations/026_delivery.sql"),
    include_str!("../migrations/027_conversations.sql"),
    include_str!("../migrations/028_search.sql"),
    include_str!("../migrations/029_people.sql"),
    include_str!("../migrations/030_durable_staging.sql"),
    include_str!("../migrations/031_quota_usage.sql"),
    include_str!("../migrations/032_route_changes.sql"),
    include_str!("../migrations/033_sequence_watermark.sql"),
    include_str!("../migrations/034_authors.sql"),
    include_str!("../migrations/035_alert_assignees.sql"),
    include_str!("../migrations/036_disk_shares.sql"),
    include_str!("../migrations/037_channel_revision.sql"),
    include_str!("../migrations/038_alert_sender.sql"),
    include_str!("../migrations/039_alert_reporters.sql"),
    include_str!("../migrations/040_ack_principal.sql"),
    include_str!("../migrations/041_alert_assigners.sql"),
    // Append here.
];

const UNICODE_NAMES: &str = include_str!("../migrations/023_unicode_names.sql");

/// The tables created by [`SHARED`] that hold durable state, which [`crate::copy()`] copies. Each
/// referenced table comes before the tables that refer to it.
pub(crate) const TABLES: &[&str] = &[
    "access",
    "queue",
    "job",
    "account_name",
    "account",
    "token",
    "acl_rule",
    "ban",
    "acl_author",
    "acl_state",
    "acl_change",
    "inbox",
    "schedule",
    "attachment",
    "attachment_chunk",
    "attachment_usage",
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
    "signing_key",
    "route",
    "silence",
    "alert",
    "alert_delivery",
    "monitor",
    "conversation",
    "amendment",
    "invitation",
    "private_channel",
    // Append here.
];

/// Returns the [`SHARED`] migrations for `backend`, which is `"sqlite"` or `"postgres"`.
pub(crate) fn shared(backend: &'static str) -> impl Iterator<Item = String> {
    SHARED.iter().map(move |migration| {
        let mut sections = migration.split("\n-- only ");
        let common = sections.next();
        common
            .into_iter()
            .chain(sections.filter_map(|section| section.strip_prefix(backend)))
            .collect()
    })
}
