-- The latest changes of hub.routes_version, from which servers update their caches. See src/repository/routes.rs.

CREATE TABLE route_change (
    id BIGSERIAL PRIMARY KEY,
    previous BIGINT NOT NULL, -- the version before the change
    version BIGINT NOT NULL,
    routes TEXT NOT NULL -- JSON: the ids of the routes that were created, changed or deleted
);
