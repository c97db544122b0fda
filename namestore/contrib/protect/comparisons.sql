-- Says when an agent must compare all rows of a namespace with the registry; see repairs.py.
--
-- Usually that is once a day, at `compare_at`. It is also due when rows may have changed without a
-- claim: in a *gap*, such as a disabled trigger, or through a subscription. A gap can last for days, and
-- a comparison reads the whole table. So the agent stores the `gap_state` that it has compared, and
-- compares again only when that state changes.
--
-- A change of this file's behaviour needs a new VERSION in schema.py.

-- Changes when a gap or a subscription begins or ends, and with each further change of
-- the triggers, the partitions or the files during a gap. Empty: there is neither.
CREATE OR REPLACE FUNCTION namestore_protect.gap_state(number integer) RETURNS text
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (
        SELECT concat(
            -- `protect --home` compares by itself.
            CASE WHEN (is_complete OR home IS NULL) AND is_subscribed(tab) THEN 'subscribed' END,
            CASE WHEN is_rewritten(id) OR NOT is_complete AND problem(id) IS NOT NULL
                THEN concat(seal(id, tab), storage(tab, numbers)) END)
        FROM rules WHERE id = number);
END $$;

-- Returns the namespaces to compare now. A namespace is due if one of these holds:
--
-- - It is in `awaited`: the registry needs a comparison of it.
-- - The time of a rule has come, or its `gap_state` has changed.
-- - Replication has changed a name of this database. While a table subscribes without a home, it is
--   unknown which rows are this database's, so such changes count only once the subscription ends.
--
-- It is never due while one of its columns is gone or may have been swapped, because its rows
-- cannot be read then.
CREATE OR REPLACE FUNCTION namestore_protect.due(awaited text[]) RETURNS SETOF text
LANGUAGE sql STABLE AS $$
    SELECT DISTINCT namespace FROM rules AS own WHERE CASE
        WHEN namespace = ANY (awaited) OR compare_at <= now() OR gap_state(id) <> compared_gap
            OR EXISTS (SELECT FROM arrivals WHERE rule = id)
                AND (home IS NOT NULL OR NOT is_subscribed(tab))
        THEN NOT (SELECT bool_or(is_in_doubt(id)) FROM rules WHERE namespace = own.namespace) END
$$;
