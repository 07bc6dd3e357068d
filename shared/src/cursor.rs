//! The point from which a subscription resumes.

use crate::message_id::MessageId;
use crate::refusal::ProtocolError;
use std::fmt;
use std::str::FromStr;

/// What a subscriber has received so far. Its text is `ID_LEN` or `ID.ID`, and is accepted by `subscribe … since`.
///
/// A durable message is delivered after its commit, so other messages with greater ids can overtake it. Therefore the cursor
/// tracks durable messages separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cursor {
    /// The greatest id received.
    pub id: MessageId,
    /// The position ([`MessageId::position`]) up to which all durable messages were received. If it is unknown, the hub
    /// estimates it from `id`, and may repeat some messages.
    pub position: Option<u64>,
}

impl Cursor {
    /// Returns the cursor after a message has been received. `cursor` is `None` before the first one.
    pub fn advance(cursor: Option<Cursor>, id: MessageId) -> Cursor {
        let cursor = cursor.unwrap_or(id.into());
        Cursor { id: cursor.id.max(id), position: cursor.position.max(id.position()) }
    }

    /// Returns whether the message with this id comes after the cursor.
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
            return Err(ProtocolError::bad_argument(format!("{durable} is not the id of a durable message")));
        }
        Ok(Cursor { id: id.parse()?, position })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_durable_messages_advance_position() {
        let overtaking = MessageId { hlc: 9, server: 7 };
        let cursor = Cursor::advance(None, MessageId::durable(5));
        let cursor = Cursor::advance(Some(cursor), overtaking);

        assert_eq!(cursor, Cursor { id: overtaking, position: Some(5) });
        assert!(cursor.precedes(MessageId::durable(6)));
        assert!(!cursor.precedes(MessageId::durable(5)) && !cursor.precedes(overtaking));
        assert_eq!(cursor.to_string().parse().ok(), Some(cursor));
        assert!(format!("{overtaking}.{overtaking}").parse::<Cursor>().is_err());
    }
}
