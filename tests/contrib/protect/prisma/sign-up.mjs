// Signs each argument up, and prints the errors for the form.
import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "@prisma/client";
import { formErrors } from "./form-errors.mjs"; // from the guide

const db = new PrismaClient({ adapter: new PrismaPg({ connectionString: process.env.DATABASE_URL }) });
for (const username of process.argv.slice(2)) {
  console.log(JSON.stringify(await db.user.create({ data: { username } }).then(() => ({}), formErrors)));
}
await db.$disconnect();
