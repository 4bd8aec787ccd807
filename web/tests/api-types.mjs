// Checks that web/api-types.d.ts matches the server's OpenAPI documents. With UPDATE=1, rewrites the file.

import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import openapiTS, { astToString } from "openapi-typescript";
import { format } from "prettier";

const FILE = new URL("../api-types.d.ts", import.meta.url);
const UPDATE_COMMAND = "UPDATE=1 cargo test --test external -- --ignored api_types && make web";

const { server } = JSON.parse(process.env.TEST_PARAMS);
const read = (...args) => JSON.parse(execFileSync(server, ["openapi", ...args], { maxBuffer: Infinity }));
const { openapi, info, components } = read();
const client = read("--client");

const object = (properties) => ({ type: "object", properties, required: Object.keys(properties) });
const schemaOf = (body) => body.content["application/json"].schema;
const routes = {};
for (const [path, { post }] of Object.entries(client.paths)) {
  if (!post) continue;
  // The backend's request has the same name and more fields, so the user's request is inlined.
  const request = client.components.schemas[schemaOf(post.requestBody).$ref.split("/").at(-1)];
  routes[path] = object({ request, response: schemaOf(post.responses[200]) });
}

const clientOnly = Object.entries(client.components.schemas).filter(([name]) => !(name in components.schemas));
const schemas = { ...components.schemas, ...Object.fromEntries(clientOnly), ClientRoutes: object(routes) };
const document = { openapi, info, components: { schemas } };
const ast = await openapiTS(document, { rootTypes: true, rootTypesNoSchemaPrefix: true });
// Without the descriptions, the file changes only when a type does.
const code = astToString(ast, { formatOptions: { removeComments: true } });
const header = `// Generated from the OpenAPI document.\n// To update: ${UPDATE_COMMAND}\n\n`;
const expected = await format(header + code, { parser: "typescript", printWidth: 120 });

if (process.env.UPDATE) writeFileSync(FILE, expected);
if (readFileSync(FILE, "utf8") !== expected) throw new Error(`${FILE.pathname} is out of date. Run: ${UPDATE_COMMAND}`);
