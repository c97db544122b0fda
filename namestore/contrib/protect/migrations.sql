-- Finds out what migrations have done to the protected columns.
--
-- Only a superuser can create an event trigger, so namestore does not see a migration run. Instead,
-- each *rule* (the row of a protected column in `rules`) stores what the catalogue looked like, in its
-- columns seen_… and `seal`. Each sweep of an agent calls `follow`, which compares that with the present:
--
--   the migration                             found by          result
--   renames users.username to login           `places`          harmless; the rule follows
--   puts a new column in username's place     `is_in_doubt`     a gap, and no name is freed
--   disables a trigger, attaches a partition  `seal`            a gap
--   runs ALTER COLUMN TYPE … USING            `is_rewritten`    a gap until the rows are compared
--
-- A *gap* is a reason why rows and registry may differ. Agents report the result of `gaps`.
--
-- Invariant: `follow` accepts only a state without a `problem`, so a gap stays until `protect` runs.
-- Only the gap of `is_rewritten` also ends when an agent has found that rows and names agree.
--
-- Each sweep runs most of these functions for each rule, and planning their queries costs far more than
-- running them. So they are in PL/pgSQL, which keeps its plans. With `force_generic_plan`, it does not
-- plan the first five calls of each session anew.
--
-- A change of this file's behaviour needs a new VERSION in schema.py.

-- A table and all that inherit from it. pg_partition_tree would wait for their locks.
CREATE OR REPLACE FUNCTION namestore_protect.tree(root oid) RETURNS SETOF oid LANGUAGE sql STABLE AS $$
    WITH RECURSIVE found (tab) AS (
        SELECT root UNION SELECT inhrelid FROM found JOIN pg_inherits ON inhparent = tab)
    SELECT tab FROM found
$$;

-- A hash of a rule's triggers, on its table and all partitions. It has the xmin of each trigger's
-- row in the catalogue, so it also changes if a trigger is disabled and enabled again between two
-- sweeps.
CREATE OR REPLACE FUNCTION namestore_protect.seal(rule integer, root oid) RETURNS text
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (
        SELECT digest(string_agg(concat_ws(' ', tab, found.oid, found.xmin), ',' ORDER BY tab, found.oid))
        FROM tree(root) AS tab LEFT JOIN pg_trigger found
            ON tgrelid = tab AND starts_with(tgname, concat('namestore_', rule, '_')));
END $$;

-- The tables that could take the place of a table: those in `schemas` with one of these columns.
CREATE OR REPLACE FUNCTION namestore_protect.other_tables(root oid, schemas text[], columns text[])
RETURNS text[] LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN ARRAY(
        SELECT concat_ws(' ', c.oid, nspname, relname)
        FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE c.oid <> root AND relkind IN ('r', 'p') AND NOT relispartition AND nspname = ANY (schemas)
            AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attname = ANY (columns))
        ORDER BY c.oid);
END $$;

-- The columns that could take the place of a rule's: all those of the table that it does not use.
CREATE OR REPLACE FUNCTION namestore_protect.other_columns(root oid, numbers smallint[])
RETURNS text[] LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN ARRAY(
        SELECT concat_ws(' ', attnum, attname) FROM pg_attribute
        WHERE attrelid = root AND attnum > 0 AND attnum <> ALL (numbers) AND NOT attisdropped
        ORDER BY attnum);
END $$;

-- The versions of some columns' definitions, and the table's files. ALTER COLUMN … USING fires no
-- trigger, and changes both. A longer varchar changes only the first, and VACUUM FULL the second.
CREATE OR REPLACE FUNCTION namestore_protect.storage(root oid, numbers smallint[])
RETURNS text[] LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN ARRAY[
        (SELECT string_agg(xmin::text, ' ' ORDER BY attnum) FROM pg_attribute
         WHERE attrelid = root AND attnum = ANY (numbers)),
        (SELECT string_agg(relfilenode::text, ' ' ORDER BY oid) FROM pg_class
         WHERE oid IN (SELECT tree(root)))];
END $$;

-- True if a rule's table or column is gone, or another one may have taken its place. The triggers
-- may then guard a column that the application no longer uses.
CREATE OR REPLACE FUNCTION namestore_protect.is_in_doubt(number integer) RETURNS boolean
LANGUAGE plpgsql STABLE SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    RETURN (
        -- A column is gone, or another column has its last name.
        SELECT attnums <> numbers
            -- Another table has a name that the table has had.
            OR EXISTS (
                SELECT FROM unnest(table_names) AS former
                JOIN pg_namespace n ON nspname = (former ->> 0)::name
                JOIN pg_class c ON relnamespace = n.oid AND relname = (former ->> 1)::name
                WHERE c.oid <> rules.tab AND relkind IN ('r', 'p'))
            -- Another column has a name that one of the columns has had.
            OR EXISTS (
                SELECT FROM unnest(column_names) AS former
                JOIN pg_attribute ON attrelid = rules.tab AND attname = (former ->> 1)::name
                WHERE attnum <> numbers[(former -> 0)::integer])
            -- The table was renamed, and a similar table has appeared. Between two sweeps, users
            -- may have become accounts and then old_accounts, and the new table is now accounts.
            OR ARRAY[schema_name, table_name] <> seen_table AND NOT seen_other_tables @> other_tables(
                rules.tab, ARRAY[schema_name, seen_table[1]], ARRAY[columns[1], seen_columns[1]])
            -- The same for a column.
            OR all_columns <> seen_columns
                AND NOT seen_other_columns @> other_columns(rules.tab, numbers)
        FROM rules JOIN places() ON rule = id WHERE id = number);
END $$;

-- True if a migration has rewritten the values of a rule's columns, and so may have changed them.
CREATE OR REPLACE FUNCTION namestore_protect.is_rewritten(number integer) RETURNS boolean
LANGUAGE plpgsql STABLE SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    RETURN (
        SELECT stored[1] <> seen_storage[1] AND stored[2] <> seen_storage[2]
        FROM rules, storage(tab, numbers) AS stored WHERE id = number);
END $$;

-- Returns a problem of a rule that only `protect` or `unprotect` can end, and what to do; or NULL.
CREATE OR REPLACE FUNCTION namestore_protect.lasting_problem(number integer) RETURNS text
LANGUAGE plpgsql STABLE SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    RETURN (
        SELECT CASE
            WHEN NOT EXISTS (SELECT FROM pg_class WHERE oid = rules.tab)
                THEN 'the table is gone; repeat namestore-cli protect if it was made anew, or run unprotect'
            WHEN array_position(attnums, NULL) > 0 THEN format(
                'the column %I is gone; repeat namestore-cli protect, or run unprotect',
                all_columns[array_position(attnums, NULL)])
            WHEN is_in_doubt(id) OR id IN (SELECT rule FROM doubts) THEN
                'a table or column may have been swapped for another; repeat namestore-cli '
                'protect for the column that the application uses'
            WHEN seal <> seal(id, rules.tab) THEN concat(coalesce(
                (SELECT CASE WHEN tgname IS NULL AND member <> rules.tab
                    THEN format('%s was attached, and may have unregistered rows', member::regclass)
                    ELSE format('the trigger %s on %s is %s', wanted, member::regclass,
                                CASE WHEN tgname IS NULL THEN 'missing' ELSE 'disabled' END) END
                 FROM tree(rules.tab) AS member
                 CROSS JOIN unnest(ARRAY['insert', 'update', 'delete', 'truncate']) AS event
                 CROSS JOIN concat('namestore_', id, '_', event) AS wanted
                 LEFT JOIN pg_trigger ON tgrelid = member AND tgname = wanted::name
                 WHERE tgenabled IS DISTINCT FROM 'A' ORDER BY member <> rules.tab, member, wanted LIMIT 1),
                'its triggers or partitions were changed'), '; repeat namestore-cli protect')
            WHEN EXISTS (SELECT FROM pg_class WHERE oid IN (SELECT tree(rules.tab)) AND relpersistence <> 'p')
                THEN 'a crash would empty the table; set it LOGGED, and repeat namestore-cli protect'
            END
        FROM rules JOIN places() ON rule = id WHERE id = number);
END $$;

-- Why writes may have got past the triggers of a rule, and what to do. NULL: none has.
CREATE OR REPLACE FUNCTION namestore_protect.problem(number integer) RETURNS text
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN coalesce(lasting_problem(number), CASE WHEN is_rewritten(number) THEN
        'a migration has rewritten its values; if this stays after an agent has compared them, '
        'repeat namestore-cli protect' END);
END $$;

-- Brings the rules up to date with the catalogue. `protect` and each sweep call it.
--
-- The first statement marks each rule with a lasting problem as not complete, so that its gap stays
-- even if the migration is undone. The second stores the present state of each rule without a
-- problem, which accepts plain renames and other harmless migrations.
CREATE OR REPLACE FUNCTION namestore_protect.follow() RETURNS void LANGUAGE sql SET jit = off AS $$
    UPDATE rules SET is_complete = false WHERE id IN (
        SELECT id FROM rules WHERE is_complete AND lasting_problem(id) IS NOT NULL
        FOR UPDATE SKIP LOCKED);
    WITH changed AS (
        SELECT id, present.* FROM rules JOIN places() ON rule = id, LATERAL (
            SELECT ARRAY[schema_name, table_name], all_columns,
                other_tables(rules.tab, ARRAY[schema_name], columns[1:1]),
                other_columns(rules.tab, numbers), storage(rules.tab, numbers)
        ) AS present (place, used, tables, others, stored)
        WHERE (seen_table, seen_columns, seen_other_tables, seen_other_columns, seen_storage)
            IS DISTINCT FROM (place, used, tables, others, stored) AND problem(id) IS NULL
        FOR UPDATE OF rules SKIP LOCKED)
    UPDATE rules SET (seen_table, seen_columns, seen_other_tables, seen_other_columns, seen_storage)
            = (place, used, tables, others, stored),
        -- A column's definition has changed. That is usually harmless, such as a longer varchar.
        -- But it looks the same if the column was swapped out, changed and swapped back. So compare
        -- the rows, after five minutes in which the deployment can end. Any new value also keeps a
        -- comparison that is under way from counting.
        compare_at = CASE WHEN stored[1] <> seen_storage[1]
            THEN greatest(now(), least(compare_at, now() + interval '5 minutes')) ELSE compare_at END,
        table_names = ARRAY(SELECT unnest(table_names) UNION SELECT to_jsonb(place)),
        column_names = ARRAY(
            SELECT unnest(column_names) UNION
            SELECT jsonb_build_array(nth, used[nth]) FROM generate_subscripts(used, 1) AS nth)
    FROM changed WHERE changed.id = rules.id
$$;

-- One sentence for each column whose rows may differ from the registry.
CREATE OR REPLACE FUNCTION namestore_protect.gaps() RETURNS SETOF text LANGUAGE sql
SET search_path = pg_catalog, namestore_protect, namestore_data, pg_temp SET jit = off AS $$
    SELECT format('%s.%s.%s: %s', schema_name, table_name, columns[1],
                  coalesce(why, 'some rows may lack their names; repeat namestore-cli protect'))
    FROM rules JOIN places() ON rule = id, problem(id) AS why
    WHERE why IS NOT NULL OR NOT is_complete ORDER BY id
$$;
