//! A server that does nothing in the background.

use futures::future::{BoxFuture, pending};
use hubbub_app::{Server, ServerConfig};
use hubbub_net::rt;
use hubbub_shared::message::id::Hlc;
use hubbub_store::sql::SqlDialect;
use hubbub_store::{
    BatchSize, Budget, Database, Durability, Error, Execution, Expiry, Param, Reader, Sql,
    Transaction, WriteIntent,
};
use std::sync::Arc;
use std::time::Instant;

/// Creates a server whose store never runs a query, for synchronous tests that create thousands of
/// servers. From now on, the tasks and threads that the current thread spawns are discarded.
pub fn inert_server(config: ServerConfig) -> Arc<Server> {
    rt::inject(&Inert);
    let server = Server::new(config, Box::new(Inert)).expect("the database is not read");
    hubbub_app::serve_procedures(&server);
    server
}

/// A runtime that runs nothing, and the database that it therefore never uses.
struct Inert;

impl rt::Runtime for Inert {
    fn spawn(&self, _: BoxFuture<'static, ()>) {}

    fn spawn_thread(&self, _: BoxFuture<'static, ()>) {}

    fn unblock(&self, _: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        Box::pin(pending())
    }

    fn timer(&self, _: Instant) -> rt::BoxTimer {
        Box::pin(pending())
    }
}

impl Database for Inert {
    fn server(&self) -> u16 {
        1
    }

    fn reader(&self) -> Result<Box<dyn Reader>, Error> {
        Ok(Box::new(Inert))
    }

    fn last_hlc(&self) -> Hlc {
        unreachable!()
    }

    fn origin(&self) -> &str {
        unreachable!()
    }

    fn begin<'a>(
        &'a mut self,
        _: Durability,
        _: &[WriteIntent],
    ) -> Result<Box<dyn Transaction + 'a>, Error> {
        unreachable!()
    }

    fn sync(&mut self) -> Result<(), Error> {
        unreachable!()
    }

    fn cleanup_batch(&self, _: BatchSize) -> usize {
        0
    }

    fn clean(&mut self, _: Expiry, _: Option<Budget>, _: usize) -> Result<bool, Error> {
        unreachable!()
    }

    fn finish(&mut self) -> Result<(), Error> {
        unreachable!()
    }
}

impl Reader for Inert {
    fn with_snapshot(
        &mut self,
        _: &mut dyn FnMut(&mut dyn Reader) -> Result<(), Error>,
    ) -> Result<(), Error> {
        unreachable!()
    }

    fn set_expiry(&mut self, _: Expiry) {
        unreachable!()
    }

    fn expiry(&self) -> Expiry {
        unreachable!()
    }
}

impl Sql for Inert {
    fn dialect(&self) -> SqlDialect {
        unreachable!()
    }

    fn execute_many(
        &mut self,
        _: &'static str,
        _: &[Vec<Param<'_>>],
    ) -> Result<Vec<Execution>, Error> {
        unreachable!()
    }
}
