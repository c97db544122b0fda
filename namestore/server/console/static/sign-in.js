// Signs users in, with a token that they enter or with an identity provider (OAuth 2.0, PKCE).
//
// The provider sends them back to this page with a code, which the node exchanges for a token.

import { Problem, tell } from "./api.js";
import { h, sentence } from "./dom.js";

// What this tab stores while its user is at the provider.
const UNDER_WAY = "namestore.signing-in";
// The node waits this long for a provider. For a token, it may ask twice.
const PROVIDER_S = 5;

// Shows the ways to sign in. `enter` receives a token and shows the console. `mayReturn`: the user
// can have the console without a token.
export async function askWho(place, enter, message, mayReturn) {
  document.title = "Sign in – namestore";
  const problem = h("p", { class: "problem", role: "alert" }, message && sentence(message));
  const token = h("input", { id: "token", type: "password", autocomplete: "current-password", required: true, spellcheck: "false" });
  const button = h("button", { type: "submit", class: "main" }, "Sign in");
  const submitted = async (event) => {
    event.preventDefault();
    button.disabled = true;
    button.textContent = "Signing in…";
    try {
      await enter(token.value.trim());
    } catch (error) {
      problem.textContent = sentence(error.message);
      token.select();
    }
    button.disabled = false;
    button.textContent = "Sign in";
  };
  const others = h("div", { class: "providers" });
  place.replaceChildren(h("div", { class: "page sign-in" },
    h("h1", null, "Sign in to namestore"),
    h("form", { onsubmit: submitted },
      h("label", { for: "token" }, "Token"), token,
      h("p", { class: "hint" }, "This tab forgets it when you close it."), problem,
      h("div", { class: "buttons" }, button, mayReturn && h("button", { type: "button", onclick: () => location.reload() }, "Continue without a token"))),
    others));
  token.focus();
  await showProviders(others);
}

async function showProviders(place) {
  const status = h("p", { class: "loading", role: "status" }, "Looking for identity providers…");
  const failed = (message) => [h("p", { class: "problem", role: "alert" }, message),
    h("button", { type: "button", onclick: () => showProviders(place) }, "Try again")];
  const offer = (provider) => {
    const { host } = new URL(provider.issuer);
    if (!provider.address) return failed(`The node cannot use ${host} now, and asks it again after half a minute. The node's log has the reason.`);
    return h("button", { type: "button", onclick: () => {
      status.textContent = `Waiting for ${host}…`;
      place.append(status);
      leaveFor(provider);
    } }, `Sign in with ${host}`);
  };
  place.replaceChildren(status);
  try {
    place.replaceChildren(...(await tell("GET", "console/providers", { seconds: PROVIDER_S })).flatMap(offer));
  } catch (error) {
    place.replaceChildren(...failed(sentence(error.message)));
  }
}

function random() {
  return encoded(crypto.getRandomValues(new Uint8Array(32)));
}

function encoded(bytes) {
  return btoa(String.fromCharCode(...bytes)).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

function here() {
  return location.origin + location.pathname;
}

async function leaveFor({ issuer, address, clientId, scope, audience }) {
  const verifier = random(), state = random();
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(verifier));
  sessionStorage.setItem(UNDER_WAY, JSON.stringify({ issuer, verifier, state, hash: location.hash }));
  const target = new URL(address);
  const parameters = {
    response_type: "code", client_id: clientId, redirect_uri: here(), scope, state,
    code_challenge: encoded(new Uint8Array(digest)), code_challenge_method: "S256",
    audience,  // providers want the token's audience under one of these names
    ...(URL.canParse(audience) && { resource: audience }),
  };
  for (const [name, value] of Object.entries(parameters)) target.searchParams.set(name, value);
  location.assign(target);
}

// Returns the token after the return from a provider, or undefined.
export async function tokenFromProvider() {
  const answer = new URLSearchParams(location.search);
  const underWay = JSON.parse(sessionStorage.getItem(UNDER_WAY));
  if (!underWay || !answer.has("state")) return undefined;
  sessionStorage.removeItem(UNDER_WAY);
  history.replaceState(null, "", here() + underWay.hash);  // the code cannot be used again
  const { issuer, verifier, state } = underWay;
  try {
    if (answer.get("state") !== state || (answer.has("iss") && answer.get("iss") !== issuer)) {
      throw new Problem({ detail: "This response does not belong to your sign-in. Try again." });
    }
    if (!answer.has("code")) {
      throw new Problem({ detail: `${issuer} did not sign you in: ${answer.get("error_description") ?? answer.get("error")}` });
    }
    const body = { issuer, code: answer.get("code"), codeVerifier: verifier, redirectUri: here() };
    return (await tell("POST", "console/token", { body, seconds: 2 * PROVIDER_S })).token;
  } catch (error) {
    throw Object.assign(error, { isFromProvider: true });
  }
}
