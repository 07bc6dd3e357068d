//! Takes a database back to an earlier state, while connections to it stay open.

use crate::dump::open_sqlite;
use hubbub_tests::Storage;
use rusqlite::Connection;
use rusqlite::backup::{Backup, StepResult};

/// Copies the rows of all tables, as text, to one table.
const SAVE_ROWS: &str = "CREATE TABLE public.snapshot (source oid, content text);
    DO $$ DECLARE source regclass; BEGIN
        FOR source IN SELECT oid FROM pg_class
            WHERE relnamespace = 'hubbub'::regnamespace AND relkind = 'r'
        LOOP
            EXECUTE format(
                'INSERT INTO public.snapshot SELECT tableoid, (t.*)::text FROM ONLY %s t', source);
        END LOOP;
    END $$";
/// Replaces the rows of all tables, without firing triggers. Sequences keep their values, as they may
/// in a crash.
const RESTORE_ROWS: &str = "SET session_replication_role = replica;
    DO $$ DECLARE target regclass; columns text; BEGIN
        FOR target IN SELECT oid FROM pg_class
            WHERE relnamespace = 'hubbub'::regnamespace AND relkind = 'r'
        LOOP
            SELECT string_agg(quote_ident(attname), ', ') INTO columns FROM pg_attribute
            WHERE attrelid = target AND attnum > 0 AND NOT attisdropped AND attgenerated = '';
            EXECUTE format('DELETE FROM ONLY %s', target);
            EXECUTE format(
                'INSERT INTO %1$s (%2$s) OVERRIDING SYSTEM VALUE SELECT %2$s FROM unnest(ARRAY(
                    SELECT content::hubbub.%1$s FROM public.snapshot WHERE source = $1))',
                target, columns) USING target::oid;
        END LOOP;
    END $$;
    DROP TABLE public.snapshot";

/// The content of a database at one time.
pub(crate) enum Snapshot {
    /// A copy in memory.
    Sqlite(Connection),
    /// The copy is in the database itself, so there can be only one at a time.
    Postgres,
}

impl Snapshot {
    pub(crate) fn take(storage: &Storage) -> Snapshot {
        if storage.postgres_url().is_some() {
            storage.sql(SAVE_ROWS);
            return Snapshot::Postgres;
        }
        let mut copy = Connection::open_in_memory().expect("failed to create a database");
        copy_pages(&open_sqlite(storage), &mut copy);
        Snapshot::Sqlite(copy)
    }

    pub(crate) fn restore(self, storage: &Storage) {
        match self {
            Snapshot::Sqlite(copy) => copy_pages(&copy, &mut open_sqlite(storage)),
            Snapshot::Postgres => drop(storage.sql(RESTORE_ROWS)),
        }
    }
}

fn copy_pages(from: &Connection, to: &mut Connection) {
    let result = Backup::new(from, to).and_then(|backup| backup.step(-1));
    assert_eq!(result, Ok(StepResult::Done), "failed to copy the database");
}
