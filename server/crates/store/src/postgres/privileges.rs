//! Keeps default privileges from admitting anybody to `hubbub_publish`.
//!
//! Some providers, such as Supabase, grant each new function in `public` to the role of anonymous web
//! visitors. See <https://www.postgresql.org/docs/current/sql-alterdefaultprivileges.html>.

use super::connection::PgConnection;
use crate::{Error, Sql, SqlExt};

/// The functions that run with the hub's privileges.
const FUNCTIONS: &str = "public.hubbub_publish(text, text, jsonb, text),
    public.hubbub_publish(text, jsonb, jsonb, text)";

/// Revokes the functions from each role that the default privileges name.
///
/// This happens once after the functions have been created, by the hub or by restoring a dump. A later
/// `GRANT` is deliberate, and stays.
pub(super) fn revoke_defaults(connection: &mut PgConnection) -> Result<(), Error> {
    let select = "SELECT function.oid::bigint FROM pg_proc AS function, hubbub.hub
        WHERE function.oid = to_regprocedure('public.hubbub_publish(text, text, jsonb, text)')
            AND function.oid::bigint <> restricted_function";
    let Some(oid) = connection.query_opt::<i64>(select, &[])? else {
        return Ok(());
    };

    let select = "SELECT DISTINCT CASE WHEN granted.grantee = 0 THEN 'PUBLIC'
            ELSE granted.grantee::regrole::text END
        FROM pg_proc AS function, aclexplode(proacl) AS granted,
            pg_default_acl, aclexplode(defaclacl) AS by_default
        WHERE function.oid::bigint = $1 AND defaclobjtype = 'f' AND defaclnamespace IN (0, pronamespace)
            AND by_default.grantee = granted.grantee AND granted.grantee <> proowner
        ORDER BY 1";
    // PostgreSQL has quoted these names.
    let roles = connection.query::<String>(select, &[&oid])?.join(", ");
    if !roles.is_empty() {
        connection.execute_batch(&format!(
            "REVOKE ALL ON FUNCTION {FUNCTIONS} FROM {roles} CASCADE"
        ))?;
        log::warn!(
            roles = roles.as_str();
            "revoked hubbub_publish from the roles that had it by default privileges; if one of \
             them should publish, grant it again"
        );
    }
    let update = "UPDATE hubbub.hub SET restricted_function = $1";
    connection.execute(update, &[&oid]).map(drop)
}
