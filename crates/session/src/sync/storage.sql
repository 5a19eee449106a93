-- UNLOGGED keeps a table out of publications. Its rows are as durable as any others.

-- On a cluster, one row for each device.
CREATE UNLOGGED TABLE cortex_sync.ledgers (
    device text PRIMARY KEY,
    name text NOT NULL,
    role oid NOT NULL,
    receipt_slot bigint NOT NULL,
    revision bigint NOT NULL DEFAULT 0,
    progress text,
    first_contact timestamptz NOT NULL DEFAULT now(),
    last_contact timestamptz NOT NULL DEFAULT now(),
    pushed_edits bigint NOT NULL DEFAULT 0,
    conflicts bigint NOT NULL DEFAULT 0
);

CREATE UNLOGGED TABLE cortex_sync.conflicts (
    device text,
    stream bigint,
    edit bigint,
    kind text,
    device_name text NOT NULL,
    role oid NOT NULL,
    -- Counts the conflicts of a device on a cluster.
    number bigint NOT NULL,
    edited_micros bigint NOT NULL,
    table_name text NOT NULL,
    key jsonb NOT NULL,
    lost jsonb NOT NULL,
    kept jsonb,
    sqlstate text,
    message text,
    -- Counts the conflicts of one edit and kind. A delete has one for each unseen child row.
    part integer,
    PRIMARY KEY (device, stream, edit, kind, part)
);

-- The other tables are those of a device. `subscription` is the number in the slot name.
CREATE UNLOGGED TABLE cortex_sync.subscriptions (
    subscription oid PRIMARY KEY,
    device text NOT NULL,
    secret text NOT NULL,
    schema text NOT NULL,
    progress text NOT NULL,
    last_sync timestamptz,
    last_attempt timestamptz,
    sqlstate text,
    error text,
    warning text
);

CREATE UNLOGGED TABLE cortex_sync.layouts (layout bigint PRIMARY KEY, definition text NOT NULL);

CREATE UNLOGGED TABLE cortex_sync.writer_lock (id integer PRIMARY KEY);
INSERT INTO cortex_sync.writer_lock VALUES (1);

CREATE SEQUENCE cortex_sync.edit_ids;

-- The rows are JSON arrays of values in text form.
CREATE UNLOGGED TABLE cortex_sync.queue (
    subscription oid,
    id bigint,
    stream bigint NOT NULL,
    transaction bigint NOT NULL,
    edited_micros bigint NOT NULL,
    layout bigint NOT NULL,
    is_increment boolean NOT NULL,
    old_row text,
    new_row text,
    PRIMARY KEY (subscription, id)
);

-- The rows that the device must fetch again.
CREATE UNLOGGED TABLE cortex_sync.stale_keys (
    subscription oid,
    table_id oid,
    hash bigint,
    key text NOT NULL,
    PRIMARY KEY (subscription, table_id, hash)
);

CREATE VIEW cortex_sync.devices WITH (security_barrier) AS
SELECT device, name, pg_get_userbyid(role) AS role, first_contact, last_contact, pushed_edits, conflicts
FROM cortex_sync.ledgers WHERE pg_has_role(role, 'USAGE') OR pg_has_role('pg_monitor', 'USAGE');

CREATE VIEW cortex_sync.sync_conflicts WITH (security_barrier) AS
SELECT device, device_name, to_timestamp(edited_micros / 1000000.0) AS edited_at, table_name, key, kind,
    lost, kept, sqlstate, message
FROM cortex_sync.conflicts WHERE pg_has_role(role, 'USAGE');

CREATE VIEW cortex_sync.sync_status AS
SELECT p.subname AS subscription, s.device,
    (SELECT count(*) FROM cortex_sync.queue q WHERE q.subscription = s.subscription) AS queued_edits,
    s.last_sync, s.last_attempt, s.sqlstate, s.error, s.warning
FROM cortex_sync.subscriptions s
JOIN pg_catalog.pg_subscription p ON p.subslotname = 'sync_' || s.subscription::text
JOIN pg_catalog.pg_database d ON d.oid = p.subdbid AND d.datname = current_database();
