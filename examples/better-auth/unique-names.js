// Wraps better-auth's adapter for MongoDB, so that users get and lose names only through namestore.
// Database hooks cannot do this: they cannot add a condition to a write. Copy this file.

import { mongodbAdapter } from "better-auth/adapters/mongodb";
import { APIError } from "better-auth/api";
import { getAuthTables } from "better-auth/db";
import { DocumentMissing, NameRefused, RegistryUnavailable } from "namestore";

/**
 * Returns an adapter for the option `database` of better-auth.
 *
 * @param db The database, as for `mongodbAdapter`.
 * @param users The `UniqueNames` of the collection of users.
 * @param fields Its fields with names. They must have the same names in better-auth.
 * @param keyOf Turns the id of a user into the key of its document.
 */
export function withUniqueNames(db, { users, fields, keyOf }) {
  return (options) => {
    const { fields: schema, modelName } = getAuthTables(options).user;
    if (schema.displayUsername) {
      throw new Error(
        "with a displayUsername, a user can imitate another; use username({ displayUsername: false })",
      );
    }
    // The adapter prepares the document of a new user, and namestore inserts it.
    async function insertOne(user) {
      const { _id } = await users.create(user).catch(rethrow);
      return { insertedId: _id };
    }
    const collection = (name) =>
      Object.assign(db.collection(name), name === modelName && { insertOne });
    const adapter = mongodbAdapter({ collection })(options);

    const hasNames = (data) => fields.some((field) => data?.[field] !== undefined);
    const withoutNames = (data) =>
      Object.fromEntries(Object.entries(data).filter(([field]) => !fields.includes(field)));

    async function setNames(id, data) {
      const names = {};
      for (const field of fields.filter((each) => data[each] !== undefined)) {
        const { input = (name) => name } = schema[field].transform ?? {};
        names[field] = await input(data[field]); // such as lower case, as the adapter would
      }
      return users.set(keyOf(id), names).catch(rethrow);
    }

    async function deleteUser(id) {
      await users.delete(keyOf(id)).catch((error) => {
        if (!(error instanceof DocumentMissing)) rethrow(error);
      });
    }

    const forUsers = {
      async update(call) {
        if (!hasNames(call.update)) return adapter.update(call);
        const user = await adapter.findOne({ model: "user", where: call.where });
        if (!user) return null;
        const same = { model: "user", where: [{ field: "id", value: user.id }] };
        // In this order, no crash lets a new address inherit the verification of the old one.
        if (call.update.emailVerified === false) {
          await adapter.update({ ...same, update: { emailVerified: false } });
        }
        await setNames(user.id, call.update);
        return adapter.update({ ...same, update: withoutNames(call.update) });
      },

      async delete(call) {
        const user = await adapter.findOne(call);
        if (user) await deleteUser(user.id);
      },

      async deleteMany(call) {
        let count = 0;
        for (let user; (user = await adapter.findOne(call)); count++) await deleteUser(user.id);
        return count;
      },

      // These cannot follow the protocol. better-auth itself does not use them for names.
      updateMany: (call) => (hasNames(call.update) ? refuse() : adapter.updateMany(call)),
      incrementOne: (call) => (hasNames(call.set) ? refuse() : adapter.incrementOne(call)),
      consumeOne: refuse,
    };

    // No transactions: namestore's calls cannot join one.
    const wrapped = { ...adapter, transaction: (run) => withAccountsLast(wrapped, run) };
    for (const [method, forUser] of Object.entries(forUsers)) {
      wrapped[method] = (call) => (call.model === "user" ? forUser(call) : adapter[method](call));
    }
    return wrapped;
  };
}

// better-auth deletes the accounts of a user, which have the password, and then the user. If namestore
// does not answer in between, the user would stay, and be locked out. So the accounts wait one call.
async function withAccountsLast(adapter, run) {
  const waiting = [];
  const flush = async () => {
    for (const call of waiting.splice(0)) await adapter.deleteMany(call);
  };
  const ordered = { ...adapter };
  for (const [method, plain] of Object.entries(adapter)) {
    if (typeof plain !== "function") continue;
    ordered[method] = async (call) => {
      if (method === "deleteMany" && call.model === "account") {
        waiting.push(call);
        return adapter.count(call);
      }
      if (!(method === "deleteMany" && call.model === "user")) await flush();
      return plain(call);
    };
  }
  const result = await run(ordered);
  await flush();
  return result;
}

async function refuse() {
  throw new Error("this call would bypass namestore; update or delete one user at a time");
}

function rethrow(error) {
  if (error instanceof NameRefused) {
    const { refusal: code, field, message } = error;
    // If better-auth hides which addresses have accounts, it also hides a 403 of a sign-up.
    throw new APIError(field === "email" ? "FORBIDDEN" : "BAD_REQUEST", { code, field, message });
  }
  if (error instanceof RegistryUnavailable) {
    throw new APIError("SERVICE_UNAVAILABLE", { message: "Names cannot change now. Try again." });
  }
  throw error;
}
