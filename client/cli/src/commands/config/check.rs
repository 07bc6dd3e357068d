//! Checks one entry of the file with a dry run, and finds the commands that apply it.

use super::canonical;
use super::entry::{Entry, Kind, Secret};
use super::file::{Mistake, suggest};
use super::hub::{Call, Snapshot};
use super::variables::{self, Unset, Variables};
use hubbub_client::delivery::{MonitorReply, RouteReply, SilencesReply};
use hubbub_client::oncall::{PolicyReply, RotationReply};
use hubbub_client::reply::{CreateReply, Done, TokenInfo, TokenReply};
use hubbub_client::{Client, Code, Error};
use hubbub_shared::Op;
use hubbub_shared::names::{closest_match, fold_case, is_topic, quote, validate_channel_name};
use hubbub_shared::protocol::access::{Permission, Rule, Subject, SubjectKind};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::MAX_POLICY_ITEMS;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const EVERYONE: &str = "everyone";

/// Why an entry cannot be applied.
pub(super) enum CheckError {
    Mistake(Mistake),
    /// The hub has failed, or cannot be reached.
    Hub(Error),
}

impl From<Mistake> for CheckError {
    fn from(mistake: Mistake) -> CheckError {
        CheckError::Mistake(mistake)
    }
}

type Result<T> = std::result::Result<T, CheckError>;

/// The result of checking an entry.
pub(super) struct Checked {
    /// The canonical entry.
    pub entry: Entry,
    /// The commands that give the hub this entry.
    pub calls: Vec<Call>,
    /// A command that must wait for the other entries of this kind.
    pub last_call: Option<Call>,
    /// Whether the commands are needed even if the hub has an equal entry, which shows no secrets.
    pub is_needed: bool,
    /// What the change means, beyond its options.
    pub notes: Vec<String>,
    /// The effects that need a confirmation.
    pub risks: Vec<String>,
}

impl Checked {
    fn new(entry: Entry, calls: Vec<Call>) -> Checked {
        Checked {
            entry,
            calls,
            last_call: None,
            is_needed: false,
            notes: Vec::new(),
            risks: Vec::new(),
        }
    }
}

/// A token or a ping key that the hub has generated in a dry run. The real command supplies it, so
/// that it can be saved first.
pub(super) struct Generated {
    pub variable: String,
    pub value: String,
    /// The ping URL, unless this is a token.
    pub url: Option<String>,
}

/// Checks entries in the order of their kinds.
pub(super) struct Checker<'a> {
    pub client: &'a Client,
    pub hub: &'a Snapshot,
    /// The entries of the file, and those of the hub unless they are to be pruned.
    pub remaining: Vec<&'a Entry>,
    /// The hub's entries by their kinds and IDs, except for those that the file has had so far.
    pub unclaimed: BTreeMap<(Kind, String), &'a Entry>,
    /// The commands for rotations and policies so far, as the argument `assume` takes them.
    pub assumed: Vec<Value>,
    pub variables: Variables,
    /// The unset variables that stand for a secret of the hub.
    pub kept: BTreeSet<String>,
    pub generated: Vec<Generated>,
}

impl<'a> Checker<'a> {
    pub(super) async fn check(&mut self, entry: &Entry) -> Result<Checked> {
        match entry.kind {
            Kind::Program => self.program(entry).await,
            Kind::Access => self.rule(entry).await,
            Kind::Token => self.token(entry).await,
            Kind::Channel => self.channel(entry).await,
            Kind::Rotation => self.rotation(entry).await,
            Kind::Policy => self.policy(entry).await,
            Kind::Silence => self.silence(entry).await,
            Kind::Route => self.route(entry).await,
            Kind::Monitor => self.monitor(entry).await,
        }
    }

    /// Returns the hub's entry with the ID of a canonical one.
    fn existing(&self, entry: &Entry) -> Option<&'a Entry> {
        self.unclaimed.get(&(entry.kind, entry.id.clone())).copied()
    }

    /// Sends the dry run of a command that applies `entry`.
    ///
    /// The hub's errors do not name an argument. To find the line of a mistake, the dry run is
    /// repeated without each key in turn.
    async fn dry_run<T: DeserializeOwned>(&self, entry: &Entry, call: &Call) -> Result<T> {
        let mode = match call.op {
            Op::Monitor => json!("validate"),
            _ => json!(true),
        };
        let call = call.clone().with("dry_run", mode);
        let error = match call.send(self.client).await {
            Ok(reply) => return Ok(reply),
            Err(Error::Rejected(error)) if !is_hubs_fault(&error) => error,
            Err(error) => return Err(CheckError::Hub(error)),
        };

        let mut culprit = entry.kind.keys()[0].name;
        for key in entry.kind.keys()[1..]
            .iter()
            .filter(|it| entry.has(it.name))
        {
            let reduced = call.clone().without(key.argument);
            match reduced.send::<Value>(self.client).await {
                Ok(_) => return Err(Mistake::at(entry, key.name, error.message).into()),
                Err(Error::Rejected(other)) if other.message == error.message => {}
                Err(_) => culprit = key.name,
            }
        }
        Err(Mistake::at(entry, culprit, error.message).into())
    }

    /// Returns the hub's spelling of an account that will exist, which `key` of `entry` names.
    fn account(&self, entry: &Entry, key: &str, name: &str) -> Result<String> {
        let programs = self.remaining.iter().filter(|it| it.kind == Kind::Program);
        let people = self.hub.accounts.iter().filter(|it| !it.program);
        let mut names = Vec::from_iter(people.map(|it| &*it.name));
        names.extend(programs.map(|it| it.name()));
        if let Some(found) = names.iter().find(|it| it.eq_ignore_ascii_case(name)) {
            return Ok((*found).to_owned());
        }
        let hint = match closest_match(name, names) {
            Some(closest) => format!("did you mean {closest}?"),
            None => "invite a person first, or add a [[program]]".to_owned(),
        };
        let message = format!("there is no account named {}; {hint}", quote(name));
        Err(Mistake::at(entry, key, message).into())
    }

    /// Returns the hub's secret that an unset variable stands for: the one that an export gives this
    /// name, or else the only one of the `candidates` that fits the text before the variable.
    fn keep(
        &mut self,
        entry: &Entry,
        key: &str,
        unset: Unset,
        mut candidates: Vec<&'a Secret>,
    ) -> Result<&'a Secret> {
        let Unset { variable, prefix } = unset;
        let mut all = self.hub.of(entry.kind).flat_map(|it| &it.secrets);
        let named = all.find(|it| it.variable == variable && prefix.is_empty());
        candidates.retain(|secret| {
            let public = secret.masked.split('…').next().unwrap_or_default();
            public.starts_with(&prefix) || prefix.starts_with(public)
        });
        let reason = match (named, &candidates[..]) {
            (Some(secret), _) | (None, &[secret]) => {
                self.kept.insert(variable);
                return Ok(secret);
            }
            (None, []) => "the hub has no such secret yet",
            (None, _) => "it could stand for several of the hub's secrets",
        };
        let message = format!("set the environment variable {variable}, because {reason}");
        Err(Mistake::at(entry, key, message).into())
    }

    /// Records a secret that the hub has generated for `key` of `entry`. `canonical` suggests the
    /// variable, unless the file has one.
    fn generate(
        &mut self,
        entry: &Entry,
        key: &str,
        canonical: &Entry,
        value: &str,
        url: Option<String>,
    ) {
        let names = variables::names(entry.text(key).unwrap_or_default()).unwrap_or_default();
        let variable = match (names.first(), canonical.secrets.first()) {
            (Some(name), _) => {
                self.variables.set(name, value);
                (*name).to_owned()
            }
            (None, Some(secret)) => secret.variable.clone(),
            (None, None) => return,
        };
        self.generated.push(Generated {
            variable,
            value: value.to_owned(),
            url,
        });
    }

    async fn program(&self, entry: &Entry) -> Result<Checked> {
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

    async fn rule(&self, entry: &Entry) -> Result<Checked> {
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
            checked.notes.extend(reply.warning);
        } else {
            self.dry_run::<Done>(entry, &call.with("who", EVERYONE))
                .await?;
        }
        Ok(checked)
    }

    async fn token(&mut self, entry: &Entry) -> Result<Checked> {
        let account = self.account(entry, "account", entry.name())?;
        if self
            .hub
            .accounts
            .iter()
            .any(|it| it.name == account && !it.program)
        {
            let message = format!("{account} is a person; only a [[program]] has tokens here");
            return Err(Mistake::at(entry, "account", message).into());
        }
        if let Some(Err(_)) = entry.text("expires").map(str::parse::<jiff::Timestamp>) {
            let message = "expires must be a time such as 2027-06-01T00:00:00Z";
            return Err(Mistake::at(entry, "expires", message).into());
        }

        let call = Call::for_entry(Op::Token, entry).without("secret");
        let mut call = call.with("action", "create").with("of", &*account);
        let secret = entry.text("secret").map(|it| self.variables.expand(it));
        if let Some(Ok(secret)) = &secret {
            call = call.with("secret", &**secret);
        }
        let reply: TokenReply = self.dry_run(entry, &call).await?;
        let value = reply.token;
        let mut token = TokenInfo {
            id: reply.id,
            account: reply.account,
            label: reply.label,
            restrictions: reply.restrictions,
            expires_at: reply.expires_at,
            ..TokenInfo::default()
        };
        let call = call.with("secret", &*value);

        let mut checked = Checked::new(canonical::token(&token), vec![call]);
        if let Some(Ok(_)) = secret {
            // A token's options cannot be changed, so it is created again.
            if self.existing(&checked.entry).is_some() {
                let delete = json!({ "action": "delete", "of": token.id });
                checked.calls.insert(0, Call::new(Op::Token, delete));
            }
            return Ok(checked);
        }

        let tokens = self.unclaimed.values().filter(|it| it.kind == Kind::Token);
        let label = checked.entry.text("label");
        let similar = tokens.filter(|it| it.name() == account && it.text("label") == label);
        let candidates = Vec::from_iter(similar.flat_map(|it| &it.secrets));
        if candidates.is_empty() {
            self.generate(entry, "secret", &checked.entry, &value, None);
            return Ok(checked);
        }
        token.id = match secret {
            Some(Err(unset)) => self.keep(entry, "secret", unset, candidates)?.id.clone(),
            _ => candidates[0].id.clone(),
        };
        let kept = canonical::token(&token);
        if self
            .existing(&kept)
            .is_none_or(|old| old.options != kept.options)
        {
            let message = "to change a token, supply its secret; for a new one, change its label";
            return Err(Mistake::at(entry, "secret", message).into());
        }
        Ok(Checked::new(kept, Vec::new()))
    }

    async fn channel(&self, entry: &Entry) -> Result<Checked> {
        let create = json!({
            "channel": entry.name(),
            "keep": entry.text("keep").unwrap_or("default"),
            "topic": entry.text("topic").unwrap_or_default(),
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
        let old_members = old
            .filter(|it| it.has("members"))
            .map(|it| it.list("members"));
        if entry.has("members") {
            let members = self.members(entry, name, old_members.as_deref())?;
            checked.calls = self.member_calls(&private, old_members, &members);
            checked.entry.options.insert("members", members.into());
        } else if old_members.is_some() {
            checked.calls.push(private.with("action", "off"));
            let risk = format!("{name} would become public, with its history");
            checked.risks.push(risk);
        }

        checked.is_needed = !reply.existed || !preview.keeps_retention;
        if checked.is_needed || entry.has("keep") {
            checked.calls.push(create);
        } else if old.and_then(|it| it.text("topic")) != checked.entry.text("topic") {
            checked
                .calls
                .push(Call::new(Op::Topic, create.without("keep").arguments));
        }
        if preview.shortens_retention {
            let risk = format!("{name} would keep less history, which can delete messages");
            checked.risks.push(risk);
        }
        Ok(checked)
    }

    /// Returns the members of a private channel in the hub's spelling and order.
    fn members(&self, entry: &Entry, channel: &str, old: Option<&[&str]>) -> Result<Vec<String>> {
        let mut members = BTreeMap::new();
        for name in entry.list("members") {
            let name = self.account(entry, "members", name)?;
            if !old.unwrap_or_default().contains(&&*name) && !self.may_read(&name, channel) {
                let message = format!(
                    "no rule lets {name} read {channel}; add \"read-write={channel}\" to what \
                     {name} can do"
                );
                return Err(Mistake::at(entry, "members", message).into());
            }
            members.insert(fold_case(&name), name);
        }
        Ok(members.into_values().collect())
    }

    /// Returns `true` if the rules will let an account read a channel. The account's own rules come
    /// first, and then the most specific.
    fn may_read(&self, name: &str, channel: &str) -> bool {
        let account = self.hub.accounts.iter().find(|it| it.name == name);
        let role = account.map_or("user", |it| &it.role);
        let Ok(subject) = Subject::new(SubjectKind::Channel, &format!("#{channel}")) else {
            return false;
        };
        let mut rules = Vec::new();
        for entry in self.remaining.iter().filter(|it| it.kind == Kind::Access) {
            let is_shared = entry.name().eq_ignore_ascii_case(EVERYONE);
            if (is_shared || entry.name().eq_ignore_ascii_case(name))
                && let Ok(rule) = entry.list("can")[0].parse::<Rule>()
                && rule.subject.covers(&subject)
                && !(is_shared && role == "member")
            {
                rules.push(((is_shared, rule.subject.sort_key()), rule.access));
            }
        }
        // Of equal rules, the last one is the file's.
        let deciding = rules.iter().rev().min_by_key(|(rank, _)| rank);
        let grants = deciding.map(|(_, access)| access.grants(Permission::Read));
        role == "admin" || grants.unwrap_or(role == "member")
    }

    /// Returns the commands that make a channel private with exactly the `wanted` members.
    fn member_calls(&self, call: &Call, old: Option<Vec<&str>>, wanted: &[String]) -> Vec<Call> {
        let mut calls = Vec::new();
        let mut change = |action: &str, members: Vec<&str>| {
            if !members.is_empty() {
                calls.push(call.clone().with("action", action).with("members", members));
            }
        };
        let wanted = Vec::from_iter(wanted.iter().map(String::as_str));
        let caller = self.client.account();
        let mut current = match old {
            Some(old) => {
                change(
                    "add",
                    wanted
                        .iter()
                        .copied()
                        .filter(|it| !old.contains(it))
                        .collect(),
                );
                old
            }
            None => {
                // A private channel starts with its creator, or else with some other member.
                let admin = self.hub.accounts.iter().find(|it| it.role == "admin");
                let first = caller.as_deref().or(wanted.first().copied());
                let first = Vec::from_iter(first.or(admin.map(|it| &*it.name)));
                change("create", [&first[..], &wanted].concat());
                first
            }
        };
        current.retain(|name| !wanted.contains(name));
        change("remove", current);
        calls
    }

    async fn rotation(&self, entry: &Entry) -> Result<Checked> {
        for name in entry.list("people") {
            self.account(entry, "people", name)?;
        }
        let call = Call::for_entry(Op::Rotation, entry);
        let call = call.with("action", "set").with("replace", true);
        let reply: RotationReply = self.dry_run(entry, &call).await?;
        let rotation = reply.rotation;
        let mut checked = Checked::new(canonical::rotation(&rotation), vec![call]);
        checked.is_needed = !reply.changes.is_empty();
        let shifts = rotation.shifts.iter().take(3);
        let shifts = shifts.map(|it| format!("{} until {}", it.person, it.end));
        checked
            .notes
            .push(format!("on call: {}", Vec::from_iter(shifts).join(", ")));
        Ok(checked)
    }

    async fn policy(&mut self, entry: &Entry) -> Result<Checked> {
        let old = self.existing(&Entry::new(Kind::Policy, entry.name()));
        let mut steps = Vec::new();
        for step in entry.list("step") {
            let (delay, recipients) = match step.split_once('=') {
                Some((delay, _)) if !delay.contains(':') => step.split_at(delay.len() + 1),
                _ => ("", step),
            };
            let recipients = recipients.split(',');
            let recipients = recipients.map(|it| self.recipient(entry, old, it.trim()));
            steps.push(delay.to_owned() + &recipients.collect::<Result<Vec<_>>>()?.join(","));
        }
        let call = Call::for_entry(Op::Policy, entry).with("steps", steps);
        let call = call.with("action", "set").with("replace", true);
        let rotations = self.assumed.iter().filter(|it| it["op"] == "rotation");
        let preview = call
            .clone()
            .with("assume", Vec::from_iter(rotations.cloned()));
        let reply: PolicyReply = self.dry_run(entry, &preview).await?;

        let policy = canonical::policy(&reply.policy);
        let mut channels = policy.list("channels");
        let count = channels.len();
        for channel in old.into_iter().flat_map(|old| old.list("channels")) {
            if !channels.contains(&channel) {
                channels.push(channel);
            }
        }
        // A channel that moves to another policy keeps this one until the other has it.
        let (calls, last_call) = if channels.len() == count {
            (vec![call], None)
        } else if channels.len() <= MAX_POLICY_ITEMS {
            let narrow = json!({ "action": "set", "name": entry.name() });
            let narrow = Call::new(Op::Policy, narrow).with("channels", entry.list("channels"));
            (vec![call.with("channels", channels)], Some(narrow))
        } else {
            (Vec::new(), Some(call))
        };
        Ok(Checked {
            last_call,
            is_needed: !reply.changes.is_empty(),
            ..Checked::new(policy, calls)
        })
    }

    /// Returns a recipient of a step as the hub takes it.
    fn recipient(&mut self, entry: &Entry, old: Option<&'a Entry>, text: &str) -> Result<String> {
        let recipient = match self.variables.expand(text) {
            Ok(recipient) => recipient,
            Err(unset) => {
                let candidates = old.into_iter().flat_map(|it| &it.secrets).collect();
                return Ok(self
                    .keep(entry, "step", unset, candidates)?
                    .reference
                    .clone());
            }
        };
        if let Some(name) = recipient.strip_prefix("person:") {
            self.account(entry, "step", name)?;
        }
        if let Some(name) = recipient.strip_prefix("rotation:") {
            let name = name.trim_end_matches("+1");
            let rotations = self.remaining.iter().filter(|it| it.kind == Kind::Rotation);
            let names = Vec::from_iter(rotations.map(|it| it.name()));
            if !names.iter().any(|it| it.eq_ignore_ascii_case(name)) {
                let hint = match &names[..] {
                    [] => "add a [[rotation]]".to_owned(),
                    names => suggest(name, names),
                };
                let message = format!("there is no rotation named {}; {hint}", quote(name));
                return Err(Mistake::at(entry, "step", message).into());
            }
        }
        Ok(recipient)
    }

    async fn silence(&self, entry: &Entry) -> Result<Checked> {
        let call = Call::for_entry(Op::Silence, entry);
        let reply: SilencesReply = self.dry_run(entry, &call).await?;
        let silence = reply.silences.first().map(canonical::silence);
        Ok(Checked::new(
            silence.unwrap_or_else(|| entry.clone()),
            vec![call],
        ))
    }

    async fn route(&mut self, entry: &Entry) -> Result<Checked> {
        let call = Call::for_entry(Op::Route, entry).with("action", "add");
        let call = match self
            .variables
            .expand(entry.text("target").unwrap_or_default())
        {
            Ok(target) => call.with("target", target),
            Err(unset) => {
                let routes = self.unclaimed.values().filter(|it| it.kind == Kind::Route);
                let same_source = routes.filter(|it| it.name() == entry.name());
                let candidates = same_source.flat_map(|it| &it.secrets).collect();
                let id = &self.keep(entry, "target", unset, candidates)?.reference;
                call.without("target")
                    .with("route_id", id.parse::<u64>().ok())
            }
        };
        let reply: RouteReply = self.dry_run(entry, &call).await?;
        let mut checked = Checked::new(canonical::route(&reply.route), vec![call]);
        if reply.created {
            checked.entry.id = format!("{} {:?}", reply.route.source, checked.entry.list("target"));
            checked.notes.extend(reply.warning);
        }
        Ok(checked)
    }

    async fn monitor(&mut self, entry: &Entry) -> Result<Checked> {
        let checks = ["every", "cron", "expect", "warn", "probe"];
        if checks.iter().all(|key| entry.list(key).is_empty()) {
            let message = format!("a monitor needs one of {}", checks.join(", "));
            return Err(Mistake::at(entry, "channel", message).into());
        }
        let mut call = self.monitor_call(entry)?;
        let key = entry
            .text("ping-key")
            .and_then(|it| self.variables.expand(it).ok());
        let has_key = key.is_some();
        call = call.with("ping_key", key);
        let reply: MonitorReply = self.dry_run(entry, &call).await?;

        let monitor = canonical::monitor(&reply.monitor);
        let mut notes = Vec::new();
        if has_key && !reply.created && !reply.unchanged {
            let current: MonitorReply = self
                .dry_run(entry, &call.clone().without("ping_key"))
                .await?;
            if current.ping_url != reply.ping_url {
                notes
                    .push("the ping key changes, so the present ping URL stops working".to_owned());
            }
        }
        let mut segments = reply.ping_url.rsplit('/');
        if reply.created
            && !has_key
            && let Some(key) = segments.nth(1)
        {
            self.generate(
                entry,
                "ping-key",
                &monitor,
                key,
                Some(reply.ping_url.clone()),
            );
            call = call.with("ping_key", key);
        }
        Ok(Checked {
            is_needed: !reply.unchanged,
            notes,
            ..Checked::new(monitor, vec![call])
        })
    }

    /// Returns the command for a monitor, without its ping key.
    fn monitor_call(&mut self, entry: &Entry) -> Result<Call> {
        let mut call = Call::for_entry(Op::Monitor, entry).with("action", "add");
        // Without a kind, the monitor would keep the one that it has.
        if !entry.has("kind") {
            let is_device = is_topic(entry.name()) || canonical::takes_readings(entry);
            call = call.with("kind", if is_device { "activity" } else { "ping" });
        }

        let old = self.existing(&Entry::new(Kind::Monitor, entry.name()));
        let secrets = old.map_or(&[][..], |old| &old.secrets);
        if let Some(probe) = entry.text("probe") {
            let address = match self.variables.expand(probe) {
                Ok(address) => address,
                Err(unset) => {
                    let with_query = secrets.iter().find(|it| it.reference.contains("://"));
                    let address = with_query.map(|it| &*it.reference);
                    let address = address.or(old.and_then(|old| old.text("probe")));
                    let suffix = probe.rsplit('}').next().unwrap_or_default();
                    match address {
                        Some(it) if it.starts_with(&unset.prefix) && it.ends_with(suffix) => {
                            self.kept.insert(unset.variable);
                            it.to_owned()
                        }
                        _ => return Err(missing(entry, "probe", &unset)),
                    }
                }
            };
            call = call.with("probe", address);
        }

        let mut headers = Vec::new();
        for header in entry.list("header") {
            let name = header.split(':').next().unwrap_or_default().trim();
            headers.push(match self.variables.expand(header) {
                Ok(header) => header,
                // With only its name, a header keeps its value.
                Err(unset)
                    if secrets
                        .iter()
                        .any(|it| it.reference.eq_ignore_ascii_case(name)) =>
                {
                    self.kept.insert(unset.variable);
                    name.to_owned()
                }
                Err(unset) => return Err(missing(entry, "header", &unset)),
            });
        }
        Ok(call.with("header", headers))
    }
}

fn missing(entry: &Entry, key: &str, unset: &Unset) -> CheckError {
    let message = format!(
        "set the environment variable {}, because the hub has no such secret yet",
        unset.variable
    );
    Mistake::at(entry, key, message).into()
}

fn is_hubs_fault(error: &ProtocolError) -> bool {
    use Code::{Internal, RateLimited, Storage, Timeout};
    matches!(error.code, Internal | RateLimited | Storage | Timeout)
}
