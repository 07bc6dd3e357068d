-- Runs once, when PostgreSQL creates its data directory. The servers get a role without special privileges.
\getenv password POSTGRES_PASSWORD
CREATE ROLE hubbub LOGIN PASSWORD :'password';
CREATE DATABASE hubbub OWNER hubbub;
-- The superuser can then connect only from inside this container.
ALTER ROLE postgres PASSWORD NULL;
