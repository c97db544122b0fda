// `node server.js PORT KEYS SECONDS`: an identity provider whose clock is fast by some seconds.
// The client `sign-up` gets a JWT for the audience that it asks for. KEYS is a file (JWKS).

import { readFileSync } from "node:fs";
import Provider from "oidc-provider";

const [port, keys, fast] = process.argv.slice(2);
const now = Date.now;
Date.now = () => now() + Number(fast) * 1000;

const provider = new Provider(`http://127.0.0.1:${port}`, {
  clients: [
    {
      client_id: "sign-up",
      client_secret: "secret",
      grant_types: ["client_credentials"],
      redirect_uris: [],
      response_types: [],
    },
  ],
  features: {
    clientCredentials: { enabled: true },
    devInteractions: { enabled: false },
    resourceIndicators: {
      enabled: true,
      getResourceServerInfo: (_, resource) => ({
        accessTokenFormat: "jwt",
        accessTokenTTL: 600,
        audience: resource,
        scope: "register:user:",
      }),
    },
  },
  jwks: JSON.parse(readFileSync(keys)),
});
provider.listen(Number(port), "127.0.0.1");
