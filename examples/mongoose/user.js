// The users of one region. Each region has its own database, and all share one registry.

import mongoose from "mongoose";
import { Client } from "namestore";
import { uniqueNames } from "namestore/mongoose";
import passportLocalMongoose from "passport-local-mongoose";

const { REGION, MONGODB_URL, NAMESTORE_URLS } = process.env;
if (!REGION) throw new Error("set REGION, such as eu");

const schema = new mongoose.Schema(
  {
    username: { type: String, required: true, unique: true, trim: true },
    email: { type: String, required: true, unique: true, lowercase: true },
    bio: { type: String, maxLength: 200 },
  },
  { timestamps: true },
);
schema.plugin(passportLocalMongoose.default);
schema.plugin(uniqueNames, {
  client: new Client(NAMESTORE_URLS),
  database: `${REGION}-users`,
  fields: { username: "user", email: "email" },
});

export const User = mongoose.model("User", schema);

await mongoose.connect(MONGODB_URL, { dbName: `site_${REGION}` });
