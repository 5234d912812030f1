// Bundles the page into `dist`, which is committed: the binary is built without Node.
// `--dev` keeps names and lines readable, in `dev`.

import { readFile, rm, writeFile } from "node:fs/promises";
import { basename, join } from "node:path";
import { build, transform } from "esbuild";

const isDev = process.argv.includes("--dev");
const folder = new URL(isDev ? "./dev/" : "./dist/", import.meta.url);

await rm(folder, { recursive: true, force: true });
const common = {
  absWorkingDir: new URL(".", import.meta.url).pathname,
  outdir: folder.pathname,
  bundle: true,
  target: ["chrome120", "firefox120", "safari17"],
  charset: "utf8",
  entryNames: "[name]-[hash]",
  minify: !isDev,
  legalComments: "none",
};
/** A style sheet that a script imports becomes a text in that script, so that the first page does not load it. */
const sheetsAsText = {
  name: "sheets-as-text",
  setup(builder) {
    builder.onResolve({ filter: /\.css$/ }, ({ kind, path, resolveDir }) =>
      kind === "import-statement" ? { path: join(resolveDir, path), suffix: "?text" } : undefined,
    );
    builder.onLoad({ filter: /\.css$/ }, async ({ path, suffix }) => {
      if (suffix !== "?text") return undefined;
      const options = { loader: "css", minify: !isDev, target: common.target, charset: "utf8" };
      return { contents: (await transform(await readFile(path, "utf8"), options)).code, loader: "text" };
    });
  },
};
// Build a classic script. A module would wait for the style sheet.
await build({ ...common, entryPoints: ["app/early.ts"], format: "iife" });
const result = await build({
  ...common,
  entryPoints: ["app/main.tsx", "app/style.css"],
  format: "esm",
  // flechette reads geometries with this package; spans have none.
  alias: { "@uwdata/wk-geojson": "./app/ask/no-geometry.ts" },
  jsx: "automatic",
  jsxImportSource: "preact",
  // Put the code that several views need into a file of its own, which all of them load.
  splitting: true,
  chunkNames: "[name]-[hash]",
  metafile: true,
  plugins: [sheetsAsText],
});
const built = Object.entries(result.metafile.outputs);
const nameOf = (source) => basename(built.find(([, output]) => output.entryPoint === source)[0]);
// The browser asks for these at once, not after it has read the first script.
const preloads = built
  .find(([, output]) => output.entryPoint === "app/main.tsx")[1]
  .imports.filter(({ kind }) => kind === "import-statement")
  .map(({ path }) => `<link rel="modulepreload" href="/ui/assets/${basename(path)}">\n`);
const licences = new Set(
  Object.keys(result.metafile.inputs).flatMap((source) => /^node_modules\/(@[^/]+\/)?[^/]+/.exec(source)?.[0] ?? []),
);
const texts = await Promise.all(
  [...licences].sort().map(async (library) => {
    const text = await readFile(new URL(`${library}/LICENSE`, import.meta.url), "utf8");
    return `${library.replace("node_modules/", "")}\n\n${text.trim()}\n`;
  }),
);
await writeFile(new URL("licences.txt", folder), texts.join("\n\n"));
const html = await readFile(new URL("app/index.html", import.meta.url), "utf8");
const page = html
  .replace("STYLE", nameOf("app/style.css"))
  .replace("PRELOADS\n", preloads.join(""))
  .replace("SCRIPT", nameOf("app/main.tsx"));
await writeFile(new URL("index.html", folder), page);
