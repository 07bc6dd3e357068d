//! Warnings about existing data that an upgrade changes, or that behaves differently afterward.

/// The most names that one notice lists.
const MAX_NAMES: usize = 50;

/// A change of behavior that concerns the databases from before a version of the schema.
struct Notice {
    /// The first version of the schema that has the new behavior.
    version: u32,
    /// Selects the names of what is affected. It runs before any migration, so it must work on all
    /// earlier versions, and on both databases.
    affected: &'static str,
    /// A sentence that the names complete.
    text: &'static str,
}

const NOTICES: &[Notice] = &[
    Notice {
        version: 107,
        affected: "SELECT name FROM rotation ORDER BY name",
        text: "rotations now follow the calendar, so later shifts may have moved; check these with \
               `hubbub rotation list`",
    },
    Notice {
        version: 109,
        affected: "SELECT DISTINCT person FROM destination
            WHERE person IS NOT NULL AND conditions LIKE '%\"hours\"%'
                AND EXISTS (SELECT 1 FROM escalation_policy)
            ORDER BY person",
        text: "an alert of priority 3 or less no longer pages the next step during quiet \
               hours, but waits until they end for these people",
    },
    Notice {
        version: 111,
        affected: "SELECT channel FROM monitor WHERE counts_activity ORDER BY channel",
        text: "the alerts of a device's monitor still page, but no longer reach MQTT or NATS \
               subscribers, `hubbub sub --raw` or `--exec`; if a program needs them, use \
               `hubbub sub --json` or a route for these channels",
    },
];

/// The notices of one upgrade.
#[must_use = "log them once the upgrade is committed"]
pub(crate) struct UpgradeNotices(Vec<String>);

impl UpgradeNotices {
    /// Finds the notices for a database at `version`, before it is migrated. `query` returns the
    /// rows of a statement with one column of text.
    pub(crate) fn collect<E>(
        version: u32,
        mut query: impl FnMut(&'static str) -> Result<Vec<String>, E>,
    ) -> Result<UpgradeNotices, E> {
        let mut texts = Vec::new();
        for notice in NOTICES {
            if !(1..notice.version).contains(&version) {
                continue;
            }

            let mut names = query(notice.affected)?;
            if names.len() > MAX_NAMES {
                let omitted = names.split_off(MAX_NAMES);
                names.push(format!("and {} more", omitted.len()));
            }
            if !names.is_empty() {
                texts.push(format!("{}: {}", notice.text, names.join(", ")));
            }
        }
        Ok(UpgradeNotices(texts))
    }

    /// Logs the notices as warnings, because a terminal shows no other events of the startup.
    pub(crate) fn log(self) {
        for text in self.0 {
            log::warn!("after this upgrade, {text}");
        }
    }
}
