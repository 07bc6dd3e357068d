//! Generates commands from the command table, with a mix of plausible and awkward arguments.

use fastrand::Rng;
use hubbub_shared::Op;
use hubbub_shared::protocol::command::{Arg, ArgKind, COMMANDS, CommandSpec};
use serde_json::{Value, json};

const CHANNELS: &str = "ops.db ops.db ops.job general general board lobby.a lobby.a lobby.b \
    lobby.c ops.> lobby.> > *.db person:ann person:eve #person:ann #person: #service: $dead.w $dm.>";
const PEOPLE: &str = "eve eve eve rita rita ann ANN bob ann@beta everyone";
const DURATIONS: &str = "1h 2h 30m 2d 366d 1000y off";
const HEADERS: &str = "alert sequence alert-id alert-for title priority tags actions attachment \
    encoding hops edited deleted-by event expires";
const DEVICE: &str = "webpush:https://push.invalid/a#auth=BTBZMqHH6r4Tts7J_aSIgg&p256dh=BCVxsr7N_\
    eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4";

/// Text that has a meaning in a name, in JSON, in SQL or to a number parser.
const FRAGMENTS: &str = "# ## person: service: $ . * > % %2E %00 = , / @ ' \" \\ \0 \n \u{200d} \
    \u{202e} é İ 😀 -1 0 2147483648 9223372036854775807 18446744073709551615 zzzzzzzzzzzz";

/// Returns commands that succeed when `eve` sends them in this order.
pub(super) fn valid_commands() -> Vec<Value> {
    vec![
        json!({"op": "token", "action": "create", "of": "eve", "can": "read=>", "expires": "2d"}),
        json!({"op": "create", "channel": "lobby.a", "keep": "2d"}),
        json!({"op": "topic", "channel": "lobby.a", "topic": "lunch"}),
        json!({"op": "subscribe", "channels": "lobby.a", "group": "w", "ack": true}),
        json!({"op": "private", "action": "create", "channel": "lobby.c"}),
        json!({"op": "publish", "channel": "lobby.a", "data": "hello"}),
        json!({"op": "msg", "to": "ann", "data": "hello"}),
        json!({"op": "conversation", "action": "add", "channel": "lobby.a"}),
        json!({"op": "schedule", "channel": "general", "at": "2d", "data": "later"}),
        json!({"op": "conversation", "action": "add", "channel": "ops.db", "notify": "all"}),
        json!({"op": "contact", "action": "add", "target": DEVICE}),
        json!({"op": "rotation", "action": "override", "name": "day", "for": "1h"}),
        json!({"op": "oncall", "channel": "lobby.a"}),
        json!({"op": "alert", "action": "open", "channel": "lobby.a", "key": "disk", "text": "x"}),
        json!({"op": "alert", "action": "ack", "channel": "lobby.a", "key": "disk"}),
        json!({"op": "silence", "channel": "lobby.silent", "for": "1h"}),
        json!({"op": "monitor", "action": "add", "channel": "lobby.b", "every": "1h"}),
        json!({"op": "monitor", "action": "add", "channel": "lobby.*", "expect": ["t < 5"], "for": "1m"}),
    ]
}

pub(super) struct Generator {
    rng: Rng,
    /// The IDs of messages, destinations, alerts, schedules and tokens that replies have contained.
    ids: Vec<Value>,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Generator {
        Generator {
            rng: Rng::with_seed(seed),
            ids: Vec::new(),
        }
    }

    /// Collects the IDs in a reply, for use in later commands.
    pub(super) fn learn(&mut self, reply: &Value) {
        if let Some(id) = reply.get("id")
            && !self.ids.contains(id)
        {
            self.ids.push(id.clone());
        }
        let fields = reply.as_object().into_iter().flat_map(|map| map.values());
        for value in fields.chain(reply.as_array().into_iter().flatten()) {
            self.learn(value);
        }
    }

    /// Returns a JSON command. Few entirely random commands pass validation, so two in three are
    /// mutations of a valid one.
    pub(super) fn command(&mut self) -> Value {
        if self.rng.u8(..3) == 0 {
            return self.random_command();
        }

        let mut command = self.rng.choice(valid_commands()).unwrap();
        let spec = CommandSpec::find(command["op"].as_str().unwrap()).unwrap();
        for _ in 0..self.rng.u8(1..=2) {
            let arg = self.rng.choice(spec.args).unwrap();
            let value = self.plausible(spec.op, arg);
            command[arg.name] = self.distort(value);
        }
        command
    }

    fn random_command(&mut self) -> Value {
        let spec = self.rng.choice(COMMANDS).unwrap();
        let mut command = json!({"op": spec.name});
        for arg in spec.args {
            let percent = match arg.kind {
                _ if arg.required => 100,
                ArgKind::Flag | ArgKind::JsonOnly => 150 / spec.args.len(),
                _ => 80,
            };
            if self.rng.usize(..100) < percent {
                let value = self.plausible(spec.op, arg);
                command[arg.name] = self.distort(value);
            }
        }
        if spec.op == Op::Request {
            // The generated providers do not respond.
            command["timeout_ms"] = 1.into();
        }
        command
    }

    fn plausible(&mut self, op: Op, arg: &Arg) -> Value {
        if let ArgKind::Choice(choices) = arg.kind {
            return json!(self.rng.choice(choices));
        }
        let words = match arg.name {
            "of" if self.rng.u8(..4) == 0 => return self.id(),
            "channel" if self.rng.u8(..4) == 0 => {
                return format!("lobby.{}", self.rng.u8(..)).into();
            }
            "after" | "repeat" if matches!(op, Op::Contact | Op::Policy) => DURATIONS,
            "name" if matches!(op, Op::Rotation | Op::Rotations | Op::Policy) => "day ops default",
            "from" if matches!(op, Op::Rotation | Op::Rotations) => "2d 09:00 2999-01-01T02:30",
            "target" | "people" if self.rng.u8(..4) == 0 => return self.id(),
            "steps" => "person:eve rotation:day 1m=admins",
            "channel" | "channels" | "match" | "source" | "subject" | "reply" => CHANNELS,
            "name" | "to" | "of" | "who" | "from" | "account" | "members" | "person" | "people" => {
                PEOPLE
            }
            "at" | "for" | "every" | "grace" | "expires" | "until" | "wait" => DURATIONS,
            "keep" => "2d forever 1s 30d/1GiB 1000y/15EiB",
            "target" if self.rng.u8(..4) == 0 => DEVICE,
            "target" if self.rng.u8(..3) == 0 => PEOPLE,
            "target" => "person:eve mailto:eve@example.invalid https://example.invalid",
            "hours" => "8-22 0-24 23:59-0",
            "tz" => "UTC europe/berlin",
            "cron" => "@daily @yearly",
            "notify" => "all mentions muted",
            "permission" | "access" => "read write",
            "scope" | "state" => "server all",
            "can" => return format!("{}={}", self.word("read write"), self.word(CHANNELS)).into(),
            "limit" | "priority" | "in_flight" | "attempts" => return self.rng.u8(1..6).into(),
            "ack" | "repeat" | "dry_run" | "resume" | "echo" | "ids" => return true.into(),
            "markers" => return json!({self.word(CHANNELS): self.id()}),
            "headers" => {
                let value = self.word("open acked resolved disk 1 5 base64");
                return json!({self.word(HEADERS): self.distort(value.into())});
            }
            "since" | "after" | "before" | "read" | "delivery" => return self.id(),
            name if name.ends_with("_id") => return self.id(),
            _ => "disk disk w k-1 @ann long-enough",
        };
        self.word(words).into()
    }

    /// Returns `value` two times out of three, and otherwise an awkward one.
    fn distort(&mut self, value: Value) -> Value {
        let text = value.as_str().unwrap_or_default();
        let fragment = self.word(FRAGMENTS);
        match self.rng.u8(..21) {
            0 => format!("#{text}").into(),
            1 => format!("{fragment}{text}").into(),
            2 => format!("{text}{fragment}").into(),
            3 => serde_json::from_str(fragment).unwrap_or(fragment.into()),
            4 => json!([value, fragment]),
            5 => format!("{text}\0").into(),
            6 => {
                // Random, so that PostgreSQL cannot compress it to fit an index entry.
                let count = self.rng.choice([15, 60, 508, 2_000]).unwrap();
                let tail: String = (0..count)
                    .map(|_| format!("{}%{:02X}", self.rng.alphanumeric(), self.rng.u8(..32)))
                    .collect();
                format!("{text}{tail}").into()
            }
            _ => value,
        }
    }

    /// Returns a known ID. Half of them are among the first, which belong to the admin.
    fn id(&mut self) -> Value {
        let count = if self.rng.bool() { 12 } else { usize::MAX };
        self.rng
            .choice(self.ids.iter().take(count))
            .unwrap()
            .clone()
    }

    fn word(&mut self, words: &'static str) -> &'static str {
        self.rng.choice(Vec::from_iter(words.split(' '))).unwrap()
    }
}
