//! Checks programs, channels, access rules and tokens.

use super::{Checked, Checker, Generated, Result, warnings};
use crate::commands::config::canonical;
use crate::commands::config::entry::{Entry, Kind};
use crate::commands::config::file::Mistake;
use crate::commands::config::hub::Call;
use crate::commands::config::variables::Unset;
use hubbub_client::reply::{CreateReply, Done, TokenInfo, TokenReply};
use hubbub_shared::Op;
use hubbub_shared::names::{fold_case, validate_channel_name};
use hubbub_shared::protocol::access::{EVERYONE, Rule};
use serde_json::json;
use std::collections::BTreeMap;

impl Checker<'_> {
    pub(super) async fn program(&self, entry: &Entry) -> Result<Checked> {
        if self.hub.accounts.is_empty() {
            let message = "the hub needs an admin first; run hubbub account add NAME --admin";
            return Err(Mistake::at(entry, "name", message).into());
        }
        let mut accounts = self.hub.accounts.iter();
        let name = match accounts.find(|it| it.name.eq_ignore_ascii_case(entry.name())) {
            Some(account) if account.program => &account.name,
            Some(person) => {
                let message = format!(
                    "{} is a person; give the program another name, or use [[access]] for rules",
                    person.name
                );
                return Err(Mistake::at(entry, "name", message).into());
            }
            None => entry.name(),
        };
        let program = Entry::new(Kind::Program, name);
        let call = Call::for_entry(Op::Account, entry).with("action", "add");
        if self.hub.of(Kind::Program).all(|it| it.id != program.id) {
            self.dry_run::<Done>(entry, &call).await?;
        }
        Ok(Checked::new(program, vec![call]))
    }

    pub(super) async fn channel(&self, entry: &Entry) -> Result<Checked> {
        let create = json!({
            "channel": entry.name(),
            "keep": entry.text("keep").unwrap_or("default"),
            "topic": entry.text("topic").unwrap_or_default(),
            // A shorter retention is one of the risks that the user confirms.
            "force": true,
        });
        let create = Call::new(Op::Create, create);
        let reply: CreateReply = self.dry_run(entry, &create).await?;
        let name = validate_channel_name(entry.name());
        let name = name.map_err(|error| Mistake::at(entry, "name", error.message))?;
        let preview = reply.preview.unwrap_or_default();
        let channel = canonical::channel(name, &preview.topic, preview.keep);
        let old = self.existing(&channel);

        let mut checked = Checked::new(channel, Vec::new());
        let private = Call::new(Op::Private, json!({ "channel": entry.name() }));
        if entry.has("members") {
            let members = self.members(entry)?;
            let call = private.with("action", "create").with("replace", true);
            let call = call.with("members", &*members);
            checked.calls.push(call.clone());
            // Once the rules are in place, the reply says which members cannot read the channel.
            checked.last_call = Some(call);
            checked.entry.options.insert("members", members.into());
        } else if old.is_some_and(|old| old.has("members")) {
            checked.last_call = Some(private.with("action", "off"));
            let risk = format!("{name} would become public, with its history");
            checked.risks.push(risk);
        }

        checked.calls.push(create);
        checked.is_needed = !preview.keeps_retention || old.is_none() && !preview.is_permanent;
        if preview.shortens_retention {
            let risk = format!("{name} would keep less history, which can delete messages");
            checked.risks.push(risk);
        }
        Ok(checked)
    }

    /// Returns the members of a private channel in the hub's spelling and order.
    fn members(&self, entry: &Entry) -> Result<Vec<String>> {
        let mut members = BTreeMap::new();
        for name in entry.list("members") {
            let name = self.account(entry, "members", name)?;
            members.insert(fold_case(&name), name);
        }
        Ok(members.into_values().collect())
    }

    pub(super) async fn rule(&self, entry: &Entry) -> Result<Checked> {
        let rule = entry.list("can")[0].parse::<Rule>();
        let rule = rule.map_err(|error| Mistake::at(entry, "can", error.message))?;
        let who = if entry.name().eq_ignore_ascii_case(EVERYONE) {
            EVERYONE.to_owned()
        } else {
            self.account(entry, "who", entry.name())?
        };
        let subject = rule.subject.to_string();
        let call = json!({ "who": who, "subject": subject, "access": rule.access });
        let call = Call::new(Op::Allow, call);
        let mut checked = Checked::new(canonical::rule(&who, &rule), vec![call.clone()]);

        // A new program does not exist yet, so its rule is checked as one for everyone.
        if who == EVERYONE || self.hub.accounts.iter().any(|it| it.name == who) {
            let reply: Done = self.dry_run(entry, &call).await?;
            checked.notes.extend(warnings(&reply.feedback));
        } else {
            self.dry_run::<Done>(entry, &call.with("who", EVERYONE))
                .await?;
        }
        Ok(checked)
    }

    pub(super) async fn token(&mut self, entry: &Entry) -> Result<Checked> {
        let account = self.account(entry, "account", entry.name())?;
        let mut accounts = self.hub.accounts.iter();
        if accounts.any(|it| it.name == account && !it.program) {
            let message = format!("{account} is a person; only a [[program]] has tokens here");
            return Err(Mistake::at(entry, "account", message).into());
        }
        if let Some(Err(_)) = entry.text("expires").map(str::parse::<jiff::Timestamp>) {
            let message = "expires must be a time such as 2027-06-01T00:00:00Z";
            return Err(Mistake::at(entry, "expires", message).into());
        }

        let secret = self.variables.expand(entry.list("secret")[0]);
        let call = Call::for_entry(Op::Token, entry).with("secret", secret.as_deref().ok());
        let call = call.with("action", "create").with("of", &*account);
        let reply: TokenReply = self.dry_run(entry, &call).await?;
        let token = canonical::token(&TokenInfo {
            id: reply.id,
            account: reply.account,
            label: reply.label,
            restrictions: reply.restrictions,
            expires_at: reply.expires_at,
            ..TokenInfo::default()
        });
        let mut checked = Checked::new(token, vec![call.with("secret", &*reply.token)]);

        match secret {
            // A token's options cannot be changed, so it is created again.
            Ok(_) if self.existing(&checked.entry).is_some() => {
                let delete = json!({ "action": "delete", "of": checked.entry.id });
                checked.calls.insert(0, Call::new(Op::Token, delete));
            }
            Ok(_) => {}
            Err(unset) => {
                if let Some(kept) = self.kept_token(entry, &checked.entry, &unset)? {
                    self.kept.insert(unset.variable);
                    return Ok(Checked::new(kept, Vec::new()));
                }
                let variable = unset.variable;
                if self.generated.iter().any(|it| it.variable == variable) {
                    let message = format!("another token has {variable}; give each its own");
                    return Err(Mistake::at(entry, "secret", message).into());
                }
                checked.notes.push(format!(
                    "{variable} is not set, so apply generates it, on a terminal or with --secrets"
                ));
                self.generated.push(Generated {
                    variable,
                    value: reply.token,
                    url: None,
                });
            }
        }
        Ok(checked)
    }

    /// Returns the hub's token that an unset variable stands for, unless the account has no other
    /// with the label of `canonical`.
    fn kept_token(&self, entry: &Entry, canonical: &Entry, unset: &Unset) -> Result<Option<Entry>> {
        let mut candidates = self.candidates(Kind::Token, canonical.name(), unset);
        candidates.retain(|it| it.text("label") == canonical.text("label"));
        if let Some(named) = self.named_secret(Kind::Token, unset)
            && candidates.iter().any(|it| it.id == named.id)
        {
            candidates.retain(|it| it.id == named.id);
        }
        if candidates.is_empty() {
            return Ok(None);
        }

        let secret = self.choose(entry, "secret", unset, canonical, candidates)?;
        let token = self.unclaimed[&(Kind::Token, secret.id.clone())];
        if !token.equals_except("secret", canonical) {
            let message = "to change a token, supply its secret; for a new one, change its label";
            return Err(Mistake::at(entry, "secret", message).into());
        }
        Ok(Some(token.clone()))
    }
}
