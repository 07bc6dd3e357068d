//! Makes *team channels* durable automatically: the default channels, and those that a person
//! starts.
//!
//! A person starts a channel with its first message, its topic or `create`. Subscribing does not
//! count, because the person may only be watching a device. Nor does using a channel in which
//! others have written, because their publishes would then wait for the disk.

use super::metadata::ChannelUpdate;
use crate::context::{Caller, Server};
use crate::publish::typed::is_chatting;
use hubbub_auth::records::Account;
use hubbub_broker::{Channel, Now, Principal};
use hubbub_net::rt;
use hubbub_shared::Retention;
use hubbub_shared::names::{is_inbox, is_system_channel};
use hubbub_shared::protocol::error::Code;
use hubbub_shared::protocol::limits::TEAM_HISTORY_BYTES;

/// The retention of a private channel, and of one that a person has started.
pub(crate) const TEAM_RETENTION: Retention = Retention {
    seconds: None,
    bytes: Some(TEAM_HISTORY_BYTES),
};

/// The source of a [`ChannelUpdate`].
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum UpdateCause {
    #[default]
    Program,
    /// A person's command. An unused channel gets [`TEAM_RETENTION`], unless the command sets a
    /// retention.
    Person,
    /// A person's message. It changes the channel only if that becomes a team channel.
    Chat,
}

impl Server {
    /// Returns the cause of a caller's commands. The operator is a person once the hub has accounts.
    pub(super) fn update_cause(&self, caller: &Caller) -> UpdateCause {
        let is_person = match self.access.personal_account(caller.login.as_deref()) {
            Some(id) => {
                let cache = self.access.cache();
                cache.account(&id.name).is_some_and(Account::can_log_in)
            }
            None => *caller.principal() == Principal::Operator && self.access.has_accounts(),
        };
        if is_person {
            UpdateCause::Person
        } else {
            UpdateCause::Program
        }
    }

    /// Returns `true` for the channels that new accounts start with. They belong to nobody.
    #[inline]
    pub(crate) fn is_default_channel(&self, name: &str) -> bool {
        let defaults = &self.accounts.invitation_defaults.channels;
        defaults.iter().any(|channel| channel == name)
    }

    /// Makes a channel durable in the background, if `caller` is a person. The caller must have just
    /// written the channel's first batch, or any batch in a default channel.
    #[cold]
    pub(crate) fn keep_chat(&self, caller: &Caller, channel: &Channel, now: Now) {
        let name = &channel.name;
        if !is_chatting(caller)
            || self.update_cause(caller) != UpdateCause::Person
            || is_inbox(name)
            || is_system_channel(name)
            || self.broker.channels.metadata.is_permanent(name)
        {
            return;
        }

        let update = ChannelUpdate {
            cause: UpdateCause::Chat,
            is_unused: true,
            ..ChannelUpdate::default()
        };
        let commit = self.update_channel(Some(caller), name, update, now);
        let name = name.clone();
        rt::spawn(async move {
            if let Err(error) = async { commit?.await }.await {
                let level = match error.code {
                    Code::Storage => log::Level::Warn,
                    _ => log::Level::Debug,
                };
                log::log!(level, channel = &*name; "cannot make the channel durable: {}", error.message);
            }
        });
    }
}
