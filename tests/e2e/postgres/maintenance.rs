//! The hub keeps its indexes from growing without bounds.

use hubbub_store::rebuild_indexes;
use hubbub_tests::Backend;
use hubbub_tests::environment::postgres;

#[test]
#[ignore = "system test"]
fn bloated_indexes_are_rebuilt() {
    let storage = Backend::Postgres.storage();
    let database = storage.open("alpha");
    let url = database.postgres_url().unwrap();
    let number = |select: &str| storage.sql(select)[0].parse::<u64>().unwrap();
    let indexes = ["search_index_terms", "channel_name_key"];
    let sizes = || indexes.map(|name| number(&format!("SELECT pg_relation_size('{name}')")));
    let files = || indexes.map(|name| number(&format!("SELECT pg_relation_filenode('{name}')")));

    // Few of many words and names remain.
    storage.sql(
        "INSERT INTO search_index SELECT n, md5(n::text)::tsvector FROM generate_series(1, 30000) n;
        INSERT INTO channel (name, created_ms) SELECT 'build.' || n, 0 FROM generate_series(1, 30000) n;
        DELETE FROM search_index WHERE hlc % 100 > 0;
        DELETE FROM channel WHERE id % 100 > 0",
    );
    postgres::shared().sql(storage.postgres_url().unwrap(), "VACUUM");
    // An interrupted rebuild leaves an invalid copy.
    storage.sql(
        "CREATE INDEX channel_oldest_ccnew ON channel (oldest_ms);
        UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'channel_oldest_ccnew'::regclass",
    );
    let bloated = sizes();
    rebuild_indexes(url).unwrap();
    for (before, after) in bloated.into_iter().zip(sizes()) {
        assert!(after < before / 5, "{before} and then {after} bytes");
    }
    assert_eq!(
        number("SELECT count(*) FROM pg_index WHERE NOT indisvalid"),
        0
    );

    // An index that is merely large is rebuilt once.
    storage.sql(
        "INSERT INTO channel (name, created_ms) SELECT 'room.' || n, 0 FROM generate_series(1, 30000) n",
    );
    rebuild_indexes(url).unwrap();
    let rebuilt = files();
    rebuild_indexes(url).unwrap();
    assert_eq!(files(), rebuilt);
}
