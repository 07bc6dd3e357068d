//! Persistent storage for a hub under test: a temporary data directory and, optionally, a
//! PostgreSQL database.
//!
//! The abstraction lets one test run against every database backend.

use crate::environment::postgres::{self, Postgres};
use crate::hub::{self, Builder};
use hubbub_store::Database;
use std::path::Path;

/// A database backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backend {
    /// An SQLite file in the data directory.
    Sqlite,
    /// A database on the [shared](postgres::shared) PostgreSQL server.
    Postgres,
}

/// A data directory and database that outlive the hubs started on them.
pub struct Storage {
    dir: tempfile::TempDir,
    database: Option<(&'static Postgres, String)>,
}

impl Backend {
    /// Creates empty storage.
    pub fn storage(self) -> Storage {
        self.storage_in(tempfile::tempdir().expect("failed to create a temporary directory"))
    }

    /// Creates empty storage with `dir` as its data directory.
    pub fn storage_in(self, dir: tempfile::TempDir) -> Storage {
        let database = match self {
            Backend::Sqlite => None,
            Backend::Postgres => {
                let server = postgres::shared();
                Some((server, server.create_database()))
            }
        };
        Storage { dir, database }
    }
}

impl Storage {
    /// Returns the data directory.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the database URL if the backend is PostgreSQL.
    pub fn postgres_url(&self) -> Option<&str> {
        self.database.as_ref().map(|(_, url)| url.as_str())
    }

    /// Creates empty storage with the same backend.
    pub fn new_with_same_backend(&self) -> Storage {
        let backend = if self.database.is_some() {
            Backend::Postgres
        } else {
            Backend::Sqlite
        };
        backend.storage()
    }

    /// Returns a builder for a server named `alpha` that uses this storage.
    pub fn hub(&self) -> Builder {
        self.hub_named("alpha")
    }

    /// Returns a builder for a server named `name` that uses this storage.
    pub fn hub_named(&self, name: &str) -> Builder {
        self.with_store(hub::builder().name(name).data_dir(self.path()))
    }

    /// Adds `--store` to `builder` if the backend is PostgreSQL.
    pub fn with_store(&self, builder: Builder) -> Builder {
        match &self.database {
            Some((_, url)) => builder.args(["--store", url]),
            None => builder,
        }
    }

    /// Returns the arguments that make the servers of a [`Cluster`](crate::Cluster) share this
    /// PostgreSQL database. Empty for SQLite.
    pub fn store_args(&self) -> Vec<String> {
        self.database
            .iter()
            .flat_map(|(_, url)| ["--store".to_owned(), url.clone()])
            .collect()
    }

    /// Opens the database directly, as the server `name` would.
    pub fn open(&self, name: &str) -> Box<dyn Database> {
        match &self.database {
            Some((_, url)) => {
                let address = url.parse().expect("invalid database URL");
                Box::new(
                    hubbub_store::Postgres::open(address, name)
                        .expect("failed to open the database"),
                )
            }
            None => Box::new(
                hubbub_store::Sqlite::open(self.path()).expect("failed to open the database"),
            ),
        }
    }

    /// Executes a statement and returns its rows, with columns separated by `|`.
    ///
    /// The statement may refer to the hub's tables and its `history` view without a schema name.
    pub fn sql(&self, sql: &str) -> Vec<String> {
        if let Some((server, url)) = &self.database {
            let output = server.sql(url, &format!("SET search_path = hubbub; {sql}"));
            return output.lines().map(str::to_owned).collect();
        }

        let database = rusqlite::Connection::open(self.path().join("hubbub.db"))
            .expect("failed to open the database");
        let Ok(mut statement) = database.prepare(sql) else {
            return Vec::new();
        };
        let columns = statement.column_count();
        if columns == 0 {
            statement.execute([]).expect("statement failed");
            return Vec::new();
        }

        let format_row = |r: &rusqlite::Row<'_>| {
            let column = |n| {
                r.get_ref(n).map(|value| match value {
                    rusqlite::types::ValueRef::Integer(number) => number.to_string(),
                    value => value
                        .as_str_or_null()
                        .ok()
                        .flatten()
                        .unwrap_or_default()
                        .to_owned(),
                })
            };
            (0..columns)
                .map(column)
                .collect::<Result<Vec<String>, _>>()
                .map(|columns| columns.join("|"))
        };
        let rows = statement
            .query_map([], format_row)
            .expect("statement failed");
        rows.map(|row| row.expect("failed to read a row")).collect()
    }
}

/// Generates one test per backend from each function that takes a [`Storage`]. The
/// PostgreSQL variant is a system test. `#[ignore = "…"]` before a name makes the other one too.
#[macro_export]
macro_rules! on_every_store {
    ($($(#[ignore = $reason:literal])? $name:ident),* $(,)?) => {
        mod sqlite {
            $(#[test] $(#[ignore = $reason])? fn $name() {
                super::$name(&$crate::Backend::Sqlite.storage());
            })*
        }
        mod postgres {
            $(#[test] #[ignore = "system test"] fn $name() {
                super::$name(&$crate::Backend::Postgres.storage());
            })*
        }
    };
}
