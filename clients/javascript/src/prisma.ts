/** The store for a model of Prisma in an SQL database. It uses the caller's client. */

import { ConfigError, InconsistentStore, WrongCollection } from "./errors.js";
import { soleMatch } from "./keys.js";
import { type Document, type Key, STAMP, type Store } from "./store.js";
import { checkKeys } from "./transport.js";

const UNIQUE_VIOLATION = "P2002";
const TABLE_MISSING = "P2021";
const PAGE_ROWS = 1000;

const TRANSACTION = { maxWait: 10_000, timeout: 10_000 }; // milliseconds

// The table is the one that the transaction has just read, and so has locked. Its name would not do:
// Prisma does not tell the schema, and another schema can have a table of the same name.
const POSTGRESQL_ORIGIN = `
  SELECT (SELECT system_identifier FROM pg_control_system())::text AS "system",
    (SELECT oid FROM pg_database WHERE datname = current_database())::text AS "database",
    (SELECT string_agg(DISTINCT coalesce(pg_partition_root(c.oid)::oid, c.oid)::text, ',')
      FROM pg_locks l JOIN pg_class c ON c.oid = l.relation
      WHERE l.pid = pg_backend_pid() AND c.relkind IN ('r', 'p')
        AND c.relnamespace <> 'pg_catalog'::regnamespace) AS "table",
    pg_is_in_recovery() AS "standby"`;

type OriginRow = Record<"system" | "database" | "table" | "standby", unknown>;

/** The part of a `PrismaClient` that the store calls, besides the model. */
export interface PrismaClient {
  $connect(): Promise<unknown>;
  $queryRawUnsafe(query: string, ...values: unknown[]): PromiseLike<unknown>;
}

interface Transactions {
  $transaction<Result>(
    work: (transaction: PrismaClient & Document) => Promise<Result>,
    options: typeof TRANSACTION,
  ): Promise<Result>;
}

export interface PrismaOptions {
  /** The fields of the primary key. Default: `["id"]`. All programs must give the same list. */
  key?: readonly string[];
  /** For other databases than PostgreSQL: `host:port/database`, as the client connects to it. */
  address?: string;
}

interface Model {
  $name: string;
  fields: Document;
  findFirst(query: object): Promise<Document | null>;
  findMany(query: object): Promise<Document[]>;
  create(query: object): Promise<Document>;
  updateMany(query: object): Promise<{ count: number }>;
  deleteMany(query: object): Promise<{ count: number }>;
}

/**
 * Returns the store for a model. It needs the field `namestore_stamp String?`, and optional names.
 *
 * @param client A client for the primary, not that of a transaction.
 * @param name The model as a property of the client, such as `"user"`.
 * @throws {ConfigError} An argument is invalid.
 */
export function prisma<Client extends PrismaClient>(
  client: Client,
  name: Exclude<keyof Client, `$${string}` | number | symbol>,
  options: PrismaOptions = {},
): Store {
  checkKeys(options, ["key", "address"], ConfigError);
  if (typeof client?.$connect !== "function" || typeof client.$queryRawUnsafe !== "function") {
    throw new ConfigError("give a PrismaClient for an SQL database, not that of a transaction");
  }
  if ("$primary" in client) {
    throw new InconsistentStore("this client reads from replicas; give client.$primary()");
  }
  const model = client[name] as Model | undefined;
  if (!model?.fields)
    throw new ConfigError(`the client has no model "${name}"; give one like "user"`);
  const { key: keyFields = ["id"], address } = options;
  if (!Array.isArray(keyFields) || !keyFields.length) {
    throw new ConfigError('key must list the fields of the primary key, such as ["id"]');
  }
  const field = [...keyFields, STAMP].find((each) => !model.fields[each]);
  if (field) {
    const remedy = field === STAMP ? `add "${STAMP} String?" to it` : "set the option key";
    throw new ConfigError(`the model ${model.$name} has no field ${field}; ${remedy}`, { field });
  }
  // Prisma ignores a condition that is undefined, but the stamp is null then.
  const where = (key: Key, stamp: string | null) => ({ ...key, [STAMP]: stamp });

  async function touch(table: Model): Promise<void> {
    await table.findFirst({ select: only([STAMP]) }).catch((cause) => {
      if (Object(cause).code !== TABLE_MISSING) throw cause;
      const message = `the table of the model ${table.$name} does not exist`;
      throw new WrongCollection(`${message}; check the database and the schema`, { cause });
    });
  }

  async function originAt(place: string, table: Model): Promise<string> {
    await touch(table);
    return `address/${place}/${table.$name}`;
  }

  async function originInPostgresql(): Promise<string> {
    let cause: unknown;
    const [row] = await (client as Client & Transactions).$transaction(async (transaction) => {
      await touch(transaction[name] as Model);
      try {
        return (await transaction.$queryRawUnsafe(POSTGRESQL_ORIGIN)) as OriginRow[];
      } catch (error) {
        cause = error;
        return [];
      }
    }, TRANSACTION);
    if (!row?.table) {
      await client.$queryRawUnsafe("SELECT 1"); // throws if the database is only unreachable
      throw new ConfigError(
        "the database does not tell its identity as PostgreSQL does; set the option address",
        { field: "address", cause },
      );
    }
    if (row.standby) throw new InconsistentStore("this database is a standby; use the primary");
    return `postgresql/${row.system}/${row.database}/${row.table}`;
  }

  return {
    origin: async () => ({
      text: await (address ? originAt(address, model) : originInPostgresql()),
      key: keyFields,
    }),

    read: async (key, fields) =>
      soleMatch(key, await model.findMany({ where: key, select: only(fields), take: 2 })),

    async insert(data) {
      try {
        return await model.create({ data });
      } catch (error) {
        const key = Object.fromEntries(keyFields.map((each) => [each, data[each]]));
        // The error does not reliably say which unique index it is about.
        const mayExist =
          Object(error).code === UNIQUE_VIOLATION && !Object.values(key).includes(undefined);
        if (mayExist && (await model.findFirst({ where: key, select: only([STAMP]) }))) return null;
        throw error;
      }
    },

    update: async (key, stamp, data) =>
      (await model.updateMany({ where: where(key, stamp), data })).count > 0,

    delete: async (key, stamp) => (await model.deleteMany({ where: where(key, stamp) })).count > 0,

    async *scan(fields) {
      const orderBy = keyFields.map((each) => ({ [each]: "asc" }));
      let after = {};
      for (;;) {
        const query = { where: after, select: only(fields), orderBy, take: PAGE_ROWS };
        const rows = await model.findMany(query);
        yield* rows;
        const last = rows[PAGE_ROWS - 1];
        if (!last) return;
        // Not a cursor of Prisma, which finds nothing once its row is deleted.
        const OR = keyFields.map((each, place) => ({
          ...Object.fromEntries(keyFields.slice(0, place).map((equal) => [equal, last[equal]])),
          [each]: { gt: last[each] },
        }));
        after = { OR };
      }
    },
  };
}

function only(fields: readonly string[]): Record<string, true> {
  return Object.fromEntries(fields.map((field) => [field, true]));
}
