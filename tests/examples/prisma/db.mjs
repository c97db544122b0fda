import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "@prisma/client";

export function connect(connectionString, options) {
  return new PrismaClient({ adapter: new PrismaPg({ connectionString }, options) });
}

export const db = connect(process.env.EU_URL);
