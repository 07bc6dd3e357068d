//! Reads and writes the TOML file.

use super::entry::{Entry, Kind, Options};
use super::variables;
use hubbub_shared::config_file;
use hubbub_shared::names::{closest_match, is_topic, quote};
use hubbub_shared::protocol::spec::{Key, Shape};
use serde_json::Value;
use strum::VariantNames;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// The number of mistakes after which the rest of the file is not checked.
pub(super) const MAX_MISTAKES: usize = 20;

/// Something that is wrong with the file.
#[derive(Debug)]
pub(super) struct Mistake {
    /// The position in the file, in bytes.
    pub offset: usize,
    pub message: String,
}

impl Mistake {
    /// Creates a mistake at a key of `entry`, or else at its first one.
    pub(super) fn at(entry: &Entry, key: &str, message: impl Into<String>) -> Mistake {
        let offset = entry.offsets.get(key).or(entry.offsets.values().min());
        Mistake {
            offset: offset.copied().unwrap_or(0),
            message: message.into(),
        }
    }
}

/// Returns the hint for an unknown `word`: the closest of the `choices`, or else all of them.
pub(super) fn suggest(word: &str, choices: &[&str]) -> String {
    match closest_match(word, choices.iter().copied()) {
        Some(closest) => format!("did you mean {closest}?"),
        None => format!("expected one of {}", choices.join(", ")),
    }
}

/// Parses a file into one entry for each program, rule, token and so on. Adds to `mistakes` instead
/// if a table has unknown or missing keys, or values of the wrong type.
pub(super) fn parse(text: &str, mistakes: &mut Vec<Mistake>) -> Vec<Entry> {
    let document = config_file::parse(text).unwrap_or_else(|(offset, message)| {
        mistakes.push(Mistake { offset, message });
        DeTable::new()
    });

    let mut entries = Vec::new();
    for (name, value) in &document {
        if mistakes.len() >= MAX_MISTAKES {
            break;
        }
        let offset = name.span().start;
        let name = name.get_ref();
        let Ok(kind) = name.parse::<Kind>() else {
            let hint = suggest(name, Kind::VARIANTS);
            let message = format!("unknown table {}; {hint}", quote(name));
            mistakes.push(Mistake { offset, message });
            continue;
        };
        let DeValue::Array(tables) = value.get_ref() else {
            let first = kind.name_key();
            let message = format!("begin each {name} with [[{name}]], followed by {first} = \"…\"");
            mistakes.push(Mistake { offset, message });
            continue;
        };
        for table in tables {
            if mistakes.len() >= MAX_MISTAKES {
                break;
            }
            match parse_table(kind, table) {
                Ok(entry) => entries.extend(split(entry)),
                Err(mistake) => mistakes.push(mistake),
            }
        }
    }
    entries
}

/// Returns `true` if a file has only white space and comments.
pub(super) fn is_blank(text: &str) -> bool {
    config_file::parse(text).is_ok_and(|document| document.is_empty())
}

fn parse_table(kind: Kind, table: &Spanned<DeValue<'_>>) -> Result<Entry, Mistake> {
    let mut entry = Entry::new(kind, "");
    entry.options.clear();
    for (name, value) in table.get_ref().as_table().into_iter().flatten() {
        let offset = name.span().start;
        let name = name.get_ref();
        let Some(key) = kind.keys().find(|key| key.name == name) else {
            let hint = suggest(name, &Vec::from_iter(kind.keys().map(|it| it.name)));
            let message = format!("[[{kind}]] has no key {}; {hint}", quote(name));
            return Err(Mistake { offset, message });
        };
        let value = parse_value(key, value.get_ref());
        let value = value.map_err(|message| Mistake { offset, message })?;
        entry.options.insert(key.name, value);
        entry.offsets.insert(key.name, offset);
    }

    let mut required = kind.keys().filter(|key| key.is_required);
    match required.find(|key| !entry.has(key.name)) {
        Some(missing) => Err(Mistake {
            offset: table.span().start,
            message: format!("[[{kind}]] needs the key {}", missing.name),
        }),
        None => Ok(entry),
    }
}

fn parse_value(key: &Key, value: &DeValue<'_>) -> Result<Value, String> {
    match (key.shape, value) {
        (Shape::Switch, DeValue::Boolean(is_on)) => Ok((*is_on).into()),
        (Shape::Switch, _) => Err(format!("{} must be true or false", key.name)),
        (Shape::List, DeValue::Array(items)) => {
            let items = items.iter().map(|item| parse_text(key, item.get_ref()));
            items.collect()
        }
        (Shape::List, _) => Ok(vec![parse_text(key, value)?].into()),
        (Shape::Text, _) => parse_text(key, value).map(Value::from),
    }
}

/// The error does not quote a value that may be secret.
fn parse_text(key: &Key, value: &DeValue<'_>) -> Result<String, String> {
    let text = match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => number.to_string(),
        DeValue::Datetime(datetime) => datetime.to_string(),
        _ => return Err(format!("{} must be a text in quotes", key.name)),
    };
    // The file's author need not be the caller, as in a pull request.
    if key.is_secret && variables::names(&text)?.contains(&"HUBBUB_TOKEN") {
        return Err("HUBBUB_TOKEN is the caller's own token; use another variable".to_owned());
    }
    if key.is_channel && is_topic(&text) {
        return Err(format!(
            "write an MQTT topic such as home/+/door as home.*.door, or a channel with a slash as \
             \"#{text}\""
        ));
    }
    key.check(&text)
        .map_err(|expected| format!("{} {expected}", key.name))?;
    Ok(text)
}

/// Makes an entry of its own for each rule of a table, and for a program's token.
fn split(mut table: Entry) -> Vec<Entry> {
    if !matches!(table.kind, Kind::Program | Kind::Access) {
        return vec![table];
    }
    let mut entries = Vec::new();
    for rule in table.list("can") {
        let mut entry = Entry::new(Kind::Access, table.name());
        entry.set("can", vec![rule]);
        entry.offsets.insert("can", table.offsets["can"]);
        entry.offsets.extend(
            table
                .offsets
                .get_key_value("who")
                .map(|(key, at)| (*key, *at)),
        );
        entries.push(entry);
    }
    if let Some(secret) = table.options.remove("token") {
        let mut entry = Entry::new(Kind::Token, table.name());
        entry.options.insert("secret", secret);
        entry.offsets.insert("secret", table.offsets["token"]);
        entries.push(entry);
    }
    if table.kind == Kind::Program {
        table.options.remove("can");
        entries.push(table);
    }
    entries
}

/// Formats canonical entries as a file. This reverses [`split`].
pub(super) fn format(entries: &[Entry]) -> String {
    let mut tables: Vec<Entry> = Vec::new();
    for entry in entries {
        let is_sibling = |it: &&Entry| it.kind == Kind::Token && it.name() == entry.name();
        let is_only_token = entry.kind == Kind::Token
            && entry.options.keys().eq(&["account", "secret"])
            && entries.iter().filter(is_sibling).count() == 1;
        let accounts = tables.iter_mut().take_while(|it| it.kind <= Kind::Access);
        let mut accounts = accounts.filter(|it| it.kind != Kind::Channel);
        match accounts.find(|it| it.name() == entry.name()) {
            Some(table) if entry.kind == Kind::Access => {
                let rules = Value::from([table.list("can"), entry.list("can")].concat());
                table.set("can", rules);
            }
            Some(table) if is_only_token => {
                table.set("token", entry.text("secret"));
                table.secrets.clone_from(&entry.secrets);
            }
            _ => tables.push(entry.clone()),
        }
    }
    // This keeps the programs together with the other rules and tokens.
    tables.sort_by_key(|table| table.kind != Kind::Channel);
    Vec::from_iter(tables.iter().map(format_table)).join("\n")
}

fn format_table(table: &Entry) -> String {
    let mut text = format!("[[{}]]\n", table.kind);
    for line in format_options(table.kind, &table.exported()) {
        text += &(line + "\n");
    }
    // Whoever reviews the file cannot otherwise tell where a message goes.
    if matches!(table.kind, Kind::Route | Kind::Policy) {
        for secret in &table.secrets {
            let masked = &secret.masked[secret.prefix().len()..];
            text += &format!("# {} is {masked}\n", secret.variable);
        }
    }
    text
}

/// Returns a line such as `every = "1d"` for each option.
pub(super) fn format_options(kind: Kind, options: &Options) -> Vec<String> {
    let mut lines = Vec::new();
    for key in kind.keys() {
        if let Some(value) = options.get(key.name) {
            let value = toml::Value::try_from(value).expect("an option is not null");
            lines.push(format!("{} = {value}", key.name));
        }
    }
    lines
}
