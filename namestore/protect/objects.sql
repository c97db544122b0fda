-- What all protected columns of a database share, in the schema namestore_protect. Running it again
-- changes nothing. A change needs a new VERSION in schema.py.
--
-- Invariants:
-- - No other role has USAGE on the schema. Others reach only `note` and `claim`, through triggers.
-- - These two run as the installer. They read no table of the application and get only text, so no
--   code of another role runs in them. They set the search path for all functions that they call.
-- - Every failure raises, so a claim's id and its row always share a savepoint.
-- - There is no sequence, because it would change the application's lastval().

CREATE TABLE IF NOT EXISTS namestore_protect.namestore_claims (id varchar(64) PRIMARY KEY);

CREATE TABLE IF NOT EXISTS namestore_protect.settings (
    is_only boolean PRIMARY KEY DEFAULT true CHECK (is_only),
    version integer NOT NULL,
    database text NOT NULL,
    identity text NOT NULL,  -- of the database in which `protect` ran
    agents text[] NOT NULL,  -- connection strings of libpq
    secret text NOT NULL DEFAULT concat(gen_random_uuid(), gen_random_uuid())
);

-- One row for each protected column. Its triggers are named namestore_<id>_…
CREATE TABLE IF NOT EXISTS namestore_protect.rules (
    id integer PRIMARY KEY,
    tab regclass NOT NULL,
    names text[] NOT NULL,  -- schema, table and column at the last `protect`
    namespace text NOT NULL,
    owner_prefix text NOT NULL,
    is_scoped boolean NOT NULL,
    condition text,  -- as the user wrote it
    definition text NOT NULL,  -- the statements that created the triggers
    seal text NOT NULL,
    is_complete boolean NOT NULL,  -- all existing rows have their names
    -- The roles whose statements may have any option. As names, a dump would need these roles.
    trusted oid[] NOT NULL DEFAULT ARRAY[]::oid[]
);

-- The changes of running transactions. A NULL marks that all earlier ones are claimed. Agents
-- delete the rows of the transactions that have ended.
CREATE UNLOGGED TABLE IF NOT EXISTS namestore_protect.changes (
    xact xid8,
    seq bigint,
    change jsonb,
    PRIMARY KEY (xact, seq)
);

-- -- dblink ----------------------------------------------------------------------------------------

-- These bodies refer to dblink's functions by number. By name, the owner of dblink's schema could
-- put others in their place.
CREATE OR REPLACE FUNCTION namestore_protect.link_open(link text, target text) RETURNS text
RETURN {dblink}.dblink_connect(link, target);

CREATE OR REPLACE FUNCTION namestore_protect.link_send(link text, request text) RETURNS integer
RETURN {dblink}.dblink_send_query(link, request);

CREATE OR REPLACE FUNCTION namestore_protect.link_is_busy(link text) RETURNS boolean
RETURN {dblink}.dblink_is_busy(link) = 1;

CREATE OR REPLACE FUNCTION namestore_protect.link_answer(link text) RETURNS text
RETURN (SELECT answer FROM {dblink}.dblink_get_result(link) AS result (answer text));

CREATE OR REPLACE FUNCTION namestore_protect.link_close(link text) RETURNS text
RETURN CASE WHEN link = ANY ({dblink}.dblink_get_connections())
    THEN {dblink}.dblink_disconnect(link) END;

-- -- who the database is ---------------------------------------------------------------------------

CREATE OR REPLACE FUNCTION namestore_protect.digest(data text) RETURNS text
RETURN encode(sha256(convert_to(data, 'UTF8')), 'hex');

-- As in docs/claims.md. A dump has another identity, and a standby has the same.
CREATE OR REPLACE FUNCTION namestore_protect.identity() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT left(digest(concat(system_identifier, '/', oid, '/namestore_protect')), 12)
            FROM pg_control_system(), pg_database WHERE datname = current_database());
END $$;

-- A clone of the disk has another start time. Never keep the result in a variable: it would become
-- a constant in a plan, which any role can print with debug_print_plan.
CREATE OR REPLACE FUNCTION namestore_protect.password() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT digest(concat(secret, identity(), extract(epoch FROM pg_postmaster_start_time())))
            FROM settings);
END $$;

-- -- a statement -----------------------------------------------------------------------------------

-- Queues a change. The triggers' WHEN clauses call it just after a row is written, and the trigger
-- fires if it returns true. `old` and `new` are the row's owner, name and scope, or NULL.
--
-- The planner settings keep it on the index. A plan for the empty queue would scan all rows for each.
CREATE OR REPLACE FUNCTION namestore_protect.note(
    rule integer, namespace text, owner_prefix text, old text[], new text[]
) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, namestore_protect, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off
SET enable_indexscan = on AS $$
DECLARE
    me xid8;
    last bigint;
BEGIN
    IF current_setting('session_replication_role') = 'replica' THEN
        IF EXISTS (SELECT FROM pg_stat_subscription WHERE pid = pg_backend_pid()) THEN
            RETURN false;  -- the publisher has claimed the name
        END IF;
    END IF;
    IF old[1] = '' OR old[2] = '' THEN
        old := NULL;
    END IF;
    IF new[2] = '' THEN
        new := NULL;
    END IF;
    IF old IS NOT DISTINCT FROM new THEN
        RETURN false;
    ELSIF old[1] <> new[1] THEN  -- a claim has one owner
        PERFORM note(rule, namespace, owner_prefix, old, NULL);
        old := NULL;
    END IF;
    -- A longer value is invalid anyway. Cutting it bounds the size of a request.
    FOR place IN 1 .. 3 LOOP
        IF length(old[place]) > 2000 THEN
            old[place] := left(old[place], 2000);
        END IF;
        IF length(new[place]) > 2000 THEN
            new[place] := left(new[place], 2000);
        END IF;
    END LOOP;
    me := pg_current_xact_id();
    last := (SELECT seq FROM changes WHERE xact = me ORDER BY seq DESC LIMIT 1);
    INSERT INTO changes VALUES (me, coalesce(last, 0) + 1, jsonb_build_object(
        'rule', rule, 'namespace', namespace, 'prefix', owner_prefix, 'old', old, 'new', new));
    RETURN true;
END $$;

-- Runs for each changed row at the end of the statement. The first run claims for all of them.
CREATE OR REPLACE FUNCTION namestore_protect.claim() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, namestore_protect, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off
SET enable_indexscan = on AS $$
DECLARE
    me xid8 := pg_current_xact_id();
    last bigint;
    done bigint;
    failure jsonb;
BEGIN
    SELECT seq INTO last FROM (SELECT * FROM changes WHERE xact = me ORDER BY seq DESC LIMIT 1) newest
        WHERE change IS NOT NULL;
    IF last IS NULL THEN
        RETURN NULL;
    END IF;
    done := coalesce(
        (SELECT seq FROM changes WHERE xact = me AND change IS NULL ORDER BY seq DESC LIMIT 1), 0);
    WHILE done < last LOOP
        failure := claim_all(to_jsonb(ARRAY(
            SELECT change FROM changes WHERE xact = me AND seq > done ORDER BY seq LIMIT 1000)));
        -- Raised here, so that the error's context has one line.
        IF failure ? 'index' THEN
            RAISE USING ERRCODE = failure ->> 'code', MESSAGE = failure ->> 'message',
                DETAIL = failure ->> 'detail', HINT = failure ->> 'hint',
                SCHEMA = failure ->> 'schema', TABLE = failure ->> 'table',
                COLUMN = failure ->> 'column', CONSTRAINT = failure ->> 'index',
                DATATYPE = concat(failure ->> 'reason');
        ELSIF failure IS NOT NULL THEN
            -- Not class 08, which pools take for their own broken connection.
            RAISE system_error USING DETAIL = failure ->> 'detail',
                TABLE = concat(failure ->> 'table'), COLUMN = concat(failure ->> 'column'),
                MESSAGE = 'no name was changed, because namestore is unavailable';
        END IF;
        done := done + 1000;
    END LOOP;
    INSERT INTO changes VALUES (me, last + 1, NULL);
    RETURN NULL;
END $$;

-- Claims a list of changes in rounds. Returns NULL, or a failure that the caller must raise.
-- calls.py describes requests and answers.
CREATE OR REPLACE FUNCTION namestore_protect.claim_all(todo jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    own text;
    agents text[];
    answer jsonb;
    kept jsonb := jsonb_build_object();
    failures text[] := ARRAY[]::text[];
    wishes text := '';
    trusted_rules integer[] := ARRAY[]::integer[];
BEGIN
    SELECT identity, settings.agents INTO own, agents FROM settings;
    IF NOT FOUND THEN
        RAISE serialization_failure USING HINT = 'Repeat the transaction.',
            MESSAGE = 'no name was changed, because the column was protected during this transaction';
    ELSIF own <> identity() THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = 'no name was changed, because this database is a copy',
            HINT = 'Run namestore-cli unprotect, or protect --replaces if the original is gone.';
    END IF;
    -- Options are in a comment that begins the client's statement. Unlike a setting, no function
    -- and no value can put one there. Here, current_user is the installer.
    IF starts_with(current_query(), '/* namestore ') THEN
        wishes := substr(split_part(current_query(), '*/', 1), length('/* namestore '));
        trusted_rules := ARRAY(
            SELECT id FROM rules, unnest(trusted) AS chosen
            WHERE pg_has_role(coalesce(nullif(current_setting('role'), 'none'), session_user)::name,
                              chosen, 'USAGE'));
    END IF;
    LOOP
        todo := to_jsonb(ARRAY(
            SELECT change || jsonb_build_object('id', concat_ws(
                '.', own, pg_current_xact_id(), replace(gen_random_uuid()::text, '-', '')))
            FROM jsonb_array_elements(todo) AS change));
        INSERT INTO namestore_claims SELECT jsonb_array_elements(todo) ->> 'id';
        answer := ask(agents[cardinality(failures) % cardinality(agents) + 1],
                      jsonb_build_object('changes', todo, 'kept', kept, 'wishes', wishes,
                                         'trusted', trusted_rules)::text);
        IF answer ? 'refused' THEN
            RETURN worded(answer -> 'refused');
        ELSIF answer ? 'again' THEN
            todo := answer -> 'again';
            IF jsonb_array_length(todo) = 0 THEN
                RETURN NULL;
            END IF;
        ELSE
            -- A single address gets a second try, because it may lead to several agents.
            failures := failures || coalesce(answer ->> 'unavailable', answer ->> 'unreachable');
            IF cardinality(failures) >= greatest(
                cardinality(agents), CASE WHEN answer ? 'unreachable' THEN 2 END
            ) THEN
                RETURN jsonb_build_object(
                    'detail', (SELECT string_agg(DISTINCT why, '; ') FROM unnest(failures) AS why)
                ) || coalesce((
                    SELECT jsonb_build_object('table', table_name, 'column', columns[1])
                    FROM places() WHERE rule = (todo -> 0 -> 'rule')::integer), jsonb_build_object());
            END IF;
        END IF;
        -- Without its id, a claim that a lost call has made counts as rolled back.
        DELETE FROM namestore_claims
            WHERE id = ANY (ARRAY(SELECT jsonb_array_elements(todo) ->> 'id'));
        IF answer ? 'again' THEN
            SELECT coalesce(jsonb_object_agg(id, is_kept(id)), jsonb_build_object()) INTO kept
                FROM jsonb_array_elements_text(answer -> 'probe') AS id;
        END IF;
    END LOOP;
END $$;

-- One call of an agent. It polls, because a cancel does not end a waiting dblink().
--
-- A connection belongs to the session, so the application could borrow it. Each call therefore has
-- its own, and logs in for just this request. The user's name tells the agent which password is meant.
CREATE OR REPLACE FUNCTION namestore_protect.ask(agent text, request text) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    link text := gen_random_uuid();
    began timestamptz := clock_timestamp();
    waited float;
    answer jsonb;
    detail text;
BEGIN
    PERFORM link_open(link, concat(
        -- The beginning is random, because dblink prefers a foreign server with that name.
        'application_name=', link, ' ', agent, ' dbname=', digest(request),
        ' user=', left(digest(password()), 32), ' password=', password(),
        -- Older versions of libpq let a server skip SCRAM, unless the connection has TLS.
        CASE WHEN current_setting('server_version_num')::integer >= 160000
            THEN ' require_auth=scram-sha-256' END));
    PERFORM link_send(link, request);
    WHILE link_is_busy(link) LOOP
        waited := extract(epoch FROM clock_timestamp() - began);
        IF waited > 12 THEN
            RAISE 'the agent did not answer within 12 s';
        END IF;
        PERFORM pg_sleep(least(waited / 10, 0.05));
    END LOOP;
    answer := link_answer(link);
    PERFORM link_close(link);
    RETURN coalesce(answer, jsonb_build_object('unreachable', 'the agent closed the connection'));
EXCEPTION WHEN OTHERS OR query_canceled THEN
    PERFORM link_close(link);
    IF SQLSTATE = '57014' THEN
        RAISE;
    END IF;
    GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
    RETURN jsonb_build_object(
        'unreachable', coalesce(nullif(split_part(detail, chr(10), 1), ''), SQLERRM));
END $$;

-- True if a claim has committed, or is this transaction's. It waits as a unique index does.
CREATE OR REPLACE FUNCTION namestore_protect.is_kept(claim_id text) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO namestore_claims VALUES (claim_id);
    RAISE no_data_found;  -- undoes the insert
EXCEPTION
    WHEN unique_violation THEN RETURN true;
    WHEN no_data_found THEN RETURN false;
END $$;

-- Puts a refusal into the words of a constraint. Applications recognise it by their index's name.
CREATE OR REPLACE FUNCTION namestore_protect.worded(refusal jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    code text := refusal ->> 'code';
    place record;
    index_name text;
BEGIN
    SELECT * INTO place FROM places() WHERE rule = (refusal -> 'rule')::integer;
    SELECT relname INTO index_name
        FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid
        JOIN pg_attribute ON attrelid = indrelid AND attname = place.columns[1]
        WHERE indrelid = place.tab AND indisunique AND (attnum = ANY (indkey) OR EXISTS (
            SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = indexrelid
                AND refobjid = indrelid AND refobjsubid = attnum))
        ORDER BY attnum <> ALL (indkey), indnkeyatts, relname LIMIT 1;
    index_name := coalesce(index_name, concat(place.table_name, '_', place.columns[1], '_key'));
    RETURN refusal || jsonb_build_object(
        'message', CASE code
            WHEN '23505' THEN format('duplicate key value violates unique constraint "%s"', index_name)
            WHEN '23514' THEN format('new row for relation "%s" violates check constraint "%s"',
                                     place.table_name, index_name)
            ELSE format('the name in column "%s" of relation "%s" was not changed',
                        place.columns[1], place.table_name) END,
        'detail', format('Key (%s)=(%s)%s.',
            concat_ws(', ', quote_ident(place.columns[3]), quote_ident(place.columns[1])),
            concat_ws(', ', refusal #>> ARRAY['row', '2'], refusal #>> ARRAY['row', '1']),
            CASE code WHEN '23505' THEN ' already exists' END),
        'schema', concat(place.schema_name), 'table', concat(place.table_name),
        'column', concat(place.columns[1]), 'index', index_name);
END $$;

CREATE OR REPLACE FUNCTION namestore_protect.refuse_truncate() RETURNS trigger LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE feature_not_supported USING HINT = 'Use DELETE.',
        MESSAGE = format('TRUNCATE would not release the names in "%s"', TG_TABLE_NAME);
END $$;

-- -- the state of the triggers ---------------------------------------------------------------------

-- The present names of each rule's table and of its columns: name, owner and, if it has one, scope.
-- The trigger namestore_<id>_columns never fires. Its list of columns survives renames and dumps.
-- A list cannot repeat a column, so the trigger's arguments begin with their places in it.
CREATE OR REPLACE FUNCTION namestore_protect.places()
RETURNS TABLE (rule integer, tab oid, schema_name text, table_name text, columns text[])
LANGUAGE sql AS $$
    SELECT id, tab::oid, coalesce(nspname, names[1]), coalesce(relname, names[2]), coalesce(
        (SELECT array_agg(attname::text ORDER BY nth)
         FROM pg_trigger, generate_series(0, CASE WHEN is_scoped THEN 2 ELSE 1 END) AS nth, pg_attribute
         WHERE tgrelid = tab AND tgname = concat('namestore_', id, '_columns')::name AND attrelid = tab
             AND attnum = tgattr[ascii(substr(encode(tgargs, 'escape'), nth + 1)) - ascii('0')]),
        names[3:3])
    FROM rules LEFT JOIN pg_class ON pg_class.oid = tab
        LEFT JOIN pg_namespace ON pg_namespace.oid = relnamespace
$$;

-- A table and all that inherit from it. pg_partition_tree would wait for their locks.
CREATE OR REPLACE FUNCTION namestore_protect.tree(root oid) RETURNS SETOF oid LANGUAGE sql AS $$
    WITH RECURSIVE found (tab) AS (
        SELECT root UNION SELECT inhrelid FROM found JOIN pg_inherits ON inhparent = tab)
    SELECT tab FROM found
$$;

-- Changes when a trigger of the rule is touched, even if that is undone later, or a partition is.
CREATE OR REPLACE FUNCTION namestore_protect.seal(rule integer, root oid) RETURNS text
LANGUAGE sql AS $$
    SELECT digest(string_agg(concat_ws(' ', tab, found.oid, found.xmin), ',' ORDER BY tab, found.oid))
    FROM tree(root) AS tab LEFT JOIN pg_trigger found
        ON tgrelid = tab AND starts_with(tgname, concat('namestore_', rule, '_'))
$$;

-- One sentence for each column whose rows may differ from the registry.
CREATE OR REPLACE FUNCTION namestore_protect.gaps() RETURNS SETOF text LANGUAGE sql AS $$
    SELECT format('%s.%s.%s: %s', schema_name, table_name, columns[1], CASE
        WHEN NOT EXISTS (SELECT FROM pg_class WHERE oid = rules.tab)
            THEN 'the table is gone; run namestore-cli unprotect'
        WHEN is_sealed THEN 'some rows may lack their names; repeat namestore-cli protect'
        ELSE concat(coalesce(
            (SELECT CASE WHEN tgname IS NULL AND member <> rules.tab
                THEN format('%s was attached, and may have unregistered rows', member::regclass)
                ELSE format('the trigger %s on %s is %s', wanted, member::regclass,
                            CASE WHEN tgname IS NULL THEN 'missing' ELSE 'disabled' END) END
             FROM tree(rules.tab) AS member
             CROSS JOIN unnest(ARRAY['insert', 'update', 'delete', 'truncate']) AS event
             CROSS JOIN concat('namestore_', id, '_', event) AS wanted
             LEFT JOIN pg_trigger ON tgrelid = member AND tgname = wanted::name
             WHERE tgenabled IS DISTINCT FROM 'A' ORDER BY member <> rules.tab, member, wanted LIMIT 1),
            'its triggers or partitions were changed'), '; repeat namestore-cli protect') END)
    FROM rules JOIN places() ON rule = id,
        LATERAL (SELECT seal = seal(id, rules.tab) AS is_sealed) AS checked
    WHERE NOT (is_sealed AND is_complete) ORDER BY id
$$;
