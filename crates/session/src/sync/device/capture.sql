DECLARE
    old_row text;
    new_row text;
BEGIN
    IF TG_OP = 'TRUNCATE' THEN
        RAISE EXCEPTION 'cannot truncate table "%", because it is synced', TG_TABLE_NAME
            USING ERRCODE = '0A000', HINT = 'Use DELETE, which the cluster repeats.';
    ELSIF TG_LEVEL = 'STATEMENT' THEN
        PERFORM {lock};
        RETURN NULL;
    END IF;
    IF TG_OP <> 'INSERT' THEN
        old_row := to_json(ARRAY[{values}])::text;
    END IF;
    IF TG_OP <> 'DELETE' THEN
        new_row := to_json(ARRAY[{values}])::text;
    END IF;
    IF old_row IS DISTINCT FROM new_row THEN
        INSERT INTO cortex_sync.queue VALUES (
            {subscription}, nextval('cortex_sync.edit_ids'),
            extract(epoch FROM pg_postmaster_start_time()) * 1000000, txid_current(),
            extract(epoch FROM clock_timestamp()) * 1000000, {layout}, {is_increment}, old_row, new_row);
    END IF;
    RETURN NULL;
END
