//! Full-text search and the index of mentions.

use crate::conversations::fixture::{Team, publish, text, texts};
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use hubbub_store::repository::search::{self, SearchQuery, Words};
use hubbub_store::repository::{channels, retention};
use hubbub_store::{BatchSize, Database, Durability, Expiry, Payload, Reader, Record};
use hubbub_tests::{Backend, Client, Storage, on_every_store, wait};
use serde_json::json;

on_every_store!(
    search_finds_what_the_caller_may_read,
    results_do_not_depend_on_what_is_indexed,
);

fn search_finds_what_the_caller_may_read(storage: &Storage) {
    let mut team = Team::start(storage, 2);
    let mut ann = team.add("ann");
    let _bob = team.add("bob");
    team.run("account add eve can=read=ops");
    let mut bob = team.login("bob", 1);
    let mut eve = team.login("eve", 1);
    let mut root = team.login("root", 1);
    let find = |client: &mut Client, arguments: &str| {
        texts(client.call(&format!("search {arguments}")).json())
    };

    team.run("create audit keep=30d");
    let secret = publish(&mut ann, "audit", "cert expired, key hunter2");
    let file = json!({"name": "cert.pem", "url": "https://example.org/f"}).to_string();
    let headers = json!({"title": "Expired", "attachment": file});
    ann.call_json(
        json!({"op": "publish", "channel": "ops", "data": "see file", "headers": headers}),
    )
    .ok();
    let last = publish(&mut ann, "ops", "EXPIRÉD: the cert 証明書");
    publish(&mut ann, "ops", "certs expired");

    // The other server finds the messages at once.
    let ops = ["EXPIRÉD: the cert 証明書", "see file"];
    assert_eq!(find(&mut eve, "cert expired"), ops);
    assert_eq!(find(&mut eve, r#"証明 -"cert*"#), ops[..1]);
    assert_eq!(find(&mut bob, "channel=o.> cert"), [""; 0]);
    assert_eq!(find(&mut bob, "channel=ops from=ANN since=1h cert"), ops);
    assert_eq!(find(&mut bob, "from=bob cert"), [""; 0]);
    assert_eq!(find(&mut bob, "before=1h cert"), [""; 0]);
    assert_eq!(find(&mut eve, &format!("before={last} cert")), ops[1..]);
    assert_eq!(text(&eve.call("search limit=1 cert").json()["next"]), last);
    assert_eq!(eve.call("search channel=audit cert").code(), "not-allowed");
    for arguments in ["?!", "since=soon cert", "limit=0 cert"] {
        let reply = eve.call(&format!("search {arguments}"));
        assert_eq!(reply.code(), "bad-argument");
    }

    // Fill a batch, so that everything so far is indexed. If a flush splits these messages, SQLite may
    // stage a few hundred of them, which the indexer does not see.
    ann.call("msg bob a private word").ok();
    for n in 0..1_000 {
        ann.send_json(json!({"op": "publish", "channel": "sensor", "data": n}));
    }
    wait::until("the index", || {
        let rows = storage.sql("SELECT count(*) FROM search_index");
        (rows[0].parse::<u32>().unwrap() > 400).then_some(())
    });
    assert_eq!(find(&mut eve, "cert expired"), ops);
    assert_eq!(find(&mut bob, "private"), ["a private word"]);
    for client in [&mut eve, &mut root, &mut team.operator] {
        assert_eq!(find(client, "private"), [""; 0]);
    }

    let mut ann = team.login("ann", 0);
    assert_eq!(find(&mut bob, "hunter2").len(), 1);
    ann.call(&format!("edit audit {secret} rotated")).ok();
    ann.call(&format!("redact ops {last}")).ok();
    assert_eq!(find(&mut bob, "hunter2"), [""; 0]);
    assert_eq!(find(&mut bob, "rotated"), ["rotated"]);
    assert_eq!(find(&mut bob, "cert expired"), ops[1..]);
}

fn results_do_not_depend_on_what_is_indexed(storage: &Storage) {
    let mut model = Model::new(storage.open("alpha"));
    // More messages than a search scans. The odd ones arrive after the indexer has passed them.
    model.store((0..20_000).step_by(2));
    model.check();
    model.index();
    model.check();
    model.store((1..1_500).step_by(2));
    model.check();
    model.index();
    model.check();

    let mut transaction = model.database.begin(Durability::Relaxed, &[]).unwrap();
    channels::delete(&mut *transaction, "busy").unwrap();
    retention::trim(
        &mut *transaction,
        "other",
        (100, u64::MAX / 2),
        BatchSize::Large,
    )
    .unwrap();
    transaction.commit().unwrap();
    while model.database.clean(Expiry::NEVER, None, 5_000).unwrap() {}
    let mut remaining = 0..100;
    model.stored.retain(|message| match message.channel {
        "other" => remaining.next().is_some(),
        channel => channel != "busy",
    });
    model.check();
    for table in ["search_queue", "search_mention", "search_index"] {
        let count: usize = storage.sql(&format!("SELECT count(*) FROM {table}"))[0]
            .parse()
            .unwrap();
        assert!(count <= model.stored.len(), "{count} rows in {table}");
    }

    model.reader.set_expiry(Expiry {
        now_ms: START_MS * 2,
        max_age_ms: 1,
    });
    assert_eq!(model.find("common", None, None, &|_| true), []);
}

#[test]
fn staged_messages_are_found_before_and_after_the_merge() {
    let storage = Backend::Sqlite.storage();
    let mut model = Model::new(storage.open("alpha"));
    model.store(0..1_200);
    model.index();

    let late = Stored {
        id: MessageId {
            hlc: Hlc::at(START_MS) + 1,
            server: 9,
        },
        channel: "other",
        from: "ann",
        text: "common rare, @Ann".to_owned(),
    };
    let mut transaction = model.database.begin(Durability::Relaxed, &[]).unwrap();
    let limits = (10_000, 4 << 20);
    assert!(
        transaction
            .stage("other", &[late.record()], 1, limits, BatchSize::Large)
            .unwrap()
    );
    transaction.commit().unwrap();
    model.stored.push(late);
    model.check();
    model.database.finish().unwrap();
    model.check();
}

const START_MS: i64 = 1_797_532_800_000;

/// A message that the test has stored.
struct Stored {
    id: MessageId,
    channel: &'static str,
    from: &'static str,
    text: String,
}

impl Stored {
    /// Returns message `n` of a history in which pairs of messages from different servers share a
    /// clock value.
    fn new(n: i64) -> Stored {
        let (channel, server) = match n % 4 {
            _ if n % 301 == 0 => ("quiet", 7),
            0 | 1 => ("busy", n as u16 % 4),
            _ => ("other", n as u16 % 4),
        };
        let words = [
            (true, "common"),
            (n % 997 == 0, "rare"),
            (n < 5_000, "old"),
            (n % 50 < 2, "@ann"),
            (n % 50 == 2, "@anna"),
        ];
        let words = words.into_iter().filter(|(is_used, _)| *is_used);
        Stored {
            id: MessageId {
                hlc: Hlc::at(START_MS + n / 4 * 60_000),
                server,
            },
            channel,
            from: if n % 499 == 0 { "Zoe" } else { "bot" },
            text: words.map(|(_, word)| word).collect::<Vec<_>>().join(" "),
        }
    }

    fn record(&self) -> Record<'_> {
        Record {
            hlc: self.id.hlc,
            server: Some(self.id.server),
            origin: "alpha-1",
            at_ms: self.id.unix_ms(),
            from: self.from,
            payload: Payload::Text(&self.text),
            ..Record::default()
        }
    }

    fn has_word(&self, word: &str) -> bool {
        let mut words = self.text.split([' ', ',']);
        words.any(|own| own.eq_ignore_ascii_case(word))
    }
}

/// A database, and the messages that it should contain.
struct Model {
    database: Box<dyn Database>,
    reader: Box<dyn Reader>,
    stored: Vec<Stored>,
}

impl Model {
    fn new(database: Box<dyn Database>) -> Model {
        Model {
            reader: database.reader().unwrap(),
            database,
            stored: Vec::new(),
        }
    }

    fn store(&mut self, numbers: impl Iterator<Item = i64>) {
        let mut transaction = self.database.begin(Durability::Relaxed, &[]).unwrap();
        for message in numbers.map(Stored::new) {
            transaction
                .save(message.channel, &message.record())
                .unwrap();
            self.stored.push(message);
        }
        transaction.commit().unwrap();
    }

    fn index(&mut self) {
        assert!(search::index(&mut *self.database, BatchSize::Small).unwrap());
        while search::index(&mut *self.database, BatchSize::Small).unwrap() {}
    }

    /// Compares searches and mention counts with the model. Sorts the model, newest first.
    #[track_caller]
    fn check(&mut self) {
        self.stored
            .sort_by_key(|message| std::cmp::Reverse(message.id));
        for (text, from, channel, readable) in [
            ("rare common", None, None, None),
            ("old", None, None, None),
            ("common", Some("zoe"), None, None),
            ("common", None, Some("quiet"), None),
            ("common", None, None, Some("quiet")),
        ] {
            let accept = |name: &str| readable.is_none_or(|readable| readable == name);
            let expected = self.stored.iter().filter(|message| {
                text.split(' ').all(|word| message.has_word(word))
                    && from.is_none_or(|from| message.from.eq_ignore_ascii_case(from))
                    && channel.is_none_or(|channel| message.channel == channel)
                    && accept(message.channel)
            });
            let expected: Vec<_> = expected.map(|message| message.id).take(COMPARED).collect();
            let found = self.find(text, from, channel, &accept);
            assert_eq!(found, expected, "{text} {from:?} {channel:?} {readable:?}");
        }

        let first = MessageId::default();
        let middle = Stored::new(700).id;
        let markers = [
            ("busy", first),
            ("busy", middle),
            ("other", first),
            ("none", first),
        ];
        let expected = markers.map(|(channel, marker)| {
            let unread = self
                .stored
                .iter()
                .filter(|m| m.channel == channel && m.id > marker);
            unread.filter(|message| message.has_word("@ann")).count() as u64
        });
        let counts = search::count_mentions(&mut *self.reader, "ANN", &markers).unwrap();
        assert_eq!(counts, expected);
    }

    /// Returns the ids of the first [`COMPARED`] matches, which take several pages.
    fn find(
        &mut self,
        text: &str,
        from: Option<&str>,
        channel: Option<&str>,
        accept: &dyn Fn(&str) -> bool,
    ) -> Vec<MessageId> {
        let mut ids = Vec::new();
        let mut next = Some(MessageId::durable(Position::MAX));
        while let Some(before) = next
            && ids.len() < COMPARED
        {
            let query = SearchQuery {
                words: &Words::parse(text).unwrap(),
                from,
                channel,
                accept,
                after: MessageId::default(),
                before,
                max_messages: 9,
                max_bytes: 1 << 20,
            };
            let matches = search::find(&mut *self.reader, &query).unwrap();
            ids.extend(matches.page.iter().rev().map(|(_, record)| MessageId {
                hlc: record.hlc,
                server: record.server.unwrap(),
            }));
            next = matches.next;
        }
        ids.truncate(COMPARED);
        ids
    }
}

const COMPARED: usize = 30;
