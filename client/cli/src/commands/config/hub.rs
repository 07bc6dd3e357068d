//! Sends commands to the hub, and reads its configuration as canonical entries.

use super::canonical;
use super::entry::{Entry, Kind};
use hubbub_client::delivery::{MonitorsReply, RoutesReply, SilencesReply};
use hubbub_client::oncall::{PoliciesReply, RotationsReply};
use hubbub_client::people::MembersReply;
use hubbub_client::reply::{AccessReply, AccountInfo, ChannelsReply};
use hubbub_client::{Client, Code, Error};
use hubbub_console::exit::Failure;
use hubbub_shared::protocol::access::Rule;
use hubbub_shared::protocol::delivery::WATCHDOG_SOURCE;
use hubbub_shared::{Op, clock};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const RATE_LIMIT_PAUSE: Duration = Duration::from_millis(200);
/// For how long one command waits for the rate limit.
const MAX_RATE_LIMIT_WAIT: Duration = Duration::from_secs(300);

/// A command of the hub's protocol.
#[derive(Debug, Clone)]
pub(super) struct Call {
    pub op: Op,
    /// An object.
    pub arguments: Value,
}

impl Call {
    pub(super) fn new(op: Op, arguments: Value) -> Call {
        Call { op, arguments }
    }

    /// Creates a command whose arguments are the options of `entry`.
    pub(super) fn for_entry(op: Op, entry: &Entry) -> Call {
        let mut call = Call::new(op, json!({}));
        for key in entry.kind.keys() {
            if let Some(value) = entry.options.get(key.name) {
                call.arguments[key.argument] = value.clone();
            }
        }
        call
    }

    pub(super) fn with(mut self, name: &str, value: impl Into<Value>) -> Call {
        self.arguments[name] = value.into();
        self
    }

    pub(super) fn without(mut self, name: &str) -> Call {
        if let Value::Object(arguments) = &mut self.arguments {
            arguments.remove(name);
        }
        self
    }

    /// Sends the command, and repeats it while the rate limit refuses it.
    pub(super) async fn send<T: DeserializeOwned>(&self, client: &Client) -> Result<T, Error> {
        let deadline = clock::now() + MAX_RATE_LIMIT_WAIT;
        loop {
            match client.command(self.op.spec().name, &self.arguments).await {
                Err(Error::Rejected(error))
                    if error.code == Code::RateLimited && clock::now() < deadline =>
                {
                    async_io::Timer::after(RATE_LIMIT_PAUSE).await;
                }
                result => return result,
            }
        }
    }
}

/// The configuration of a hub.
pub(super) struct Snapshot {
    /// The canonical entries, in the order of an export.
    pub entries: Vec<Entry>,
    /// The accounts of people and programs.
    pub accounts: Vec<AccountInfo>,
    /// The channels among the entries that have had messages.
    pub used_channels: BTreeSet<String>,
    /// The number of waiting notifications of each route, by the ID of its entry.
    pub backlogs: BTreeMap<String, u64>,
}

impl Snapshot {
    /// Fails unless the client is an admin's, or if the hub cuts a list short.
    pub(super) async fn read(client: &Client) -> Result<Snapshot, Failure> {
        let mut entries = Vec::new();
        let mut used_channels = BTreeSet::new();
        // Only admins get this list. Of the others, everybody else would get a part.
        let list = Call::new(Op::Channels, json!({ "configured": true }));
        let list: ChannelsReply = list.send(client).await?;
        check_complete(list.truncated, "channels")?;
        for channel in list.channels {
            let mut entry = canonical::channel(&channel.name, &channel.topic, channel.keep);
            if channel.private {
                let list = Call::new(Op::Members, json!({ "channel": entry.name() }));
                let list: MembersReply = list.send(client).await?;
                entry.options.insert("members", list.members.into());
            }
            if channel.messages > 0 {
                used_channels.insert(entry.id.clone());
            }
            entries.push(entry);
        }

        let access: AccessReply = Call::new(Op::Access, json!({})).send(client).await?;
        entries.extend(access_entries(&access)?);
        entries.extend(paging_entries(client).await?);

        let list: RoutesReply = Call::new(Op::Routes, json!({})).send(client).await?;
        check_complete(list.truncated, "routes")?;
        let mut backlogs = BTreeMap::new();
        for route in list
            .routes
            .iter()
            .filter(|route| route.source != WATCHDOG_SOURCE)
        {
            let entry = canonical::route(route);
            backlogs.insert(entry.id.clone(), route.status.waiting);
            entries.push(entry);
        }

        entries.extend(monitor_entries(client).await?);
        entries.sort_by_cached_key(|it| (it.kind, it.name().to_ascii_lowercase(), sort_key(it)));
        disambiguate_variables(&mut entries);
        Ok(Snapshot {
            entries,
            accounts: access.accounts,
            used_channels,
            backlogs,
        })
    }

    pub(super) fn of(&self, kind: Kind) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(move |entry| entry.kind == kind)
    }
}

fn check_complete(is_truncated: bool, noun: &str) -> Result<(), Failure> {
    if is_truncated {
        let message = format!("the hub has more {noun} than it can list, and than a file can hold");
        return Err(Failure::rejected(message));
    }
    Ok(())
}

fn access_entries(access: &AccessReply) -> Result<Vec<Entry>, Failure> {
    let mut entries = Vec::new();
    let programs = Vec::from_iter(access.accounts.iter().filter(|account| account.program));
    entries.extend(
        programs
            .iter()
            .map(|it| Entry::new(Kind::Program, &it.name)),
    );
    for rule in access.rules.iter().filter(|rule| !rule.implied) {
        let mut accounts = access.accounts.iter();
        let account = accounts.find(|it| it.name.eq_ignore_ascii_case(&rule.who));
        let parsed = Rule {
            access: rule.access,
            subject: rule.subject.parse()?,
        };
        entries.push(canonical::rule(
            account.map_or(&rule.who, |it| &it.name),
            &parsed,
        ));
    }
    for token in &access.tokens {
        let entry = canonical::token(token);
        if !entry.is_expired() && programs.iter().any(|it| it.name == token.account) {
            entries.push(entry);
        }
    }
    Ok(entries)
}

async fn paging_entries(client: &Client) -> Result<Vec<Entry>, Failure> {
    let mut entries = Vec::new();
    // The shifts are not needed.
    let list = Call::new(Op::Rotations, json!({ "for": "1s" }));
    let list: RotationsReply = list.send(client).await?;
    check_complete(list.truncated, "rotations")?;
    entries.extend(list.rotations.iter().map(canonical::rotation));

    let list: PoliciesReply = Call::new(Op::Policies, json!({})).send(client).await?;
    check_complete(list.truncated, "policies")?;
    let policies = list.policies.iter().map(canonical::policy);
    entries.extend(policies.filter(|policy| !canonical::is_implicit(policy)));

    let list: SilencesReply = Call::new(Op::Silences, json!({})).send(client).await?;
    check_complete(list.truncated, "silences")?;
    entries.extend(list.silences.iter().filter_map(canonical::silence));
    Ok(entries)
}

async fn monitor_entries(client: &Client) -> Result<Vec<Entry>, Failure> {
    let mut entries = Vec::new();
    let mut after = String::new();
    loop {
        let list = Call::new(Op::Monitors, json!({ "after": after, "configured": true }));
        let mut list: MonitorsReply = list.send(client).await?;
        entries.extend(list.monitors.iter().map(canonical::monitor));
        match list.monitors.pop() {
            Some(last) if list.truncated => after = last.channel,
            _ => return Ok(entries),
        }
    }
}

/// Orders the entries of one name in the same way on every hub.
fn sort_key(entry: &Entry) -> String {
    format!("{:?} {:?}", entry.masked(), entry.options)
}

/// Gives each secret one variable, also if several entries have it. Appends its ID to a name that
/// would otherwise stand for several secrets.
fn disambiguate_variables(entries: &mut [Entry]) {
    let mut names = BTreeMap::new();
    let mut counts = BTreeMap::<_, usize>::new();
    for secret in entries.iter().flat_map(|entry| &entry.secrets) {
        if !names.contains_key(&secret.id) {
            names.insert(secret.id.clone(), secret.variable.clone());
            *counts.entry(secret.variable.clone()).or_default() += 1;
        }
    }
    for secret in entries.iter_mut().flat_map(|entry| &mut entry.secrets) {
        secret.variable.clone_from(&names[&secret.id]);
        if counts[&secret.variable] > 1 {
            secret.variable += &format!("_{}", secret.id.to_ascii_uppercase());
        }
    }
}
