//! Rebuilds randomly configured hubs from their exports.

use super::{PEOPLE, call, export, run, team_hub};
use fastrand::Rng;
use hubbub_tests::{Hub, wait};
use serde_json::Value;

const CHANNELS: &[&str] = &["ops", "ops.db", "ops-db", "größe", "#a/b", "shop.com"];
const PATTERNS: &[&str] = &["ops", "ops.>", "*.db", "#a/b", "größe"];
const NAMES: &[&str] = &["ops", "web", "db"];
const PROGRAMS: &[&str] = &["nas", "ci"];
const HOURS: &[&str] = &["", "", "hours=8-22", "hours=\"Mon-Fri 22-6\" tz=Asia/Tokyo"];
const PRIORITIES: &[&str] = &["", "priority=low", "priority=high", "priority=max"];

/// Returns a text in which each `{A|B}` of `template` is replaced by one of its alternatives.
fn choose(rng: &mut Rng, template: &str) -> String {
    let mut parts = template.split('{');
    let mut text = parts.next().unwrap().to_owned();
    for (choices, rest) in parts.map(|part| part.split_once('}').unwrap()) {
        text += rng.choice(Vec::from_iter(choices.split('|'))).unwrap();
        text += rest;
    }
    text
}

fn any(choices: &[&str]) -> String {
    format!("{{{}}}", choices.join("|"))
}

/// Returns a hub with the usual people, after random commands. It may refuse some of them.
fn random_hub(rng: &mut Rng) -> Hub {
    let [channel, pattern, name, program, person, hours, priority] = [
        CHANNELS, PATTERNS, NAMES, PROGRAMS, &PEOPLE, HOURS, PRIORITIES,
    ]
    .map(any);
    let target = "{|slack:|discord:}https://{a|b|c}.example/s3cret";
    let access = "{read|write|read-write|none}";
    let templates = [
        format!("account add {program}"),
        format!("token create {program} {{|can=write=ops}} {{|expires=90d}} {{|nightly|a \"b\"}}"),
        format!("allow {{everyone|bob|nas}} {{ops.*|service:x|person:ann|up*|#a/b|>}} {access}"),
        format!("create {channel} {{|keep=45d|keep=1year/1GB|keep=forever}} {{|Builds|a 'b' \\}}"),
        format!("private {{create|add|remove}} {channel} {person} {{|nas|dan}}"),
        format!(
            "rotation set {name} {{|every=12h|every=3d|every=2w|every=1month}} {hours} \
             {{|from=07:30|from=\"Fri 18:00\"|from=2026-01-31T09:00}} {person} {person} {{|dan}}"
        ),
        format!(
            "policy set {name} channels={pattern},{{web|db}} {priority} {hours} {{|repeat=7m}} \
             {{|ack_timeout=2h}} {{admins|rotation:ops|person:bob}} 10m={target},{{admins|rotation:web+1}}"
        ),
        format!("policy set {{default|hub channels=$sys.alerts}} person:{person} {{|1h=admins}}"),
        format!(
            "silence {pattern} forever hours={{2-4|\"Sun 0-24\"}} {{|tz=Asia/Tokyo}} {{|backup}}"
        ),
        format!("route add {pattern} {target} {priority} {hours}"),
        format!(
            "monitor add {channel} kind={{ping|activity}} {{every=1d|every=5m|cron=\"30 2 * * *\"}} \
             {{|grace=1h|grace=5m}} {{|for=1m}} {priority}"
        ),
        "monitor add {home/+|home/door|ops.>} {|every=1h} {expect|warn}=\"t > 2 and t < 8\" \
             {|exclude=home/bridge} {|for=5m}".to_owned(),
        // A probe publishes its readings, and a channel with messages is not pruned.
        "monitor add {web.shop|ops.db.port} probe=http://127.0.0.1:1/{|?s3cret} {|header=Key:s3cret} \
             {|insecure=on} {|every=5m} {|for=0s} {|expect=\"status == 200\"}".to_owned(),
    ];

    let hub = team_hub(&[]);
    let mut operator = hub.operator();
    let mut accepted = 0;
    for template in templates.iter().cycle().take(4 * templates.len()) {
        if rng.u8(..4) > 0 {
            let reply = operator.call(&choose(rng, template));
            accepted += usize::from(reply.raw_json().get("ok").is_some());
        }
    }
    assert!(accepted > templates.len(), "the hub refuses most commands");
    hub
}

/// Returns a value for each variable of an export. Those of targets are the original ones.
fn variables(export: &str) -> Vec<(String, String)> {
    let mut variables = Vec::new();
    for (name, _) in export
        .split("${")
        .skip(1)
        .filter_map(|it| it.split_once('}'))
    {
        let comment = format!("# {name} is ");
        let value = match export.lines().find_map(|line| line.strip_prefix(&comment)) {
            Some(masked) => masked.replace('…', "s3cret"),
            None => format!("{name}_is_long_enough_now"),
        };
        variables.push((name.to_owned(), value));
    }
    variables
}

/// Returns who is on call in each rotation, well after any pending change.
fn shifts(hub: &Hub) -> Vec<Value> {
    let list = call(hub, "rotations from=2100-03-01T12:00 for=10w");
    let rotations = list["rotations"].as_array().unwrap().iter();
    rotations
        .map(|rotation| rotation["shifts"].clone())
        .collect()
}

/// Removes the hashes that tell equally named tokens apart, because they are those of new secrets.
fn comparable(export: &str) -> Vec<String> {
    let mut tables = Vec::new();
    for table in export.trim_end().split("\n\n") {
        let end = table.find("secret = ").unwrap_or(table.len());
        tables.push(table[..end].to_owned());
    }
    tables
}

#[test]
#[ignore = "slow system test"]
fn export_rebuilds_a_new_hub_and_a_different_one() {
    wait::allow_long_operations();
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|it| it.parse::<u64>().unwrap())
    };
    let first = number("HUBBUB_SEED").unwrap_or(1);
    for seed in (first..).take(number("HUBBUB_SEEDS").unwrap_or(3) as usize) {
        println!("HUBBUB_SEED={seed}");
        let rng = &mut Rng::with_seed(seed);
        let original = random_hub(rng);
        let file = export(&original);
        assert!(!file.contains("s3cret"), "{file}");
        assert_eq!(
            run(&original, "diff hub.toml --prune", &file, &[]).ok(),
            "nothing to change\n"
        );

        let variables = variables(&file);
        let variables = Vec::from_iter(variables.iter().map(|(name, value)| (&**name, &**value)));
        for hub in [team_hub(&[]), random_hub(rng)] {
            run(&hub, "apply hub.toml --prune --yes", &file, &variables).ok();
            assert_eq!(comparable(&export(&hub)), comparable(&file));
            assert_eq!(shifts(&hub), shifts(&original));
            // With its variables set, each entry is compared by the hub.
            run(&hub, "diff hub.toml --prune", &file, &variables).ok();
        }
    }
}
