-- The principal that set a silence, as JSON. The silence ends when it loses the permission.
ALTER TABLE silence ADD COLUMN principal TEXT NOT NULL DEFAULT '"Operator"';

-- The admin who last set each rule and ban. Those of the operator have no row.
CREATE TABLE acl_author (
    object TEXT PRIMARY KEY, -- rule/GRANTEE/SUBJECT or ban/TARGET, as in the audit log
    author TEXT NOT NULL -- no foreign key: rules and bans outlive their author
);
