-- Recognises logical replication: PostgreSQL's own, and pglogical.
--
-- Say that us subscribes to the table users of eu. Alice signs up in eu, whose triggers claim her name.
-- Then her row arrives in us, and fires the triggers there. A second claim would be refused, and that
-- error would stop replication. So `rule_now` in objects.sql asks `is_replicating`, and claims nothing.
--
-- Invariant: no replicated row makes a claim, or enters a table of the schema namestore_data.
--
-- Running this file again changes nothing. A change of its behaviour needs a new VERSION in schema.py.

-- True in a session that applies a publisher's changes, or copies its tables. pglogical's sessions
-- can be recognised only by their application_name, which any role can choose. That is safe,
-- because only an administrator can set session_replication_role.
CREATE OR REPLACE FUNCTION namestore_data.is_replicating() RETURNS boolean
RETURN current_setting('session_replication_role') = 'replica' AND (
    EXISTS (SELECT FROM pg_stat_subscription WHERE pid = pg_backend_pid())
    OR current_setting('application_name') ~ '^pglogical (apply|sync) |_copy$'
        AND EXISTS (SELECT FROM pg_extension WHERE extname = 'pglogical'));

-- True if a table may get rows from a subscription, even from a disabled one. A subscriber of
-- pglogical does not know its tables, and shows ordinary roles only the origins of its server.
CREATE OR REPLACE FUNCTION namestore_protect.is_subscribed(root oid) RETURNS boolean
LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT FROM pg_subscription_rel WHERE srrelid IN (SELECT tree(root)))
        OR EXISTS (SELECT FROM pg_extension, pg_replication_origin
                   WHERE extname = 'pglogical' AND starts_with(roname, 'pgl_'))
$$;

-- A publication FOR ALL TABLES also sends the publisher's settings, rules and claims. They would
-- overwrite this database's own, so a trigger on each table of the schema drops them.
CREATE OR REPLACE FUNCTION namestore_data.skip_row() RETURNS trigger LANGUAGE plpgsql
AS 'BEGIN RETURN NULL; END';

DO $$
DECLARE
    tab regclass;
BEGIN
    FOR tab IN
        SELECT oid FROM pg_class c
        WHERE relnamespace = 'namestore_data'::regnamespace AND relkind = 'r' AND relpersistence = 'p'
            AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgenabled = 'R')
    LOOP
        -- At a greater depth, `claim` is recording an arrival. That row is this database's own.
        EXECUTE format(
            'CREATE OR REPLACE TRIGGER stay_local BEFORE INSERT OR UPDATE OR DELETE ON %1$s '
            'FOR EACH ROW WHEN (pg_trigger_depth() = 0 AND is_replicating()) '
            'EXECUTE FUNCTION skip_row(); ALTER TABLE %1$s ENABLE REPLICA TRIGGER stay_local', tab);
    END LOOP;
END $$;
