// Prints keys, and one token for each algorithm, as JSON. The argument is the HMAC secret.
import { SignJWT, exportJWK, exportSPKI, generateKeyPair } from "jose";

const sign = (header, key) =>
  new SignJWT().setProtectedHeader(header).setSubject("ann").setAudience("chat").setIssuedAt()
    .setExpirationTime("1h").sign(key);

const output = { pem: "", jwks: { keys: [] }, tokens: [] };
for (const alg of ["HS256", "HS384", "HS512"]) {
  output.tokens.push(await sign({ alg }, new TextEncoder().encode(process.argv[2])));
}
for (const alg of ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"]) {
  const { publicKey, privateKey } = await generateKeyPair(alg);
  output.pem += `${await exportSPKI(publicKey)}\n`;
  output.jwks.keys.push({ ...(await exportJWK(publicKey)), kid: `key-${alg}`, alg, use: "sig" });
  output.tokens.push(await sign({ alg, kid: `key-${alg}` }, privateKey));
}
console.log(JSON.stringify(output));
