//! Full-text search and the index of mentions.

use crate::conversations::fixture::{Team, publish, text, texts};
use hubbub_shared::Timestamp;
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use hubbub_store::messages::search::{self, Phrases, SearchMatches, SearchQuery};
use hubbub_store::messages::{channels, retention};
use hubbub_store::sql::SqlDialect;
use hubbub_store::{
    BatchSize, Database, Durability, Error, Execution, Expiry, Param, Payload, Reader, Record, Sql,
};
use hubbub_tests::{
    Backend, Client, Encoding, Hub, Program, Storage, hubbub, on_every_store, wait,
};
use serde_json::json;

on_every_store!(
    search_finds_what_the_caller_may_read,
    results_do_not_depend_on_what_is_indexed,
    long_search_is_split_at_readable_messages,
    queries_find_what_operators_type,
    index_keeps_every_message_that_matches,
);

/// Publishes a message that has the words of "connection refused", but not the phrase. Returns its ID.
///
/// A few dozen use up the budget of a request. Their bulk is a header, which counts but is not split
/// into words: a debug build would take seconds for that.
fn publish_near_miss(client: &mut Client, channel: &str) -> String {
    let reply = client.call_json(json!({
        "op": "publish", "channel": channel, "data": "connection was refused",
        "headers": {"padding": "x".repeat(60_000)},
    }));
    text(&reply.json()["id"])
}

fn long_search_is_split_at_readable_messages(storage: &Storage) {
    let mut team = Team::start(storage, 1);
    let mut ann = team.add("ann");
    team.run("account add eve can=read=ops");
    let mut eve = team.login("eve", 0);
    team.run("create ops keep=30d");
    publish(&mut ann, "ops", "connection refused");
    let ids = Vec::from_iter((0..80).map(|_| publish_near_miss(&mut ann, "ops")));

    let mut pages = || {
        let mut pages = Vec::new();
        let mut before = json!(null);
        loop {
            let search =
                json!({"op": "search", "text": "\"connection refused\"", "before": before});
            let page = eve.call_json(search).json().clone();
            before = page["next"].clone();
            pages.push((texts(&page), before.as_str().map(str::to_owned)));
            if before.is_null() {
                return pages;
            }
        }
    };
    let alone = pages();
    let [(first, Some(next)), .., (last, None)] = &alone[..] else {
        panic!("{alone:?}");
    };
    assert!(first.is_empty() && ids.contains(next), "{alone:?}");
    assert_eq!(last, &["connection refused"]);

    for _ in 0..90 {
        publish_near_miss(&mut ann, "secret");
    }
    assert_eq!(pages(), alone);
}

#[test]
fn clients_go_on_after_an_empty_page() {
    let hub = Hub::with(["--keep", "ops=30d"]);
    let mut client = hub.client(Encoding::Json);
    publish(&mut client, "ops", "connection refused by db7");
    for _ in 0..80 {
        publish_near_miss(&mut client, "ops");
    }

    let phrase = "\"connection refused\"";
    let summary = hub.client(Encoding::Text).call(&format!("search {phrase}"));
    assert!(summary.lines()[0].contains("searched back to"));
    assert!(hubbub(&hub, ["search", phrase]).ok().contains("db7"));
    let mut chat = Program::hubbub(&hub, ["--plain"]);
    chat.feed(format!("/search {phrase}\n"));
    assert!(chat.finish().ok().contains("db7"));
}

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
    publish(&mut ann, "ops", "concert expired");

    // The other server finds the messages at once.
    let ops = ["EXPIRÉD: the cert 証明書", "see file"];
    assert_eq!(find(&mut eve, "cert expired"), ops);
    assert_eq!(find(&mut eve, r#"証明 -"cert*"#), ops[..1]);
    assert_eq!(find(&mut eve, r#""the cert""#), ops[..1]);
    assert_eq!(find(&mut eve, r#""cert the""#), [""; 0]);
    assert_eq!(find(&mut eve, r#""file expired""#), [""; 0]);
    assert_eq!(
        eve.call(&format!("search {}", "a.".repeat(129))).code(),
        "too-many"
    );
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
    channels::delete(transaction.lock_hub().unwrap(), "busy").unwrap();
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
        now: Timestamp::from_unix_ms(START_MS * 2),
        max_age_ms: 1,
    });
    assert_eq!(model.find("common", None, None, &|_| true), []);
}

/// Texts, each with queries that find it and queries that do not.
#[rustfmt::skip]
const EXAMPLES: &[(&str, &[&str], &[&str])] = &[
    // Phrases
    ("Error: disk\n  full on db1",
        &["full disk", "\"error disk full\"", "“disk full” db1", "\"full disk", "(disk),"],
        &["\"full disk\"", "\"disk on\"", "„full disk“", "\"disk full\" db2", "disk-full"]),
    ("a a a b", &["\"a a b\""], &["\"a b a\"", "\"a a a a\""]),
    (r#"{"a":"disk","b":"full \/var\/log C:\\Temp\\x"}"#,
        &["disk full", "/var/log", r"c:\temp\x"], &["\"disk full\""]),
    ("\x1b[31mlink\x1b[0m down, can’t re‑try", &["\"link down\"", "can't re-try"], &["31m"]),
    ("\x1b[1mdis\x1b(B\x1b[mk \x1b]8;;http://x\x1b\\is\x1b]8;;\x07 full \x1b]cut off",
        &["\"disk is full\"", "\"cut off\""], &["http", "8"]),
    ("ℹ️Backup of Docker™ Desktop 1️⃣start ②stop №7 25℃",
        &["backup", "\"docker desktop\"", "ℹ️of", "start", "2 stop", "7", "25°C"], &["dockertm"]),
    // Times, and ids that resemble them
    ("at 2026-05-01T09:30:00Z",
        &["2026-05-01", "09:30", "09:30:00", "2026-05-01T09:30:00Z", "2026-05-01T*", "2026-05-01T0*",
            "\"2026-05-01 09:30\""],
        &["2026-05-01T09:31", "2026-05-01Z", "30:09"]),
    ("1234t56z 7890zone ab3t9z",
        &["1234t56z", "1234*", "1234t*", "1234t5*", "1234t56z*", "7890z*", "ab3t9z", "ab3t*"],
        &["1234z56z", "1234t56t", "123t*", "7890", "7890z", "7890t*", "ab3", "ab3t9"]),
    // Addresses
    ("`db2`:5432 磁盘 /var Error: timeout **host**='a'",
        &["db2:5432", "`db2`:5432", "磁盘/var", "error:timeout", "host=a"], &["db2.5432", "var/error"]),
    ("10.1.2.3 lib.so.4.5 var log", &["10.1.2", "*.2.3", "3", "4.5"], &["1.2.3", "/var/log"]),
    ("no route to 10.0.0.1.", &["10.0.0.1", "\"10.0.0.1\"", "10.0.0.*", "**10.0.0.1**"], &["10.1.0.0", "10.0.1"]),
    ("10.1.0.0 10.0.0.15 110.0.0.1, 10 0 0 1", &["10.0.0.1*"],
        &["10.0.0.1", "**10.0.0.1**", "\"10.0.0.1\""]),
    ("[fe80::1]:443 10.0.0.2/24", &["fe80::1", "::1", "10.0.0.2", ":443"], &["fe80:1", "::2"]),
    ("/var/log/syslog tmp", &["/var/log", "/var/log/", "log/sys*"], &["/log/var", "/var/lo", "/tmp"]),
    ("ann@db1.example.org",
        &["ann@db1.example.org", "*.example.org", "db*.example.org", "example"],
        &["ann.db1", "db1.org", "org.example"]),
    ("v1.2.3-rc1, 4.5", &["1.2.3", "v1.2", "V1", "1.2.3-RC1"], &["1.3.2", "1.2.30", "v4.5"]),
    ("550e8400-e29b-41d4-a716-446655440000",
        &["550E8400-E29B-41D4-A716-446655440000", "550e84*"], &["550e8400-41d4-e29b"]),
    ("https://example.org/a?b=1&c=2*3", &["https://example.org/a?b=1&c=2*3"], &["a?c=2"]),
    // Prefixes
    ("Connection refused",
        &["conn*", "c*", "con* ref*", "connection*", "conn* refu*", "\"conn* refused\"",
            "\"connection ref\"*", "\"*connection*\"", "**refused**", "conn", "REFU conn"],
        &["con", "\"conn\"", "nect", "conn db", "nect*", "connections*", "conns*", "\"refu* conn*\""]),
    ("conn Donaudampfschifffahrtsgesellschaft", &["conn*", "donaudampf*", "donau"], &["conne*", "conne"]),
    ("Ошибка подключения", &["подкл*", "ош*", "подкл"], &["ош"]),
    // Scripts without spaces
    ("TLS証明書の期限が切れた、あああ1",
        &["証明書", "限", "tls証明", "\"tls 証明書\"", "期限*", "た、あ", "ああ1"],
        &["証書", "明証", "期限か", "tls明書", "切れ、あ"]),
    ("上海 海口 证书", &["上海", "海口 上海"], &["上海口", "海海"]),
    ("서버가 중단되었습니다", &["서버", "중단"], &["서비"]),
    ("ฉันไม่กินข้าว", &["กิน", "ไม่", "ข้าว"], &["กัน", "กน", "ไม", "ขาว"]),
    ("ម៉ាស៊ីន\u{200b}មេ ເຊີບເວີລົ້ມ ဆာဗာပျက်", &["ម៉ាស៊ីនមេ", "ລົ້ມ", "ပျက်"], &["ລົມ"]),
    // Optional marks
    ("دَرَسَ أحمد إلى مدرسة كتـــاب ٱلله ١٢٣",
        &["درس", "دُرِس", "احمد", "الي", "مدرسه", "کتاب", "الله", "123", "۱۲۳"], &["دس"]),
    ("سرور\u{200c}ها foo\u{200b}bar",
        &["سرور", "سرور\u{200c}ها", "\"سرور ها\"", "foo", "bar"], &["bar\u{200b}foo"]),
    ("שָׁלוֹם בְּרֵאשִׁ֖ית בֵּית־סֵפֶר צה״ל", &["שלום", "בראשית", "ספר", "בית-ספר", "צה\"ל"], &["שלם"]),
    ("ܫܠܵܡܵܐ за́мок Ver\u{ad}bindung", &["ܫܠܡܐ", "замок", "verbindung"], &[]),
    ("काम ज़रूर", &["काम", "जरूर"], &["कम", "कीम"]),
    ("ｶﾞｽ ハ\u{309a}ン", &["ガス", "パン"], &["カス", "ハン", "バン"]),
    // Case and width
    ("Straße GRÜẞE ΟΔΟΣ Œuvre", &["STRASSE", "grusse", "οδός", "οδοσ*", "oeuvre"], &["strase"]),
    ("İSTANBUL ışık", &["istanbul", "ıstanbul", "IŞIK", "isik"], &[]),
    ("ＥＲＲＯＲ　１０．９ cafe\u{301} \u{1112}\u{1161}\u{11ab}",
        &["error 10.9", "ｅｒｒ＊", "café", "한"], &["하"]),
];

fn queries_find_what_operators_type(storage: &Storage) {
    for query in ["*nect", "*nect*", "co*n"] {
        let error = Phrases::parse(query).unwrap_err();
        assert!(error.message.contains("only at the end"), "{query}");
    }

    let mut examples = Vec::new();
    for (text, hits, misses) in EXAMPLES {
        examples.extend(hits.iter().map(|query| (*text, *query, true)));
        examples.extend(misses.iter().map(|query| (*text, *query, false)));
    }
    let hash = "0123456789abcdef".repeat(300);
    let chinese: String = ('\u{4e00}'..'\u{5200}').collect();
    let thai = "เซิร์ฟเวอร์ไม่ตอบสนอง".repeat(20);
    let late = format!("{} out of memory", "padding ".repeat(7_000));
    examples.extend([
        (&*hash, &*hash, true),
        (&hash, &hash[..hash.len() - 1], false),
        (&chinese, &chinese[30..3_000], true),
        (&thai, &thai, true),
        (&late, "\"out of memory\"", true),
    ]);

    let mut model = Model::new(storage.open("alpha"));
    let mut texts: Vec<_> = examples.iter().map(|(text, ..)| *text).collect();
    texts.dedup();
    model.store_texts(texts);
    for is_indexed in [false, true] {
        if is_indexed {
            model.index_all();
        }
        for (text, query, expected) in &examples {
            let message = model.stored.iter().find(|message| message.text == *text);
            let id = message.unwrap().id;
            let is_found = model.finds(query, id);
            assert_eq!(
                is_found, *expected,
                "{query} in {text}, indexed: {is_indexed}"
            );
        }
    }
}

/// Until messages are indexed, a search checks all of them.
fn index_keeps_every_message_that_matches(storage: &Storage) {
    let pieces = [
        "con", "conn", "E", "ß", "é", "v", "1", "10", "証", "明", "ก", "\u{e34}", "ｶ", "ﾞ", "د",
        "\u{64e}", "\u{200b}", " ", " ", " ", ".", "/", "t", "z", "2026", "™",
    ];
    let mut rng = fastrand::Rng::with_seed(1);
    let texts: Vec<String> = (0..60)
        .map(|_| (0..12).map(|_| rng.choice(pieces).unwrap()).collect())
        .collect();
    let mut queries = Vec::new();
    for text in texts.iter().cycle().take(240) {
        let start = rng.usize(..10);
        let part: String = text.chars().skip(start).take(rng.usize(1..10)).collect();
        let quote = rng.choice(["", "\""]).unwrap();
        let star = rng.choice(["", "*"]).unwrap();
        queries.push(format!("{quote}{part}{star}{quote}"));
    }
    queries.retain(|query| Phrases::parse(query).is_ok());

    let mut model = Model::new(storage.open("alpha"));
    model.store_texts(texts.iter().map(String::as_str));
    let find = |model: &mut Model, query: &str| model.find(query, None, None, &|_| true);
    let checked: Vec<_> = queries
        .iter()
        .map(|query| find(&mut model, query))
        .collect();
    assert!(checked.iter().filter(|ids| !ids.is_empty()).count() > 100);

    model.index_all();
    for (query, expected) in queries.iter().zip(checked) {
        assert_eq!(find(&mut model, query), expected, "{query}");
    }
}

/// Each lookup in PostgreSQL's GIN index reads its whole pending list, which takes up to 20 ms.
#[test]
#[ignore = "system test"]
fn uncommon_word_does_not_need_a_lookup_per_match() {
    let storage = Backend::Postgres.storage();
    let mut model = Model::new(storage.open("alpha"));
    let mut rng = fastrand::Rng::with_seed(1);
    let older = (0..12_000).map(|_| if rng.u8(..150) == 0 { "needle" } else { "hay" });
    model.store_texts(older.chain(["hay"; 3_000]));
    model.index_all();

    let mut reader = CountingReader {
        inner: &mut *model.reader,
        lookups: 0,
    };
    let mut query = SearchQuery {
        phrases: &Phrases::parse("needle").unwrap(),
        from: None,
        channel: None,
        accept: &|_| true,
        after: MessageId::default(),
        before: MessageId::durable(Position::MAX),
        max_messages: 50,
        max_bytes: 1 << 20,
    };
    while query.max_messages > 0 {
        // A slow lookup ends the page early.
        let matches = search::find(&mut reader, &query).unwrap();
        query.max_messages -= matches.page.iter().count();
        query.before = matches.next.unwrap();
    }
    assert_eq!(reader.lookups, 1);
}

/// Counts the lookups in PostgreSQL's GIN index.
struct CountingReader<'a> {
    inner: &'a mut dyn Reader,
    lookups: usize,
}

impl Sql for CountingReader<'_> {
    fn dialect(&self) -> SqlDialect {
        self.inner.dialect()
    }

    fn execute_many(
        &mut self,
        sql: &'static str,
        rows: &[Vec<Param<'_>>],
    ) -> Result<Vec<Execution>, Error> {
        self.lookups += usize::from(sql.contains("search_window"));
        self.inner.execute_many(sql, rows)
    }
}

impl Reader for CountingReader<'_> {
    fn with_snapshot(
        &mut self,
        work: &mut dyn FnMut(&mut dyn Reader) -> Result<(), Error>,
    ) -> Result<(), Error> {
        work(self)
    }

    fn set_expiry(&mut self, expiry: Expiry) {
        self.inner.set_expiry(expiry);
    }

    fn expiry(&self) -> Expiry {
        self.inner.expiry()
    }
}

#[test]
fn search_continues_after_a_step_of_long_messages() {
    let storage = Backend::Sqlite.storage();
    let mut model = Model::new(storage.open("alpha"));
    let long = "x".repeat(64 << 10);
    model.store_texts(["needle"].into_iter().chain([&*long; 48]));

    let step = model.step(
        "needle",
        MessageId::default(),
        MessageId::durable(Position::MAX),
    );
    assert_eq!(step.page.iter().count(), 0);
    let step = model.step("needle", MessageId::default(), step.next.unwrap());
    assert_eq!(step.page.iter().count(), 1);
}

#[test]
fn search_continues_after_a_step_of_costly_comparisons() {
    let needle = format!("{}/a", "a ".repeat(126));
    let query = format!("\"{needle}\"");
    for is_staged in [false, true] {
        let storage = Backend::Sqlite.storage();
        let mut model = Model::new(storage.open("alpha"));
        model.store_texts([&*needle]);
        let mut transaction = model.database.begin(Durability::Relaxed, &[]).unwrap();
        for n in 1..80 {
            let message = Stored {
                text: "a ".repeat(400),
                ..Stored::new(n * 4)
            };
            let records = [message.record()];
            if is_staged {
                let limits = (10_000, 4 << 20);
                let staged = transaction.stage("quiet", &records, 1, limits);
                assert!(staged.unwrap());
            } else {
                transaction.save("quiet", &records[0]).unwrap();
            }
        }
        transaction.commit().unwrap();

        let first = MessageId::default();
        let step = model.step(&query, first, MessageId::durable(Position::MAX));
        assert_eq!(step.page.iter().count(), 0);
        let step = model.step(&query, first, step.next.unwrap());
        assert_eq!(step.page.iter().count(), 1);
    }
}

#[test]
fn staged_messages_are_found_before_and_after_the_merge() {
    let storage = Backend::Sqlite.storage();
    let mut model = Model::new(storage.open("alpha"));
    // Only a channel's newest message can be staged.
    model.store((0..1_200).filter(|n| n % 4 < 2 || *n < 4));
    model.index();

    let late = Stored {
        id: MessageId {
            hlc: Hlc::at(Timestamp::from_unix_ms(START_MS)) + 1,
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
            .stage("other", &[late.record()], 1, limits)
            .unwrap()
    );
    transaction.commit().unwrap();
    model.stored.push(late);
    model.check();
    model.database.finish().unwrap();
    model.check();
}

#[test]
fn staged_words_are_found_in_any_spelling() {
    let storage = Backend::Sqlite.storage();
    let mut model = Model::new(storage.open("alpha"));
    model.store_texts(["first"]);
    let mut transaction = model.database.begin(Durability::Relaxed, &[]).unwrap();
    let variants = [
        ("CAFE", None),
        ("café", None),
        ("ca\x1b[1mfe", None),
        (r#"{"a":"c\u0061fe"}"#, None),
        ("open", Some(r#"{"title":"cafe"}"#)),
        ("nescafe", None),
    ];
    for (n, (text, headers)) in (1..).zip(variants) {
        let message = Stored {
            text: text.to_owned(),
            ..Stored::new(n * 4)
        };
        let records = [Record {
            headers,
            ..message.record()
        }];
        assert!(
            transaction
                .stage("quiet", &records, 1, (10_000, 4 << 20))
                .unwrap()
        );
    }
    transaction.commit().unwrap();
    let step = model.step(
        "cafe",
        MessageId::default(),
        MessageId::durable(Position::MAX),
    );
    assert_eq!(step.page.iter().count(), 5);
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
                hlc: Hlc::at(Timestamp::from_unix_ms(START_MS + n / 4 * 60_000)),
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
            at: self.id.timestamp(),
            from: self.from,
            payload: Payload::Text(&self.text),
            ..Record::default()
        }
    }

    fn has_word(&self, word: &str) -> bool {
        let mut words = self.text.split([' ', ',']);
        words.any(|own| own.eq_ignore_ascii_case(word.trim_end_matches('*')))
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

    /// Stores messages that are newer than all others.
    fn store_texts<'a>(&mut self, texts: impl IntoIterator<Item = &'a str>) {
        let mut transaction = self.database.begin(Durability::Relaxed, &[]).unwrap();
        for text in texts {
            let message = Stored {
                text: text.to_owned(),
                ..Stored::new(self.stored.len() as i64 * 4)
            };
            transaction
                .save(message.channel, &message.record())
                .unwrap();
            self.stored.push(message);
        }
        transaction.commit().unwrap();
    }

    /// Indexes all messages so far, by filling their batch with messages that have no words.
    fn index_all(&mut self) {
        self.store_texts(["-"; 128]);
        self.index();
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
            ("rare* common", None, None, None),
            ("common", Some("zoe"), None, None),
            ("common", None, Some("quiet"), None),
            ("common", None, None, Some("quiet")),
            ("old*", Some("zoe"), None, None),
            ("old*", None, None, Some("quiet")),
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
        let counts =
            search::count_mentions(&mut *self.reader, "ANN", &markers, Default::default()).unwrap();
        assert_eq!(counts, expected);
    }

    /// Returns whether a search for `text` finds the message with this id.
    fn finds(&mut self, text: &str, id: MessageId) -> bool {
        let [after, before] = [id.hlc - 1, id.hlc + 1].map(|hlc| MessageId { hlc, server: 0 });
        self.step(text, after, before).page.iter().count() == 1
    }

    /// Runs one step of a search between two ids.
    fn step(&mut self, text: &str, after: MessageId, before: MessageId) -> SearchMatches {
        let query = SearchQuery {
            phrases: &Phrases::parse(text).unwrap(),
            from: None,
            channel: None,
            accept: &|_| true,
            after,
            before,
            max_messages: 9,
            max_bytes: 1 << 20,
        };
        search::find(&mut *self.reader, &query).unwrap()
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
                phrases: &Phrases::parse(text).unwrap(),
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
