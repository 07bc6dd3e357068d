//! What a test's hub keeps its data in: a folder of its own, and for some a database that all hubs share. So one test runs
//! against every kind of store.

use crate::hub::{self, Builder};
use crate::postgres::{self, Postgres};
use hubbub_store::Database;
use std::path::Path;

/// The kinds of stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backend {
    /// A file in the hub's data folder.
    Sqlite,
    /// A database for all hubs.
    Postgres,
}

/// A place for data that survives its hub.
pub struct Storage {
    dir: tempfile::TempDir,
    database: Option<(&'static Postgres, String)>,
}

impl Backend {
    /// An empty disk. PostgreSQL is a [prerequisite](crate::prerequisite).
    pub fn storage(self) -> Option<Storage> {
        let dir = tempfile::tempdir().expect("a temporary folder can be made");
        let database = match self {
            Backend::Sqlite => None,
            Backend::Postgres => {
                let server = postgres::shared()?;
                Some((server, server.create_database()))
            }
        };
        Some(Storage { dir, database })
    }
}

impl Storage {
    /// The data folder.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the address of the database, if it is PostgreSQL.
    pub fn postgres_url(&self) -> Option<&str> {
        self.database.as_ref().map(|(_, url)| url.as_str())
    }

    /// An empty one of the same kind.
    pub fn new_like(&self) -> Storage {
        let backend = if self.database.is_some() { Backend::Postgres } else { Backend::Sqlite };
        backend.storage().expect("this machine has that store")
    }

    /// A hub with this disk.
    pub fn hub(&self) -> Builder {
        self.hub_named("alpha")
    }

    /// A hub with this disk and another name.
    pub fn hub_named(&self, name: &str) -> Builder {
        self.with_store(hub::builder().name(name).data_dir(self.path()))
    }

    /// Adds the option that selects this database, if it is not in the data folder.
    pub fn with_store(&self, builder: Builder) -> Builder {
        match &self.database {
            Some((_, url)) => builder.args(["--store", url]),
            None => builder,
        }
    }

    /// The options with which the servers of a [`Cluster`](crate::Cluster) share a store of this kind.
    pub fn store_args(&self) -> Vec<String> {
        self.database.iter().flat_map(|(_, url)| ["--store".to_owned(), url.clone()]).collect()
    }

    /// Opens the database as the server `name` would.
    pub fn open(&self, name: &str) -> Box<dyn Database> {
        match &self.database {
            Some((_, url)) => {
                let address = url.parse().expect("the address is valid");
                Box::new(hubbub_store::Postgres::open(address, name).expect("the database opens"))
            }
            None => Box::new(hubbub_store::Sqlite::open(self.path()).expect("the database opens")),
        }
    }

    /// The rows that a statement finds, their columns separated by `|`. It may read the view `history` and the tables.
    pub fn sql(&self, sql: &str) -> Vec<String> {
        if let Some((server, url)) = &self.database {
            let output = server.sql(url, &format!("SET search_path = hubbub; {sql}"));
            return output.lines().map(str::to_owned).collect();
        }
        let database =
            rusqlite::Connection::open(self.path().join("hubbub.db")).expect("the database is there");
        let Ok(mut statement) = database.prepare(sql) else { return Vec::new() };
        let columns = statement.column_count();
        if columns == 0 {
            statement.execute([]).expect("the statement is good");
            return Vec::new();
        }
        let format_row = |r: &rusqlite::Row<'_>| {
            let column = |n| {
                r.get_ref(n).map(|value| match value {
                    rusqlite::types::ValueRef::Integer(number) => number.to_string(),
                    value => value.as_str_or_null().ok().flatten().unwrap_or_default().to_owned(),
                })
            };
            (0..columns).map(column).collect::<Result<Vec<String>, _>>().map(|columns| columns.join("|"))
        };
        let rows = statement.query_map([], format_row).expect("the statement is good");
        rows.map(|row| row.expect("a row")).collect()
    }
}

/// Makes one test per kind of store from a function that takes a [`Storage`].
#[macro_export]
macro_rules! on_every_store {
    ($($name:ident),* $(,)?) => {
        mod sqlite {
            $(#[test] fn $name() {
                if let Some(storage) = $crate::Backend::Sqlite.storage() {
                    super::$name(&storage);
                }
            })*
        }
        mod postgres {
            $(#[test] fn $name() {
                if let Some(storage) = $crate::Backend::Postgres.storage() {
                    super::$name(&storage);
                }
            })*
        }
    };
}
