//! The `edit` and `redact` commands.
//!
//! Both rewrite the stored message and its copies, and reply once every server has updated its
//! history cache and notified its subscribers.

use super::copies::Original;
use super::parse_id;
use crate::auth::AccessControl;
use crate::engine::{Engine, Hint, attachments};
use crate::operations::clients::direct::charge_storage;
use crate::operations::context::{Call, Outcome, Result, payload, reply_done, spawn_then};
use hubbub_hub::quota::exceeded;
use hubbub_hub::{Login, Principal, Timestamp, check_size};
use hubbub_shared::encoding::{Payload, PayloadBuf};
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::{self, AlertState};
use hubbub_shared::message::amendment::{DELETED_BY, EDITED};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::direct::{is_direct_channel, other_participant};
use hubbub_shared::names::{ClientName, is_inbox, validate_channel_name};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::error::{Code, DenialReason, ProtocolError};
use hubbub_shared::protocol::limits::{Limits, MAX_SHORT_TEXT_BYTES};
use hubbub_store::repository::{amendments, channels};
use hubbub_store::{Error, Record, Transaction};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A request to change one message, with the state that its transaction needs.
struct Amendment {
    channel: String,
    id: MessageId,
    /// The new payload, or `None` to delete the message.
    payload: Option<PayloadBuf<'static>>,
    access: Arc<AccessControl>,
    login: Option<Arc<Login>>,
    name: ClientName,
    /// The owner of the caller's attachments.
    tenant: String,
    at: Timestamp,
    limits: Limits,
}

pub(crate) fn edit(call: Call<'_>) -> Result<Outcome> {
    let payload =
        payload(call.command, "data").ok_or_else(|| call.command.missing_argument("data"))?;
    check_size(payload, None, &call.server.hub.limits)?;
    amend(call, Some(payload.to_buf()))
}

pub(crate) fn redact(call: Call<'_>) -> Result<Outcome> {
    amend(call, None)
}

fn amend(call: Call<'_>, payload: Option<PayloadBuf<'static>>) -> Result<Outcome> {
    let (server, caller, command) = (call.server, &*call.caller, call.command);
    let channel = validate_channel_name(&command.required("channel")?)?.to_owned();
    let id = parse_id(command, "message_id")?;
    let id = id.ok_or_else(|| command.missing_argument("message_id"))?;

    let is_deletion = payload.is_none();
    let is_moderator = is_deletion && server.access.is_admin(caller.login.as_deref());
    if !is_moderator {
        let access = &server.access;
        caller.authorize(Permission::Read, SubjectKind::Channel, &channel, access)?;
        let own = caller.principal().account().map_or("", |id| &id.name);
        match other_participant(&channel, own) {
            // One can always take a direct message back.
            Some(_) if is_deletion => {}
            Some(to) => caller.authorize(Permission::Write, SubjectKind::Person, &to, access)?,
            None => caller.authorize(Permission::Write, SubjectKind::Channel, &channel, access)?,
        }
    }
    if is_inbox(&channel) {
        return Err(no_such_message(id));
    }
    if let Some(payload) = &payload
        && is_direct_channel(&channel)
        && !charge_storage(&call, payload.get().len())
    {
        return Err(exceeded("stored direct messages"));
    }

    let (engine, sync) = (server.engine()?.clone(), server.conversations.clone());
    let amendment = Arc::new(Amendment {
        channel: channel.clone(),
        id,
        payload,
        access: server.access.clone(),
        login: caller.login.clone(),
        name: caller.name.clone(),
        tenant: attachments::owner(server.tenant_of(caller)),
        at: call.turn.timestamp,
        limits: server.hub.limits.clone(),
    });
    let (tenant, subject) = (
        server.tenant_of(caller).id,
        format!("message/{channel}/{id}"),
    );
    let actor = caller.actor();
    let committed = async move {
        // If the flush fails, a message can exist without being in the database.
        let flushed = sync.flush_channels(&engine, vec![channel.clone()]).await;
        let not_found = flushed.err().unwrap_or_else(|| no_such_message(id));

        // On PostgreSQL, locking a channel creates its row.
        let name = channel.clone();
        let stored = engine
            .store
            .query(tenant, move |sql| channels::get(sql, &name));
        if !stored.await?.has_messages {
            return Err(not_found);
        }

        let writer = amendment.clone();
        let write = move |sql: &mut dyn Transaction| writer.write(sql, &not_found);
        engine
            .store
            .transact_channels(vec![channel], write)
            .await??;
        if is_moderator {
            actor.log(&subject, "deleted");
        }
        engine.hints.broadcast(Hint::Retained);
        let result = if is_deletion {
            amendment.delete_dead_letters(&engine, tenant).await
        } else {
            Ok(())
        };
        sync.propagate(&engine).await;
        result
    };
    spawn_then(call.into_context(), committed, move |_, committed| {
        committed?;
        let verb = if is_deletion { "deleted" } else { "edited" };
        reply_done(format!("{verb} message {id}"))
    })
}

impl Amendment {
    fn write(
        &self,
        sql: &mut dyn Transaction,
        not_found: &ProtocolError,
    ) -> std::result::Result<Result<()>, Error> {
        sql.flush_channel(&self.channel)?;
        let page = amendments::get(sql, &self.channel, self.id)?;
        let Some((_, old)) = page.iter().next() else {
            return Ok(Err(not_found.clone()));
        };
        let headers = match self.authorize(&old).and_then(|()| self.new_headers(&old)) {
            Ok(headers) => headers,
            Err(error) => return Ok(Err(error)),
        };

        let is_deletion = self.payload.is_none();
        let new = match &self.payload {
            Some(payload) => Record {
                payload: payload.get(),
                headers: headers.as_json(),
                ..old
            },
            None => tombstone(&old, &headers),
        };
        // A busy channel is always full, and must still allow correcting a short message.
        let growth = new.payload.len().saturating_sub(old.payload.len());
        if growth > 0
            && new.payload.len() > MAX_SHORT_TEXT_BYTES
            && !channels::has_room(sql, &self.channel, growth, self.limits.history_bytes)?
        {
            let message = "the channel's history has no room for a longer text; send a new message";
            return Ok(Err(ProtocolError::new(Code::TooLarge, message)));
        }
        amendments::rewrite(sql, &self.channel, self.id, [&old, &new], is_deletion)?;
        let original = Original {
            channel: &self.channel,
            id: self.id,
            item: old.item(),
        };
        if is_deletion {
            let owner = Some(self.tenant.as_str()).filter(|_| !self.is_admin());
            original.delete_copies(sql, owner)?;
            self.delete_quotations(sql, &old)?;
        } else {
            original.edit_copies(sql, new.payload)?;
        }
        Ok(Ok(()))
    }

    /// If `old` has opened an alert, deletes the acknowledgments and the resolution, in which the
    /// hub has repeated its text.
    fn delete_quotations(
        &self,
        sql: &mut dyn Transaction,
        old: &Record<'_>,
    ) -> std::result::Result<(), Error> {
        let headers = Headers::trusted(old.headers);
        let is_opening = AlertState::from_headers(old.headers) == Some(AlertState::Open);
        let Some(alert_id) = headers.get(alert::ID).filter(|_| is_opening) else {
            return Ok(());
        };

        let header = format!(r#""{}":"{alert_id}""#, alert::ID);
        for id in amendments::later_with_header(sql, &self.channel, self.id, &header)? {
            let page = amendments::get(sql, &self.channel, id)?;
            for (_, later) in page.iter() {
                let text = later.payload.to_text();
                let quotation = text.split_once(": ").map_or("", |(_, quotation)| quotation);
                if AlertState::from_headers(later.headers) != Some(AlertState::Open)
                    && !quotation.is_empty()
                    && old.payload.to_text().starts_with(quotation)
                {
                    self.delete_derived(sql, &self.channel, id, &later)?;
                }
            }
        }
        Ok(())
    }

    /// Deletes the dead letters of the message. Its jobs must have been deleted, so that no more of
    /// them can fail.
    async fn delete_dead_letters(self: Arc<Self>, engine: &Engine, tenant: u64) -> Result<()> {
        let (channel, id) = (self.channel.clone(), self.id);
        let find = engine.store.query(tenant, move |sql| {
            amendments::dead_letters(sql, &channel, id)
        });
        let letters = find.await?;
        if letters.is_empty() {
            return Ok(());
        }

        let channels: BTreeSet<_> = letters.iter().map(|(channel, _)| channel.clone()).collect();
        let write = move |sql: &mut dyn Transaction| {
            for (channel, id) in &letters {
                sql.flush_channel(channel)?;
                for (_, letter) in amendments::get(sql, channel, *id)?.iter() {
                    self.delete_derived(sql, channel, *id, &letter)?;
                    let item = letter.item();
                    Original {
                        channel,
                        id: *id,
                        item,
                    }
                    .delete_jobs(sql)?;
                }
            }
            Ok(())
        };
        engine
            .store
            .transact_channels(Vec::from_iter(channels), write)
            .await
    }

    /// Deletes a message that the hub has derived from the deleted one.
    fn delete_derived(
        &self,
        sql: &mut dyn Transaction,
        channel: &str,
        id: MessageId,
        old: &Record<'_>,
    ) -> std::result::Result<(), Error> {
        let headers = self.tombstone_headers(id, old);
        amendments::rewrite(sql, channel, id, [old, &tombstone(old, &headers)], true)
    }

    fn is_admin(&self) -> bool {
        self.access.is_admin(self.login.as_deref())
    }

    fn authorize(&self, message: &Record<'_>) -> Result<()> {
        if self.payload.is_none() && self.is_admin() || self.is_sender(message) {
            return Ok(());
        }
        Err(ProtocolError::denied(
            DenialReason::AccessDenied,
            "only its sender can edit a message, and only its sender or an admin can delete it",
        ))
    }

    /// Returns `true` if the caller has sent `message`. Once a hub has accounts, a name proves that
    /// only if it is reserved for the caller's account.
    fn is_sender(&self, message: &Record<'_>) -> bool {
        let login = self.login.as_deref();
        let has_same_name = self.name.as_str().eq_ignore_ascii_case(message.from);
        match login.map_or(&Principal::Anonymous, |login| &login.principal) {
            Principal::Account(id, _) => {
                let is_reserved = ClientName::parse(message.from)
                    .is_ok_and(|from| matches!(self.access.check_name(&from, login), Ok(true)));
                // An older message is from an earlier user of the name.
                let created_ms = self
                    .access
                    .cache()
                    .account(&id.name)
                    .map(|own| own.created_ms);
                is_reserved && created_ms.is_some_and(|created_ms| created_ms <= message.at_ms)
            }
            Principal::Operator => has_same_name,
            _ => has_same_name && !self.access.has_accounts(),
        }
    }

    fn tombstone_headers(&self, id: MessageId, old: &Record<'_>) -> Headers<'static> {
        // ntfy's apps remove the notification that `sequence` names. An alert must stay.
        let old_headers = Headers::trusted(old.headers);
        let is_alert = AlertState::from_headers(old.headers).is_some();
        let sequence = old_headers.get("sequence").filter(|_| !is_alert);

        let mut headers = Headers::default();
        headers.append("event", "message_delete");
        headers.append(
            "sequence",
            &sequence.unwrap_or_else(|| id.to_string().into()),
        );
        headers.append(DELETED_BY, self.name.as_str());
        headers
    }

    fn new_headers(&self, old: &Record<'_>) -> Result<Headers<'static>> {
        let Some(payload) = &self.payload else {
            return Ok(self.tombstone_headers(self.id, old));
        };

        let mut headers = Headers::trusted(old.headers).into_owned();
        let is_alert = AlertState::from_headers(old.headers).is_some();
        if headers.get(DELETED_BY).is_some() && old.payload.is_empty() {
            return Err(ProtocolError::bad_argument(
                "a deleted message cannot be edited",
            ));
        }
        if is_alert || headers.is_base64() {
            return Err(ProtocolError::bad_argument(
                "alerts and binary messages cannot be edited; send a new message instead",
            ));
        }
        headers.set(EDITED, self.at.as_str());
        // The new header must not take the message beyond the limits that its readers enforce.
        Headers::parse_stored(headers.as_json().unwrap_or("{}"))?;
        check_size(payload.get(), headers.as_json(), &self.limits)?;
        Ok(headers)
    }
}

fn tombstone<'a>(old: &Record<'a>, headers: &'a Headers<'_>) -> Record<'a> {
    Record {
        payload: Payload::Text(""),
        headers: headers.as_json(),
        reply: None,
        ..*old
    }
}

fn no_such_message(id: MessageId) -> ProtocolError {
    ProtocolError::new(
        Code::BadArgument,
        format!("the channel has no stored message {id}; search shows the ids of messages"),
    )
}
