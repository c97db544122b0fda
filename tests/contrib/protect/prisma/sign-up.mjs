// Signs each argument up, and prints the errors for the form.
import { defineContract, postgres15, postgresDriver } from "@prisma/orm-postgres/contract-builder";
import postgres from "@prisma/orm-postgres/runtime";
import { formErrors } from "./form-errors.mjs"; // from the guide

const requiredCapabilities = [...postgres15, ...postgresDriver];
const contract = defineContract({ requiredCapabilities }, ({ field, model, type }) => {
  const id = field.column(type.Uuid()).id();
  const username = field.column(type.String()).unique();
  return { models: { User: model("User", { fields: { id, username } }) } };
});

const db = postgres({ contract, url: process.env.DATABASE_URL });
for (const username of process.argv.slice(2)) {
  const data = { id: crypto.randomUUID(), username };
  console.log(JSON.stringify(await db.orm.public.User.create(data).then(() => ({}), formErrors)));
}
await db.close();
