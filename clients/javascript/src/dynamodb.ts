/** The store for DynamoDB. It uses the caller's client of `@aws-sdk/client-dynamodb`. */

import { ConfigError, InvalidRequest, WrongCollection } from "./errors.js";
import { type Document, type Key, STAMP, type Store } from "./store.js";

type Item = Record<string, object>;

/** The methods of the SDK's class `DynamoDB` that the store calls. */
export interface DynamoDB {
  describeTable(input: object): Promise<object>;
  getItem(input: object): Promise<object>;
  putItem(input: object): Promise<object>;
  updateItem(input: object): Promise<object>;
  deleteItem(input: object): Promise<object>;
  scan(input: object): Promise<object>;
}

interface Table {
  TableArn: string;
  TableId?: string;
  CreationDateTime: Date;
  KeySchema: { AttributeName: string; KeyType: "HASH" | "RANGE" }[];
}

/**
 * Returns the store for a table. In a global table, change names in one region only.
 *
 * `create` takes plain values: strings, numbers, booleans, null, bytes, arrays, sets and objects.
 *
 * @param client `new DynamoDB(...)`, not a `DynamoDBClient`, a document client or DAX.
 * @throws {ConfigError} An argument is invalid.
 */
export function dynamodb(client: DynamoDB, table: string): Store {
  if (typeof client?.describeTable !== "function" || typeof table !== "string") {
    throw new ConfigError("give new DynamoDB(...) of @aws-sdk/client-dynamodb, and a table's name");
  }
  let partitionKey = "";

  async function call<Output>(method: keyof DynamoDB, input: object): Promise<Output> {
    try {
      return (await client[method]({ TableName: table, ...input })) as Output;
    } catch (cause) {
      if (Object(cause).name !== "ResourceNotFoundException") throw cause;
      const message = `the table ${table} does not exist; check its name and the region`;
      throw new WrongCollection(message, { cause });
    }
  }

  /** Returns how often the SDK sent a write, or 0 if its condition failed. */
  async function write(method: keyof DynamoDB, input: object): Promise<number> {
    try {
      const { $metadata } = await call<{ $metadata: { attempts?: number } }>(method, input);
      return $metadata.attempts ?? 1;
    } catch (error) {
      if (Object(error).name === "ConditionalCheckFailedException") return 0;
      throw error;
    }
  }

  return {
    async origin() {
      const { Table } = await call<{ Table: Table }>("describeTable", {});
      const key = ["HASH", "RANGE"].flatMap((type) =>
        Table.KeySchema.filter((each) => each.KeyType === type).map((each) => each.AttributeName),
      );
      partitionKey = key[0] as string;
      const created = Math.floor(Table.CreationDateTime.getTime() / 1000);
      return { text: `dynamodb/${Table.TableArn}/${created}/${Table.TableId ?? ""}`, key };
    },

    async read(key, fields) {
      const input = { Key: itemOf(key), ...reading(fields) };
      const { Item } = await call<{ Item?: Item }>("getItem", input);
      return Item ? documentOf(Item) : null;
    },

    async insert(document) {
      const names = new Placeholders();
      const ConditionExpression = `attribute_not_exists(${names.field(partitionKey)})`;
      const input = { Item: itemOf(document), ConditionExpression, ...names.input };
      return (await write("putItem", input)) === 1 ? document : null;
    },

    async update(key, stamp, values) {
      // DynamoDB does not create the maps on a path.
      for (const parent of new Set(Object.keys(values).flatMap(parentsOf))) {
        const names = new Placeholders();
        const path = names.path(parent);
        const UpdateExpression = `SET ${path} = if_not_exists(${path}, ${names.value({})})`;
        await write("updateItem", { UpdateExpression, ...where(key, stamp, names) });
      }
      const names = new Placeholders();
      const set: string[] = [];
      const removed: string[] = [];
      for (const [field, value] of Object.entries(values)) {
        if (value === null) removed.push(names.path(field));
        else set.push(`${names.path(field)} = ${names.value(value)}`);
      }
      const removal = removed.length ? ` REMOVE ${removed.join(", ")}` : "";
      const UpdateExpression = `SET ${set.join(", ")}${removal}`;
      return (await write("updateItem", { UpdateExpression, ...where(key, stamp, names) })) > 0;
    },

    delete: async (key, stamp) =>
      (await write("deleteItem", where(key, stamp, new Placeholders()))) > 0,

    async *scan(fields) {
      let page: { Items?: Item[]; LastEvaluatedKey?: Item } = {};
      do {
        page = await call("scan", { ...reading(fields), ExclusiveStartKey: page.LastEvaluatedKey });
        yield* (page.Items ?? []).map(documentOf);
      } while (page.LastEvaluatedKey);
    },
  };
}

/** The names and values of an expression. DynamoDB reserves many words, such as "name". */
class Placeholders {
  readonly input: { ExpressionAttributeNames: Document; ExpressionAttributeValues?: Item } = {
    ExpressionAttributeNames: {},
  };
  #count = 0;

  field(field: string): string {
    this.input.ExpressionAttributeNames[`#${++this.#count}`] = field;
    return `#${this.#count}`;
  }

  path(path: string): string {
    return path.replace(/[^.]+/g, (field) => this.field(field));
  }

  value(value: unknown): string {
    this.input.ExpressionAttributeValues ??= {};
    this.input.ExpressionAttributeValues[`:${++this.#count}`] = attributeOf(value, "a value");
    return `:${this.#count}`;
  }
}

/** Returns a and a.b for a.b.c. */
function parentsOf(path: string): string[] {
  return [...path.matchAll(/\./g)].map(({ index }) => path.slice(0, index));
}

function reading(fields?: readonly string[]): object {
  if (!fields) return { ConsistentRead: true };
  const names = new Placeholders();
  const ProjectionExpression = fields.map((field) => names.field(field)).join(", ");
  return { ConsistentRead: true, ProjectionExpression, ...names.input };
}

function where(key: Key, stamp: string | null, names: Placeholders): object {
  const field = names.field(STAMP);
  const ConditionExpression =
    stamp === null // without the first condition, an update would create the item
      ? `attribute_exists(${names.field(Object.keys(key)[0] as string)}) AND ` +
        `(attribute_not_exists(${field}) OR ${field} = ${names.value(null)})`
      : `${field} = ${names.value(stamp)}`;
  return { Key: itemOf(key), ConditionExpression, ...names.input };
}

function itemOf(document: object): Item {
  const entries = Object.entries(document).filter(([, value]) => value !== undefined);
  return Object.fromEntries(entries.map(([field, value]) => [field, attributeOf(value, field)]));
}

function attributeOf(value: unknown, field: string): object {
  if (value === null) return { NULL: true };
  if (typeof value === "string") return { S: value };
  if (typeof value === "boolean") return { BOOL: value };
  if (typeof value === "bigint" || Number.isFinite(value)) return { N: String(value) };
  if (value instanceof Uint8Array) return { B: value };
  if (Array.isArray(value)) return { L: value.map((each) => attributeOf(each, field)) };
  if (value instanceof Set) {
    const members = [...value].flatMap((each) => Object.entries(attributeOf(each, field)));
    const type = [...new Set(members.map(([each]) => each))].join();
    if (["S", "N", "B"].includes(type)) return { [`${type}S`]: members.map(([, each]) => each) };
  } else if (value && [Object.prototype, null].includes(Object.getPrototypeOf(value))) {
    return { M: itemOf(value) };
  }
  throw new InvalidRequest(`DynamoDB has no type for ${field}; convert it to a string`, { field });
}

/** The inverse of `itemOf`. A whole number that is not safe becomes a bigint. */
function documentOf(item: Item): Document {
  return Object.fromEntries(Object.entries(item).map(([field, each]) => [field, plainOf(each)]));
}

function plainOf(attribute: object): unknown {
  const [type, value] = Object.entries(attribute)[0] as [string, never];
  if (type === "NULL") return null;
  if (type === "M") return documentOf(value);
  if (type === "L") return Array.from(value, plainOf);
  if (/^.S$/.test(type))
    return new Set(Array.from(value, (each) => plainOf({ [type.charAt(0)]: each })));
  if (type !== "N") return value;
  return /^-?\d+$/.test(value) && !Number.isSafeInteger(Number(value))
    ? BigInt(value)
    : Number(value);
}
