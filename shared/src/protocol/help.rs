//! The groups in which `help` lists the commands.

use super::command::Op::{self, *};

/// The commands that `help` shows first. In the text encoding, they fit on a screen of 24 rows.
pub const BASICS: [Op; 8] = [
    Name, Clients, Servers, Subscribe, Publish, Msg, Reverse, Welcome,
];

/// The name and the commands of each topic. Every command belongs to one topic.
#[rustfmt::skip]
const TOPICS: [(&str, &[Op]); 8] = [
    ("connection", &[Hello, Name, Whoami, Ip, Connected, Welcome, Clients, Whois, Watch, Quiet, Ping, Help, Parse,
        Close]),
    ("messages", &[Publish, Subscribe, Unsubscribe, Msg, History, Search, Channels, Lookup, Create, Topic, Delete, Who,
        Schedule, Schedules, Cancel]),
    ("chat", &[Edit, Redact, Conversations, Conversation, MarkRead, People, Profile, Private, Members]),
    ("jobs", &[Request, Serve, Unserve, Respond, Services, Reverse, Ack, Nack, Working, Release, Groups, Group]),
    ("alerting", &[Alert, Alerts, Ask, Await, Answer, Report, Silence, Silences, Monitor, Monitors, Route, Routes]),
    ("paging", &[Oncall, Contact, Contacts, Rotation, Rotations, Policy, Policies, Calendar, Provider, Providers,
        PushKey]),
    ("accounts", &[Login, Password, Totp, Token, Access, Account, Allow, Deny, Invite, Invites, Signup, Qr, Rekey]),
    ("admin", &[Servers, Stats, Kick, Ban, Unban, Retained, Unretain, Sessions, Discard, Import, Drain, Shutdown]),
];

/// Returns the commands of the topic with this name, ignoring case.
pub fn find_topic(word: &str) -> Option<&'static [Op]> {
    let (_, commands) = TOPICS
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(word))?;
    Some(commands)
}

/// Returns the names of the topics.
pub fn topic_names() -> Vec<String> {
    TOPICS.map(|(name, _)| name.to_owned()).into()
}

#[cfg(test)]
mod tests {
    use super::TOPICS;
    use crate::protocol::command::{COMMANDS, CommandSpec};

    #[test]
    fn every_command_belongs_to_one_topic() {
        for spec in COMMANDS {
            let topics = TOPICS.iter().filter(|(_, ops)| ops.contains(&spec.op));
            assert_eq!(topics.count(), 1, "the help topics of {}", spec.name);
        }
    }

    #[test]
    fn no_topic_hides_a_command() {
        for (name, _) in TOPICS {
            assert!(CommandSpec::find(name).is_none(), "{name}");
        }
    }
}
