//! Fills the conversation switcher, and opens what the user chooses in it.

use super::{App, Mode, UiEffect};
use crate::full::input::completion::ArgType;
use crate::full::input::switcher::{Choice, Directory, Switcher, SwitcherItem};
use crate::full::model::conversation::{Conversation, ConversationKind, PRIVATE_MARK};
use crate::parser::Addressee;
use hubbub_client::people::PersonInfo;
use hubbub_client::reply::ChannelInfo;
use hubbub_console::render::channel_label;
use hubbub_shared::encoding::text::quoted;
use hubbub_shared::names::is_system_channel;
use std::cmp::Reverse;
use std::collections::HashSet;

impl App {
    /// Opens the switcher, and requests the current channels and people.
    pub(super) fn open_switcher(&mut self) {
        self.fetch_names(ArgType::Channel);
        self.fetch_names(ArgType::User);
        self.mode = Mode::Switcher(Switcher::new(self.directory()));
    }

    /// Updates the switcher's items if it is open.
    pub(super) fn refresh_switcher(&mut self) {
        if matches!(self.mode, Mode::Switcher(_)) {
            let directory = self.directory();
            if let Mode::Switcher(switcher) = &mut self.mode {
                switcher.set_directory(directory);
            }
        }
    }

    /// Acts on the selected row of the switcher.
    pub(super) fn accept_switcher(&mut self) {
        let Mode::Switcher(switcher) = &mut self.mode else {
            return;
        };
        let Some(choice) = switcher.choice().cloned() else {
            if !switcher.rows().is_empty() {
                self.flash("nothing has this name; to create a channel, press Down and Enter");
            }
            return;
        };
        if let Choice::Toggle(prefix) = choice {
            return switcher.toggle(prefix);
        }

        self.mode = Mode::Typing;
        match choice {
            Choice::Show(label) => {
                let index = self.position(|c| c.label() == label);
                self.activate(index.unwrap_or(self.active_index));
            }
            Choice::Person(name) => self.activate_target(&Addressee::User(name)),
            Choice::Join(name) | Choice::Create(name) => self.join_channel(&name),
            Choice::CreatePrivate(name) => {
                self.replace_draft(&format!("/private create {} ", quoted(&name)));
                self.flash("add the names of the members, and press Enter");
            }
            Choice::Toggle(_) => {}
        }
    }

    /// Joins `channel`, and shows it once the hub has confirmed.
    pub(super) fn join_channel(&mut self, channel: &str) {
        self.draft_at_join = Some(self.active().draft.text());
        self.emit(UiEffect::Execute {
            line: format!("/join {}", quoted(channel)),
            target: None,
            source: self.active().kind.clone(),
        });
    }

    /// Returns the account named `name`, if the hub has listed one.
    pub(crate) fn person(&self, name: &str) -> Option<&PersonInfo> {
        let mut people = self.name_cache.people.iter();
        people.find(|person| person.name.eq_ignore_ascii_case(name))
    }

    fn directory(&self) -> Directory {
        // Conversations with mentions come first, then other unread ones. The active one is last.
        let mut open: Vec<_> = self.conversations.iter().enumerate().collect();
        open.sort_by_key(|(index, c)| {
            let urgency = Reverse((c.mentions > 0, c.unread > 0));
            (*index == self.active_index, urgency)
        });
        let mut items: Vec<SwitcherItem> = open.iter().map(|(_, c)| self.open_item(c)).collect();
        let mut labels: HashSet<String> = open.iter().map(|(_, c)| c.label()).collect();

        let channels = self.name_cache.channels.iter();
        let (for_people, others): (Vec<_>, Vec<_>) = channels
            .filter(|channel| !is_system_channel(&channel.name))
            .filter(|channel| !labels.contains(&*channel_label(&channel.name)))
            .partition(|channel| self.is_for_people(channel));
        items.extend(for_people.into_iter().map(channel_item));

        let accounts = self.name_cache.people.iter().map(|person| &person.name);
        for name in accounts.chain(&self.name_cache.users) {
            let is_other = *name != self.identity.name && !super::conversations::is_anonymous(name);
            if is_other && labels.insert(format!("@{name}")) {
                items.push(self.person_item(name, Choice::Person(name.clone())));
            }
        }

        Directory {
            items,
            other_channels: others.iter().map(|channel| channel.name.clone()).collect(),
            can_create_private: self.identity.account.is_some(),
        }
    }

    /// Returns `true` if people, rather than only machines, appear to use `channel`.
    fn is_for_people(&self, channel: &ChannelInfo) -> bool {
        let has_accounts = self.identity.account.is_some() || !self.name_cache.people.is_empty();
        channel.private
            || channel.followers > 0
            || !channel.topic.is_empty()
            || (!has_accounts && !channel.name.contains('.'))
    }

    fn open_item(&self, conversation: &Conversation) -> SwitcherItem {
        let choice = Choice::Show(conversation.label());
        let about = match &conversation.kind {
            ConversationKind::Direct(name) => return self.person_item(name, choice),
            ConversationKind::Channel(_) if conversation.private => "private channel",
            ConversationKind::Channel(pattern) if pattern.has_wildcards() => "pattern",
            ConversationKind::Channel(_) => "channel",
            ConversationKind::Hub | ConversationKind::Anonymous => "",
        };
        SwitcherItem {
            title: conversation.title(),
            about: about.to_owned(),
            choice,
        }
    }

    fn person_item(&self, name: &str, choice: Choice) -> SwitcherItem {
        let person = self.person(name);
        let title = match person.and_then(|person| person.display_name.as_ref()) {
            Some(display_name) => format!("@{name} ({display_name})"),
            None => format!("@{name}"),
        };
        let about = match person {
            Some(person) if person.online => "person, online",
            Some(_) => "person, offline",
            None => "person",
        };
        SwitcherItem {
            title,
            about: about.to_owned(),
            choice,
        }
    }
}

fn channel_item(channel: &ChannelInfo) -> SwitcherItem {
    let (mark, about) = if channel.private {
        (PRIVATE_MARK, "join private channel")
    } else {
        ("", "join channel")
    };
    SwitcherItem {
        title: format!("{mark}{}", channel_label(&channel.name)),
        about: about.to_owned(),
        choice: Choice::Join(channel.name.clone()),
    }
}
