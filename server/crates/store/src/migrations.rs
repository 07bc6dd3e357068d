//! The versions of the schema: a baseline, which is in `schema/`, and the migrations after it.
//!
//! The baseline is the schema of Hubbub 0.3.0. Like every released migration, it is frozen: append
//! to [`MIGRATIONS`] instead of changing it. `tests/fixtures/` has a database of each release.
//! If existing data behaves differently afterward, say so in [`crate::upgrade_notices`].

use crate::{Error, ErrorKind};

/// The version of the baseline. A database with a lower version is refused, and 0 means an empty
/// one. The numbers below 100 belong to the schemas that preceded the baseline.
const BASELINE_VERSION: u32 = 106;

/// The version after all [`MIGRATIONS`].
pub(crate) const LATEST_VERSION: u32 = BASELINE_VERSION + MIGRATIONS.len() as u32 - 1;

/// The SQL that produces one version of the schema.
#[derive(Clone, Copy)]
pub(crate) struct Migration {
    /// Runs first, on both databases. Use the types `BIGINT`, `BOOLEAN`, `TEXT` and `BYTEA`, and
    /// `BIGSERIAL PRIMARY KEY` for ids that must not be reused. Every table needs a primary key,
    /// because the database may be published for logical replication.
    pub common: &'static str,
    pub sqlite: &'static str,
    pub postgres: &'static str,
}

/// The baseline, followed by one migration for each later version.
pub(crate) const MIGRATIONS: &[Migration] = &[
    Migration {
        common: include_str!("../schema/common.sql"),
        sqlite: include_str!("../schema/sqlite.sql"),
        postgres: include_str!("../schema/postgres.sql"),
    },
    Migration {
        common: include_str!("../schema/107.sql"),
        sqlite: "",
        postgres: "",
    },
    Migration {
        common: include_str!("../schema/108.sql"),
        sqlite: "",
        postgres: "",
    },
    Migration {
        common: include_str!("../schema/109.sql"),
        sqlite: "",
        postgres: "",
    },
    Migration {
        common: include_str!("../schema/110.sql"),
        sqlite: "",
        postgres: "",
    },
    Migration {
        common: include_str!("../schema/111.sql"),
        sqlite: "",
        postgres: "",
    },
    Migration {
        common: include_str!("../schema/112.sql"),
        sqlite: "",
        postgres: "",
    },
    Migration {
        common: include_str!("../schema/113.sql"),
        sqlite: include_str!("../schema/113.sqlite.sql"),
        postgres: include_str!("../schema/113.postgres.sql"),
    },
    Migration {
        common: include_str!("../schema/114.sql"),
        sqlite: include_str!("../schema/114.sqlite.sql"),
        postgres: include_str!("../schema/114.postgres.sql"),
    },
    Migration {
        common: include_str!("../schema/115.sql"),
        sqlite: include_str!("../schema/115.sqlite.sql"),
        postgres: include_str!("../schema/115.postgres.sql"),
    },
    Migration {
        common: include_str!("../schema/116.sql"),
        sqlite: "",
        postgres: "",
    },
    Migration {
        common: include_str!("../schema/117.sql"),
        sqlite: "",
        postgres: "",
    },
    Migration {
        common: include_str!("../schema/118.sql"),
        sqlite: "",
        postgres: "",
    },
    Migration {
        common: include_str!("../schema/119.sql"),
        sqlite: "",
        postgres: "",
    },
    Migration {
        common: include_str!("../schema/120.sql"),
        sqlite: "",
        postgres: include_str!("../schema/120.postgres.sql"),
    },
    Migration {
        common: include_str!("../schema/121.sql"),
        sqlite: "",
        postgres: "",
    },
];

/// The tables that [`crate::copy()`] copies row by row. Each referenced table comes before the
/// tables that refer to it.
pub(crate) const TABLES: &[&str] = &[
    "certificate",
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
    "inbox",
    "schedule",
    "attachment",
    "attachment_chunk",
    "attachment_usage",
    "consumer_group",
    "group_backfill",
    "dead_letter_usage",
    "feed",
    "feed_change",
    "feed_tombstone",
    "mqtt_retained",
    "mqtt_session",
    "mqtt_subscription",
    "mqtt_received",
    "mqtt_usage",
    "eviction_watermark",
    "signing_key",
    "destination",
    "silence",
    "alert",
    "alert_delivery",
    "alert_bundle",
    "monitor",
    "outage",
    "conversation",
    "amendment",
    "invitation",
    "private_channel",
    "escalation_policy",
    "rotation",
    "provider",
    "calendar",
    "secret_use",
    "paid_test",
    "monitor_activity",
    "monitor_will",
    "alert_event",
    "alert_fact",
    "second_factor",
    "password_use",
    "quota_use",
    "monitor_change",
    "monitor_need",
    "past_silence",
    // Append here.
];

/// Returns the migrations that a database at `version` lacks, each with the version it produces.
pub(crate) fn pending(
    migrations: &[Migration],
    version: u32,
) -> impl Iterator<Item = (u32, &Migration)> {
    (BASELINE_VERSION..)
        .zip(migrations)
        .filter(move |(next, _)| *next > version)
}

/// Fails with [`ErrorKind::Incompatible`] and instructions if a database at `version` cannot be
/// migrated. `name` stands for the database in the message.
pub(crate) fn check_version(name: &str, version: u32) -> Result<(), Error> {
    let message = match version {
        0 | BASELINE_VERSION..=LATEST_VERSION => return Ok(()),
        1..BASELINE_VERSION => format!(
            "{name} was written by a pre-release version of Hubbub (schema version {version}) and \
             cannot be upgraded; it has not been changed. To keep its history, run that version \
             and save each channel with `hubbub history CHANNEL --export > FILE`. Then start this \
             version with an empty data directory and database, create the accounts, rules and \
             durable channels again, and run `hubbub import FILE`"
        ),
        _ => format!(
            "{name} was written by a newer version of Hubbub (schema version {version}, this \
             server supports up to {LATEST_VERSION}); upgrade the server, or restore a \
             backup from before the upgrade"
        ),
    };
    Err(Error::new(ErrorKind::Incompatible, message))
}

/// Returns `true` if a database at `version` has data, and needs a migration.
pub(crate) fn is_outdated(version: u32) -> bool {
    (BASELINE_VERSION..LATEST_VERSION).contains(&version)
}

/// Returns the error for an outdated database that the servers in `names` have open. They belong to
/// an older release, because a server migrates its database before it uses it.
pub(crate) fn in_use_error(names: &[String]) -> Error {
    let servers = match names {
        [] => "another process".to_owned(),
        [name] => format!("the server {name}"),
        _ => format!("the servers {}", names.join(", ")),
    };
    let message = format!(
        "an older release of Hubbub is still using the database, so it cannot be upgraded; first \
         stop {servers}"
    );
    Error::new(ErrorKind::InUse, message)
}
