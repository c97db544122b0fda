// Run once in each region. MongoDB then refuses a name that the registry has not granted.

import { User } from "./user.js";

await User.init();
await User.names().protect();
await User.db.close();
