// Formats, type-checks and builds the web pages: `node build.mjs chat`, or all pages without an argument. `make web`
// runs this script.
//
// A page is a directory with an index.html. Its dist/ always contains the same file names and the files of its public/,
// so that runtime/http/src/web.rs can embed them. dist/built-from.txt records source hashes and package versions, so
// that tests/tidy/web_builds.rs can detect a stale build without Node.

import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { existsSync, mkdirSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { fileURLToPath } from "node:url";
import { gzipSync } from "node:zlib";
import { build } from "vite";

const BUNDLE = ["index.html", "page.css", "page.js"];
const SHARED_SOURCES = ["api-types.d.ts", "build.mjs", "theme.css", "tsconfig.json"];
const ISC_TEXT = "../scripts/licenses-isc.txt";
/** The package that the chat page is built on. */
const CLIENT_SOURCES = "client/src";

const tool = (name, ...args) => execFileSync(`node_modules/.bin/${name}`, args, { stdio: "inherit" });
const manifest = (folder) => JSON.parse(readFileSync(`${folder}/package.json`, "utf8"));

function listFiles(folder) {
  return readdirSync(folder, { withFileTypes: true })
    .filter(({ name }) => !name.startsWith(".") && name !== "node_modules")
    .flatMap((entry) => (entry.isDirectory() ? listFiles(`${folder}/${entry.name}`) : `${folder}/${entry.name}`));
}

async function bundle(page) {
  const { output } = await build({
    root: page,
    base: "./",
    logLevel: "warn",
    // wukongimjssdk logs every message.
    esbuild: { pure: ["console.log"] },
    build: {
      write: false,
      target: "es2022",
      modulePreload: false,
      cssCodeSplit: false,
      assetsInlineLimit: () => true,
      rollupOptions: {
        output: { inlineDynamicImports: true, entryFileNames: "page.js", assetFileNames: "page.[ext]" },
      },
    },
  });
  const names = output.map((file) => file.fileName).sort();
  if (names.join() !== BUNDLE.join()) throw new Error(`${page}: expected output ${BUNDLE}, got ${names}`);
  return output;
}

/** Returns the directories of the npm packages that contribute code to the bundle. */
function packagesIn(output) {
  const modules = output.flatMap((file) => file.moduleIds ?? []);
  const folders = modules.flatMap((id) => id.match(/(node_modules\/(@[^/]+\/)?[^/]+\/)+/)?.[0].slice(0, -1) ?? []);
  return [...new Set(folders)].sort();
}

/** Returns the license files of a package, or the standard text of its license if it has none. */
function licenseText(folder) {
  const { name, version, license } = manifest(folder);
  const own = readdirSync(folder).filter((file) => /^(licen[cs]e|notice)(\.|$)/i.test(file));
  if (own.length === 0 && license !== "ISC") {
    throw new Error(`${name} has no license file; add the standard text for "${license}" to build.mjs`);
  }
  const files = own.length > 0 ? own.map((file) => `${folder}/${file}`) : [ISC_TEXT];
  return [`${name} ${version} (${license})\n`, ...files.map((file) => readFileSync(file))].join("\n");
}

function writeBuiltFrom(page, packages) {
  const list = `${page}/dist/built-from.txt`;
  const client = page === "chat" ? listFiles(CLIENT_SOURCES) : [];
  const files = [...SHARED_SOURCES, ...client, ...listFiles(page)].filter((file) => file !== list).sort();
  const lines = [
    ...files.map((file) => `${file} ${createHash("sha256").update(readFileSync(file)).digest("hex")}\n`),
    ...[...packages, "node_modules/vite"].map((folder) => `${folder} ${manifest(folder).version}\n`),
  ];
  writeFileSync(list, lines.join(""));
}

process.chdir(fileURLToPath(new URL(".", import.meta.url)));
const pages = readdirSync(".").filter((folder) => existsSync(`${folder}/index.html`));
for (const page of process.argv.length > 2 ? process.argv.slice(2) : pages) {
  if (!pages.includes(page)) throw new Error(`unknown page "${page}"; available pages: ${pages.join(", ")}`);
  tool("prettier", "--log-level=warn", "--write", page, CLIENT_SOURCES, "tests");
  tool("tsc", "--project", page);
  const output = await bundle(page);
  const packages = packagesIn(output);
  const licenses = { fileName: "licenses.txt", source: packages.map(licenseText).join("\n\n") };
  const copies = listFiles(page)
    .filter((file) => file.startsWith(`${page}/public/`))
    .map((file) => ({ fileName: basename(file), source: readFileSync(file) }));
  mkdirSync(`${page}/dist`, { recursive: true });
  for (const { fileName, code, source } of [...output, ...copies, licenses]) {
    const plain = Buffer.from(code ?? source);
    const compressed = gzipSync(plain, { level: 9 });
    writeFileSync(`${page}/dist/${fileName}.gz`, compressed);
    console.log(`${page}/${fileName}: ${plain.length} bytes, ${compressed.length} gzipped`);
  }
  writeBuiltFrom(page, packages);
}
