// Usage: node provider.mjs MODULE PORT ISSUER CLIENT SECRET CALLBACK
// Runs oidc-provider behind a proxy that ends TLS. Anyone can sign in by name, and is in the group "platform".
import http from "node:http";
import { text } from "node:stream/consumers";

const [module, port, issuer, client, secret, callback] = process.argv.slice(2);
const { default: Provider } = await import(module);

const provider = new Provider(issuer, {
  clients: [{ client_id: client, client_secret: secret, redirect_uris: [callback] }],
  claims: { email: ["email", "email_verified"], groups: ["groups"] },
  conformIdTokenClaims: false, // The console reads its claims from the ID token.
  pkce: { required: () => true },
  features: { devInteractions: { enabled: false } }, // Their pages load fonts from the internet.
  findAccount: (_, name) => ({
    accountId: name,
    claims: () => ({ sub: name, email: `${name}@example.com`, email_verified: true, groups: ["platform"] }),
  }),
});
provider.proxy = true;

async function signIn(request, response) {
  const { params } = await provider.interactionDetails(request, response);
  if (request.method === "GET") {
    response.setHeader("Content-Type", "text/html");
    return response.end(`<main><form method="post"><input name="name"><button>Sign in</button></form></main>`);
  }

  const accountId = new URLSearchParams(await text(request)).get("name");
  const grant = new provider.Grant({ accountId, clientId: client });
  grant.addOIDCScope(params.scope);
  return provider.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } });
}

const serve = provider.callback();
http
  .createServer((request, response) => (request.url.startsWith("/interaction/") ? signIn : serve)(request, response))
  .listen(Number(port), "127.0.0.1");
