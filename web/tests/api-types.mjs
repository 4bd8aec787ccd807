// Checks that web/api-types.d.ts matches the server's OpenAPI document. With UPDATE=1, rewrites the file.

import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import openapiTS, { astToString } from "openapi-typescript";
import { format } from "prettier";

const FILE = new URL("../api-types.d.ts", import.meta.url);
const UPDATE_COMMAND = "UPDATE=1 cargo test --test external -- --ignored api_types && make web";

const { server } = JSON.parse(process.env.TEST_PARAMS);
const { openapi, info, components } = JSON.parse(execFileSync(server, ["openapi"], { maxBuffer: Infinity }));
const document = { openapi, info, components: { schemas: components.schemas } };
const ast = await openapiTS(document, { rootTypes: true, rootTypesNoSchemaPrefix: true });
// Without the descriptions, the file changes only when a type does.
const code = astToString(ast, { formatOptions: { removeComments: true } });
const header = `// Generated from the OpenAPI document.\n// To update: ${UPDATE_COMMAND}\n\n`;
const expected = await format(header + code, { parser: "typescript", printWidth: 120 });

if (process.env.UPDATE) writeFileSync(FILE, expected);
if (readFileSync(FILE, "utf8") !== expected) throw new Error(`${FILE.pathname} is out of date. Run: ${UPDATE_COMMAND}`);
