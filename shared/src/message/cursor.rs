//! Cursors for resuming a subscription.

use crate::message::id::{MessageId, Position};
use crate::protocol::error::ProtocolError;
use std::fmt;
use std::str::FromStr;

/// The point from which a subscriber resumes. Its text form is accepted by `subscribe … since`:
/// either `id` alone, or `id` and `position` as two message ids separated by a dot.
///
/// Durable messages, which are stored in the database, are tracked separately in `position`. They
/// are delivered only after they have been committed, so non-durable messages with greater ids can
/// overtake them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cursor {
    /// The greatest id received.
    pub id: MessageId,
    /// The position in the database's commit order ([`MessageId::position`]) up to which all
    /// durable messages were received. If `None`, the hub estimates it from `id` and may redeliver
    /// some messages.
    pub position: Option<Position>,
}

impl Cursor {
    /// Returns the cursor advanced past the message `id`. `cursor` is `None` before the first
    /// message.
    pub fn advance(cursor: Option<Cursor>, id: MessageId) -> Cursor {
        let cursor = cursor.unwrap_or(id.into());
        Cursor {
            id: cursor.id.max(id),
            position: cursor.position.max(id.position()),
        }
    }

    /// Returns `true` if the message `id` comes after the cursor.
    pub fn precedes(self, id: MessageId) -> bool {
        match self.position.zip(id.position()) {
            Some((received, position)) => received < position,
            None => self.id < id,
        }
    }
}

impl From<MessageId> for Cursor {
    fn from(id: MessageId) -> Cursor {
        Cursor { id, position: None }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.position {
            Some(position) => write!(f, "{}.{}", self.id, MessageId::durable(position)),
            None => self.id.fmt(f),
        }
    }
}

impl FromStr for Cursor {
    type Err = ProtocolError;

    fn from_str(text: &str) -> Result<Cursor, ProtocolError> {
        let Some((id, durable)) = text.split_once('.') else {
            return text.parse::<MessageId>().map(Cursor::from);
        };
        let position = durable.parse::<MessageId>()?.position();
        if position.is_none() {
            return Err(ProtocolError::bad_argument(format!(
                "{durable} is not the id of a durable message"
            )));
        }
        Ok(Cursor {
            id: id.parse()?,
            position,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::id::Hlc;

    #[test]
    fn only_durable_messages_advance_position() {
        let overtaking = MessageId {
            hlc: Hlc::new(9),
            server: 7,
        };
        let cursor = Cursor::advance(None, MessageId::durable(Position::new(5)));
        let cursor = Cursor::advance(Some(cursor), overtaking);

        assert_eq!(
            cursor,
            Cursor {
                id: overtaking,
                position: Some(Position::new(5))
            }
        );
        assert!(cursor.precedes(MessageId::durable(Position::new(6))));
        assert!(
            !cursor.precedes(MessageId::durable(Position::new(5))) && !cursor.precedes(overtaking)
        );
        assert_eq!(cursor.to_string().parse().ok(), Some(cursor));
        assert!(
            format!("{overtaking}.{overtaking}")
                .parse::<Cursor>()
                .is_err()
        );
    }
}
