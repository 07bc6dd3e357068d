//! The watermarks, which separate the indexed messages from the newer ones.

use crate::{Error, Sql, SqlExt};
use hubbub_shared::message::id::{Hlc, MessageId, Position};

/// The HLC values up to which messages are either indexed or queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Watermarks {
    pub(super) durable: Position,
    pub(super) write_behind: Hlc,
}

impl Watermarks {
    pub(crate) fn read(sql: &mut dyn Sql) -> Result<Watermarks, Error> {
        let select = "SELECT durable_hlc, write_behind_hlc FROM search_progress";
        let (durable, write_behind) = sql.query_one(select, &[])?;
        Ok(Watermarks {
            durable,
            write_behind,
        })
    }

    /// Returns `true` if the indexer has passed `id`, so that a new message with this id must be
    /// queued.
    pub(crate) fn have_passed(self, id: MessageId) -> bool {
        if id.server == MessageId::DURABLE {
            id.hlc <= self.durable.hlc()
        } else {
            id.hlc <= self.write_behind
        }
    }

    pub(super) fn advance(&mut self, id: MessageId) {
        if id.server == MessageId::DURABLE {
            self.durable = self.durable.max(Position::from_hlc(id.hlc));
        } else {
            self.write_behind = self.write_behind.max(id.hlc);
        }
    }
}

/// Returns the HLC value of the oldest message that is ahead of its watermark, if there is one.
pub(super) fn tail_start(sql: &mut dyn Sql) -> Result<Option<Hlc>, Error> {
    let select = "SELECT
            (SELECT hlc FROM message WHERE server = 0 AND hlc > durable_hlc
                ORDER BY hlc LIMIT 1),
            (SELECT hlc FROM message WHERE server <> 0 AND hlc > write_behind_hlc
                ORDER BY hlc LIMIT 1)
        FROM search_progress";
    let (durable, write_behind): (Option<Hlc>, _) = sql.query_one(select, &[])?;
    Ok([durable, write_behind].into_iter().flatten().min())
}
